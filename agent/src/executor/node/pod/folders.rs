//! The folders of a pod's ConfigMaps, Secrets and tokens. They are in one volume in memory, which lives as long as the task.
//!
//! A folder has the layout of the kubelet's, on which programs rely that watch it: `..data` links to a folder with one
//! version of the files, and each name links into `..data`. An update replaces that one link.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::contents::Tree;

/// The name of the volume in its task. No volume of a manifest has a dot.
pub const VOLUME: &str = "pod.files";
const DATA: &str = "..data";

/// The path of a container's folder in the volume.
pub fn path(container: usize, folder: usize) -> String {
    format!("{container}-{folder}")
}

/// Makes `dir` have these files, unless it has them. `mounts` are folders on which other volumes are mounted. Blocking.
pub fn write(dir: &Path, tree: &Tree, gid: u32, mounts: &[String]) -> io::Result<()> {
    let version = version(tree);
    let before = fs::read_link(dir.join(DATA)).ok();
    if before.as_deref() == Some(Path::new(&version)) {
        return Ok(());
    }
    write_plain(&dir.join(&version), tree, gid)?;
    for folder in mounts.iter().filter(|folder| !tree.contains_key(*folder)) {
        let is_linked = tree.keys().any(|path| first_name(path) == first_name(folder));
        create_dirs(&if is_linked { dir.join(&version) } else { dir.to_owned() }.join(folder))?;
    }
    let next = dir.join("..data_tmp");
    let _ = fs::remove_file(&next);
    symlink(&version, &next)?;
    fs::rename(&next, dir.join(DATA))?;
    let names: BTreeSet<&str> = tree.keys().map(|path| first_name(path)).collect();
    for name in &names {
        match symlink(Path::new(DATA).join(name), dir.join(name)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_used = entry.file_name().to_str().is_some_and(|name| name == DATA || names.contains(name));
        if !is_used && entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    before.map_or(Ok(()), |version| fs::remove_dir_all(dir.join(version)))
}

/// Writes the files without links. Blocking.
pub fn write_plain(dir: &Path, tree: &Tree, gid: u32) -> io::Result<()> {
    create_dirs(dir)?;
    for (path, (mode, content)) in tree {
        let path = dir.join(path);
        create_dirs(path.parent().unwrap_or(dir))?;
        fs::write(&path, content)?;
        chown(&path, None, Some(gid))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode & 0o777))?;
    }
    Ok(())
}

/// Open to all users, whatever the daemon's umask.
fn create_dirs(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|folder| !folder.exists()).collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().try_for_each(|folder| fs::set_permissions(folder, fs::Permissions::from_mode(0o755)))
}

fn version(tree: &Tree) -> String {
    let mut hash = Sha256::new();
    for (path, (mode, content)) in tree {
        hash.update(format!("{path:?} {mode} {}:", content.len()));
        hash.update(content);
    }
    format!("..{:.16}", hex::encode(hash.finalize()))
}

fn first_name(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}
