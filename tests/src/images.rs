//! Images created from the machine's own programs, so that no registry is needed.

use std::path::{Path, PathBuf};

use skep_test_support::programs::busybox_archive;

use crate::Lab;

/// Creates the only layer of an image with Debian's busybox-static, an archive below `dir`.
///
/// # Panics
/// When the package is missing.
pub fn busybox_layer(dir: &Path) -> PathBuf {
    let archive = dir.join("root.tar");
    std::fs::write(&archive, busybox_archive(&dir.join("root"))).expect("the archive can be written");
    archive
}

/// Loads the image `busybox:test` on every node, the same one.
///
/// # Panics
/// When busybox is missing, or a node refuses the image.
pub fn load_busybox(lab: &Lab) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let archive = busybox_layer(dir.path());
    let path = archive.to_str().expect("a path of text");
    let saved = dir.path().join("busybox.tar");
    let saved = saved.to_str().expect("a path of text");
    for (number, node) in lab.nodes().iter().enumerate() {
        // A second import would make another image, with another time.
        let command = if number == 0 { format!("import {path} busybox:test") } else { format!("load -qi {saved}") };
        lab.docker(node, &command).unwrap_or_else(|e| panic!("{node} refuses the image: {e:#}"));
        if number == 0 {
            lab.docker(node, &format!("save -o {saved} busybox:test")).expect("the image can be saved");
        }
    }
}

/// The folders that a container needs in order to run a program of the host: those of its linker and C library.
pub fn host_libraries() -> impl Iterator<Item = &'static str> {
    ["/lib", "/lib64"].into_iter().filter(|folder| std::path::Path::new(folder).exists())
}
