//! Layers that containers of a build see as a mount (`RUN --mount=type=bind,from=…`).

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use skep_archive::remove::remove_tree;
use skep_engine::runtime::rootfs::{self, Overlay, OverlayApi, Writable, distinct};

/// Mounts layers, lowest first, on the node at `dir`, which is made; returns the path of their root. What is written
/// there is lost with `dir`.
///
/// # Errors
/// As mount(2).
pub fn mount_layers(layers: &[PathBuf], dir: &Path) -> io::Result<PathBuf> {
    let [root, upper, work, empty] = ["root", "upper", "work", "empty"].map(|name| dir.join(name));
    for path in [&root, &upper, &work, &empty] {
        fs::create_dir_all(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    }
    let mut layers: Vec<PathBuf> = distinct(layers).into_iter().cloned().collect();
    if layers.is_empty() {
        layers.push(empty);
    }
    Overlay { layers: &layers, writable: Some(Writable { upper: &upper, work: &work }), target: &root }
        .mount(OverlayApi::default())?;
    Ok(root)
}

/// Removes a directory with what [`mount_layers`] has mounted in directories of it.
///
/// # Errors
/// As umount(2) and unlink(2).
pub fn remove_mounted(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        rootfs::detach(&entry?.path().join("root"))?;
    }
    remove_tree(dir)
}
