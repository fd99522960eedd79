//! Flags that change how a container is isolated from its node and from other containers.

use anyhow::Context;
use clap::Args;
use serde_json::Value;
use skep_docker_json::types::host_config::HostConfig;

use crate::commands::service::bytes;
use crate::commands::{pairs, set};

#[derive(Debug, Default, Args)]
pub struct IsolationFlags {
    /// Annotation for the OCI runtime, KEY=VALUE; may be repeated
    #[arg(long)]
    annotation: Vec<String>,
    /// Parent cgroup of the container
    #[arg(long)]
    cgroup_parent: Option<String>,
    /// Cgroup namespace: host or private
    #[arg(long)]
    cgroupns: Option<String>,
    /// IPC namespace: none, private, shareable, container:NAME or host
    #[arg(long)]
    ipc: Option<String>,
    /// How readily the container's memory is swapped, from 0 to 100
    #[arg(long, allow_hyphen_values = true)]
    memory_swappiness: Option<i64>,
    /// Do not kill the container's processes when memory runs out
    #[arg(long)]
    oom_kill_disable: bool,
    /// Preference for being killed when memory runs out, from -1000 to 1000
    #[arg(long, allow_hyphen_values = true)]
    oom_score_adj: Option<i64>,
    /// PID namespace: container:NAME or host
    #[arg(long)]
    pid: Option<String>,
    /// OCI runtime
    #[arg(long)]
    runtime: Option<String>,
    /// Security option; may be repeated
    #[arg(long)]
    security_opt: Vec<String>,
    /// Size of /dev/shm
    #[arg(long)]
    shm_size: Option<String>,
    /// Option of the storage driver, KEY=VALUE; may be repeated
    #[arg(long)]
    storage_opt: Vec<String>,
    /// User namespace: host
    #[arg(long)]
    userns: Option<String>,
    /// UTS namespace: host
    #[arg(long)]
    uts: Option<String>,
}

impl IsolationFlags {
    /// Applies the flags.
    ///
    /// # Errors
    /// When a profile cannot be read.
    pub fn apply(&self, host: &mut HostConfig) -> anyhow::Result<()> {
        set(&mut host.cgroup_parent, self.cgroup_parent.as_deref());
        set(&mut host.cgroupns_mode, self.cgroupns.as_deref());
        set(&mut host.ipc_mode, self.ipc.as_deref());
        set(&mut host.pid_mode, self.pid.as_deref());
        set(&mut host.runtime, self.runtime.as_deref());
        set(&mut host.userns_mode, self.userns.as_deref());
        set(&mut host.uts_mode, self.uts.as_deref());
        set(&mut host.oom_score_adj, self.oom_score_adj);
        set(&mut host.shm_size, bytes("--shm-size", self.shm_size.as_ref())?);
        host.annotations = pairs(&self.annotation);
        host.storage_opt = pairs(&self.storage_opt);
        host.memory_swappiness = self.memory_swappiness;
        host.oom_kill_disable = self.oom_kill_disable;
        for option in &self.security_opt {
            if option == "systempaths=unconfined" {
                // The API has lists of paths instead of this word.
                host.masked_paths = Some(Vec::new());
                host.readonly_paths = Some(Vec::new());
            } else {
                host.security_opt.get_or_insert_default().push(with_profile(option)?);
            }
        }
        Ok(())
    }
}

/// Replaces the path of a seccomp profile by its content: the daemon may be on another machine.
fn with_profile(option: &str) -> anyhow::Result<String> {
    let path = option.strip_prefix("seccomp=").filter(|path| !["unconfined", "builtin"].contains(path));
    let Some(path) = path else { return Ok(option.to_owned()) };
    let text = std::fs::read_to_string(path).with_context(|| format!("opening seccomp profile ({path}) failed"))?;
    let profile: Value =
        serde_json::from_str(&text).with_context(|| format!("compacting json for seccomp profile ({path}) failed"))?;
    Ok(format!("seccomp={profile}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_sent_with_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("profile.json");
        std::fs::write(&path, "{ \"defaultAction\":\n \"SCMP_ACT_ALLOW\" }").unwrap();
        let flags = IsolationFlags {
            security_opt: vec![
                format!("seccomp={}", path.display()),
                "apparmor=unconfined".into(),
                "systempaths=unconfined".into(),
            ],
            pid: Some("host".into()),
            ..IsolationFlags::default()
        };
        let mut host = HostConfig::default();
        flags.apply(&mut host).unwrap();
        let options = [r#"seccomp={"defaultAction":"SCMP_ACT_ALLOW"}"#, "apparmor=unconfined"];
        let wanted = HostConfig {
            security_opt: Some(options.map(str::to_owned).to_vec()),
            masked_paths: Some(Vec::new()),
            readonly_paths: Some(Vec::new()),
            pid_mode: "host".into(),
            ..HostConfig::default()
        };
        assert_eq!(host, wanted);
        assert!(with_profile("seccomp=/none").is_err());
    }
}
