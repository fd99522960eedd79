//! Replacements for public images, under the names that manifests use: Debian's builds of the same programs, with start
//! scripts that behave like those of the originals. `images` says which are real programs, and which only answer on a
//! port.
//!
//! `$SKEP_STAND_INS` is a directory with unpacked packages, which `find_stand_ins` of `tests/scripts/clients.sh` creates: it has a
//! merged `/usr`, and no package is configured.

mod images;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::Lab;
pub use images::{BUILDERS, IMAGES, Image};

/// An archive in the format of `docker save`, deleted when this is dropped.
pub struct Archive {
    dir: TempDir,
}

impl Archive {
    /// Creates an archive of the images with these names.
    ///
    /// # Errors
    /// When the directory or a program in it is missing, or a name is unknown.
    pub fn of(names: &[&str]) -> anyhow::Result<Self> {
        let tree = std::env::var_os("SKEP_STAND_INS").context(
            "SKEP_STAND_INS names the tree of stand-in programs; find_stand_ins of tests/scripts/clients.sh creates it",
        )?;
        let mut builder = LayerBuilder::new(PathBuf::from(tree))?;
        let mut wanted: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
        for name in names {
            let found = IMAGES.iter().position(|image| image.names.contains(name));
            wanted.entry(found.with_context(|| format!("{name} has no stand-in"))?).or_default().push(name);
        }
        let mut listed = Vec::new();
        for (index, names) in wanted {
            listed.push(builder.image(&IMAGES[index], &names).with_context(|| format!("creating {}", names[0]))?);
        }
        std::fs::write(builder.out.path().join("manifest.json"), json!(listed).to_string())?;
        Ok(Self { dir: builder.out })
    }

    /// Loads the images on every node, and blocks access to registries, which would provide the originals.
    ///
    /// # Panics
    /// When a node refuses the images.
    pub fn load(&self, lab: &Lab) {
        for node in lab.nodes() {
            for rule in [
                "add table inet offline",
                "add chain inet offline out { type filter hook output priority 0; }",
                "add rule inet offline out tcp dport 443 reject with tcp reset",
            ] {
                lab.lab(&["exec", &node, "--", "nft", rule]).expect("a node takes rules");
            }
        }
        let path = self.dir.path().join("images.tar");
        tar(self.dir.path(), &path, "images.tar").expect("tar makes the archive");
        std::thread::scope(|scope| {
            for node in lab.nodes() {
                let path = path.to_str().expect("a path of text");
                scope.spawn(move || {
                    let loaded = lab.docker(&node, &format!("load -q -i {path}"));
                    loaded.unwrap_or_else(|e| panic!("{node} refuses the images: {e:#}"));
                });
            }
        });
        std::fs::remove_file(path).expect("the archive is ours");
    }
}

/// Creates layers and configurations. Each layer is created once, for all images that have it.
struct LayerBuilder {
    tree: PathBuf,
    out: TempDir,
    /// Digests of layers by their content.
    layers: BTreeMap<String, String>,
}

impl LayerBuilder {
    fn new(tree: PathBuf) -> anyhow::Result<Self> {
        Ok(Self { tree, out: tempfile::tempdir()?, layers: BTreeMap::new() })
    }

