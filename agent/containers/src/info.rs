//! What `docker info` shows of this node.

use std::path::Path;

use skep_backend::engine::{ContainerCounts, EngineError, EngineInfo};
use skep_engine::runtime::apparmor;
use skep_io::file::{self, Kind};
use skep_io::thread::blocking;
use skep_proto::model::engine::ContainerStatus;

use super::NodeEngine;

impl NodeEngine {
    pub(super) async fn info(&self) -> Result<EngineInfo, EngineError> {
        let facts = &self.inner.facts;
        let mut containers = ContainerCounts::default();
        for container in self.runner.containers.list(true) {
            match container.state.status {
                ContainerStatus::Running | ContainerStatus::Restarting => containers.running += 1,
                ContainerStatus::Paused => containers.paused += 1,
                ContainerStatus::Created
                | ContainerStatus::Exited
                | ContainerStatus::Removing
                | ContainerStatus::Dead => containers.stopped += 1,
            }
        }
        let uname = rustix::system::uname();
        let os = os_release(&read_first(&["/etc/os-release", "/usr/lib/os-release"]));
        let unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let mut security_options = vec!["name=seccomp,profile=builtin".to_owned()];
        if apparmor::is_enabled() {
            security_options.insert(0, "name=apparmor".to_owned());
        }
        if unified {
            security_options.push("name=cgroupns".to_owned());
        }
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let root = std::fs::canonicalize(&facts.root).unwrap_or_else(|_| facts.root.clone());
        let mut warnings = facts.warnings.clone();
        let encryption = self.runner.network.encryption().await;
        warnings.extend(encryption.warnings);
        // Clients show only the name of an option, and the profile of seccomp.
        security_options.extend(encryption.path.map(|path| format!("name=wireguard-{path}")));
        Ok(EngineInfo {
            id: self.inner.id.clone(),
            name: facts.name.clone(),
            containers,
            images: self.runner.images.list().len() as u64,
            cpus: facts.cpus,
            memory: facts.memory,
            kernel: uname.release().to_string_lossy().into_owned(),
            operating_system: os.name,
            os_version: os.version,
            architecture: uname.machine().to_string_lossy().into_owned(),
            root: facts.root.clone(),
            cgroup_version: if unified { "2" } else { "1" }.to_owned(),
            limits: self.supported_limits().await,
            security_options,
            backing_filesystem: filesystem(&mounts, &root),
            insecure_registries: facts.insecure_registries.clone(),
            registry_mirrors: facts.registry_mirrors.clone(),
            logging_driver: facts.logging_driver.clone(),
            runtimes: facts.runtimes.clone(),
            default_runtime: facts.default_runtime.clone(),
            volume_plugins: self.runner.volumes.plugins(),
            warnings,
            labels: facts.labels.clone(),
            now: (self.inner.clock)(),
            open_files: entries("/proc/self/fd"),
            threads: entries("/proc/self/task"),
        })
    }
}

/// The id in the file `engine-id` of the daemon's root, a random UUID (RFC 9562) from the first start.
pub(super) async fn engine_id(root: &Path) -> std::io::Result<String> {
    let path = root.join("engine-id");
    let stored = match tokio::fs::read(&path).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        stored => stored?,
    };
    let stored = stored.trim_ascii();
    if !stored.is_empty() && stored.iter().all(u8::is_ascii_graphic) {
        return Ok(String::from_utf8_lossy(stored).into_owned());
    }
    let digits = format!("{:032x}", rand::random::<u128>());
    let id = format!("{}-{}-4{}-8{}-{}", &digits[..8], &digits[8..12], &digits[13..16], &digits[17..20], &digits[20..]);
    let content = id.clone();
    if let Err(error) = blocking(move || file::replace(&path, content.as_bytes(), Kind::Durable)).await {
        // A full disk must not prevent the daemon's start.
        tracing::warn!(%error, "cannot store the engine's id, so it changes at the next start");
    }
    Ok(id)
}

fn read_first(paths: &[&str]) -> String {
    paths.iter().find_map(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
}

fn entries(folder: &str) -> u64 {
    std::fs::read_dir(folder).map_or(0, |entries| entries.count() as u64)
}

/// `PRETTY_NAME` and `VERSION_ID` (os-release(5)).
#[derive(Debug, PartialEq, Eq)]
struct OsRelease {
    name: String,
    version: String,
}

fn os_release(text: &str) -> OsRelease {
    let value = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        line.unwrap_or_default().trim().trim_matches(['"', '\'']).to_owned()
    };
    let name = value("PRETTY_NAME");
    OsRelease { name: if name.is_empty() { "Linux".to_owned() } else { name }, version: value("VERSION_ID") }
}

/// The type of the file system that holds `path`, from the text of `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
fn filesystem(mountinfo: &str, path: &Path) -> String {
    let mount = |line: &str| {
        let (left, right) = line.split_once(" - ")?;
        let point = left.split(' ').nth(4)?.replace("\\040", " ");
        let kind = right.split(' ').next()?;
        path.starts_with(&point).then(|| (point.len(), kind.to_owned()))
    };
    // Of two mounts on one path the later one is visible, and `max_by_key` returns the last maximum.
    mountinfo.lines().filter_map(mount).max_by_key(|(len, _)| *len).map(|(_, kind)| kind).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_system_is_the_one_of_the_innermost_mount() {
        let text = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                    30 22 8:2 / /var/lib rw shared:1 - xfs /dev/sdb rw\n\
                    31 22 0:5 / /var/libx rw - tmpfs tmpfs rw\n";
        assert_eq!(filesystem(text, Path::new("/var/lib/skep")), "xfs");
        assert_eq!(filesystem(text, Path::new("/home")), "ext4");
        assert_eq!(filesystem("", Path::new("/home")), "");
    }

    #[test]
    fn os_release_values_lose_their_quotes() {
        let text = "NAME=x\nPRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\nVERSION_ID='13'\n";
        assert_eq!(os_release(text), OsRelease { name: "Debian GNU/Linux 13 (trixie)".into(), version: "13".into() });
        assert_eq!(os_release(""), OsRelease { name: "Linux".into(), version: String::new() });
    }

    #[tokio::test]
    async fn each_installation_keeps_an_id_of_its_own() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let id = engine_id(one.path()).await.unwrap();
        assert_eq!(engine_id(one.path()).await.unwrap(), id);
        assert_ne!(engine_id(other.path()).await.unwrap(), id);
    }
}