    /// Creates an image, and returns its entry in `manifest.json`.
    fn image(&mut self, image: &Image, names: &[&str]) -> anyhow::Result<Value> {
        let mut layers = vec![self.base()?];
        for programs in image.programs {
            layers.push(self.programs(programs.0, programs.1)?);
        }
        if !image.scripts.is_empty() {
            layers.push(self.scripts(image.scripts)?);
        }
        let volumes: BTreeMap<&str, Value> = image.volumes.iter().map(|path| (*path, json!({}))).collect();
        let mut config = json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": {
                "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"],
                "Entrypoint": image.entrypoint, "Cmd": image.command, "WorkingDir": image.directory, "Volumes": volumes,
            },
            "rootfs": {"type": "layers", "diff_ids": layers.iter().map(|l| format!("sha256:{l}")).collect::<Vec<_>>()},
        });
        if !image.stop.is_empty() {
            config["config"]["StopSignal"] = image.stop.into();
        }
        let config = config.to_string();
        let file = format!("{}.json", hex::encode(Sha256::digest(&config)));
        std::fs::write(self.out.path().join(&file), config)?;
        let paths: Vec<String> = layers.iter().map(|layer| format!("{layer}.tar")).collect();
        Ok(json!({"Config": file, "RepoTags": names, "Layers": paths}))
    }

    /// Creates the layer of all images: directories, users, and busybox.
    fn base(&mut self) -> anyhow::Result<String> {
        if let Some(layer) = self.layers.get("base") {
            return Ok(layer.clone());
        }
        let dir = tempfile::tempdir()?;
        let root = dir.path();
        std::fs::set_permissions(root, std::fs::Permissions::from_mode(0o755))?;
        for made in [
            "usr/bin",
            "usr/sbin",
            "usr/lib",
            "usr/lib64",
            "etc",
            "run",
            "tmp",
            "var/tmp",
            "var/log",
            "root",
            "data",
            "prometheus",
        ] {
            std::fs::create_dir_all(root.join(made))?;
        }
        for open in ["tmp", "var/tmp", "run", "data", "prometheus"] {
            std::fs::set_permissions(root.join(open), std::fs::Permissions::from_mode(0o1777))?;
        }
        for link in ["bin", "sbin", "lib", "lib64"] {
            symlink(format!("usr/{link}"), root.join(link))?;
        }
        symlink("/run", root.join("var/run"))?;
        let busybox = self.tree.join("usr/bin/busybox");
        let applets = Command::new(&busybox).arg("--list").output().context("running the tree's busybox")?;
        std::fs::copy(&busybox, root.join("usr/bin/busybox"))?;
        for applet in String::from_utf8_lossy(&applets.stdout).lines().filter(|name| *name != "busybox") {
            symlink("busybox", root.join("usr/bin").join(applet))?;
        }
        std::fs::write(
            root.join("etc/passwd"),
            "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n\
            postgres:x:999:999::/var/lib/postgresql:/bin/sh\n",
        )?;
        std::fs::write(root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\npostgres:x:999:\n")?;
        std::fs::write(root.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
        self.archive("base", root)
    }

    /// Creates a layer with programs and their libraries, and whole directories.
    fn programs(&mut self, paths: &[&str], without: &[&str]) -> anyhow::Result<String> {
        let key = paths.join(" ");
        if let Some(layer) = self.layers.get(&key) {
            return Ok(layer.clone());
        }
        let mut wanted = BTreeSet::new();
        for path in paths {
            let found = self.find(path)?;
            let inside = self.tree.join(&found);
            let parts = if inside.is_dir() { files_below(&inside)? } else { vec![inside] };
            for part in
                parts.iter().filter(|p| p.to_string_lossy().contains(".so") || !p.to_string_lossy().contains("/share/"))
            {
                wanted.extend(self.libraries(part)?);
            }
            wanted.insert(found);
        }
        let layer = self.out.path().join("layer");
        // In a chroot, so that absolute links resolve as on a real system. Links are replaced by their targets.
        let mut command = Command::new("chroot");
        command.arg(&self.tree).args(["/usr/bin/tar", "-chf", "-"]);
        command.args(without.iter().map(|path| format!("--exclude={path}")));
        let made = command.args(&wanted).stdout(std::fs::File::create(&layer)?).stderr(Stdio::piped()).output()?;
        // Some links of packages point to files that only their installation creates: leave them out.
        let complaints = String::from_utf8_lossy(&made.stderr).into_owned();
        let is_dangling = |line: &str| {
            line.contains("No such file") || line.contains("File removed") || line.contains("previous errors")
        };
        ensure!(complaints.lines().all(is_dangling), "{complaints}");
        self.name(&key, &layer)
    }

    /// Finds a path in the directory; a `*` stands for the version in the distribution.
    fn find(&self, path: &str) -> anyhow::Result<String> {
        let mut found = PathBuf::new();
        for part in path.split('/') {
            let Some((before, after)) = part.split_once('*') else {
                found.push(part);
                continue;
            };
            let mut names = Vec::new();
            for entry in std::fs::read_dir(self.tree.join(&found)).with_context(|| format!("looking for {path}"))? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
            names.retain(|name| name.starts_with(before) && name.ends_with(after));
            found.push(names.iter().max().with_context(|| format!("the tree has no {path}"))?);
        }
        ensure!(self.tree.join(&found).symlink_metadata().is_ok(), "the tree has no {path}");
        Ok(found.to_string_lossy().into_owned())
    }

    /// The libraries of a program, as the dynamic linker in the directory finds them, and the linker.
    fn libraries(&self, program: &Path) -> anyhow::Result<BTreeSet<String>> {
        let linker = ["usr/lib64/ld-linux-x86-64.so.2", "usr/lib/ld-linux-aarch64.so.1"];
        let linker = linker.into_iter().find(|p| self.tree.join(p).symlink_metadata().is_ok());
        let linker = linker.context("the tree has no dynamic linker")?;
        let inside = Path::new("/").join(program.strip_prefix(&self.tree)?);
        let output =
            Command::new("chroot").arg(&self.tree).arg(format!("/{linker}")).arg("--list").arg(inside).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Other files, and static programs, have none.
        let mut found = BTreeSet::new();
        for line in text.lines().filter(|line| !line.contains("linux-vdso")) {
            ensure!(!line.contains("not found"), "{}: {line}", program.display());
            let Some(path) = line.split_whitespace().find(|word| word.starts_with('/')) else { continue };
            let path = path.trim_prefix("/usr");
            found.insert(format!("usr{path}"));
        }
        if !found.is_empty() {
            found.insert(linker.to_owned());
        }
        Ok(found)
    }

    /// Creates a layer with start scripts and other files; those in a `bin` directory are executable.
    fn scripts(&mut self, files: &[(&str, &str)]) -> anyhow::Result<String> {
        let key = format!("{files:?}");
        if let Some(layer) = self.layers.get(&key) {
            return Ok(layer.clone());
        }
        let dir = tempfile::tempdir()?;
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755))?;
        for (path, text) in files {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().context("a file has a directory")?)?;
            std::fs::write(&path, text)?;
            let mode = if path.to_string_lossy().contains("/bin/") { 0o755 } else { 0o644 };
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))?;
        }
        self.archive(&key, dir.path())
    }

    fn archive(&mut self, key: &str, root: &Path) -> anyhow::Result<String> {
        let layer = self.out.path().join("layer");
        tar(root, &layer, "")?;
        self.name(key, &layer)
    }

    /// Renames a layer to its digest.
    fn name(&mut self, key: &str, layer: &Path) -> anyhow::Result<String> {
        let digest = hex::encode(Sha256::digest(std::fs::read(layer)?));
        std::fs::rename(layer, self.out.path().join(format!("{digest}.tar")))?;
        self.layers.insert(key.to_owned(), digest.clone());
        Ok(digest)
    }
}

fn files_below(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files_below(&entry.path())?);
        } else {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Creates an archive of a directory, with root as the owner of all files. `without` is a name to exclude.
fn tar(root: &Path, archive: &Path, without: &str) -> anyhow::Result<()> {
    let mut command = Command::new("tar");
    command.arg("-cf").arg(archive).args(["--owner=0", "--group=0", "--numeric-owner"]);
    if !without.is_empty() {
        command.arg(format!("--exclude=./{without}"));
    }
    let made = command.arg("-C").arg(root).arg(".").status()?;
    ensure!(made.success(), "tar fails");
    Ok(())
}
