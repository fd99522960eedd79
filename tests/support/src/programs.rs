//! Programs that tests run: skep's shim, and busybox as the content of an image.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// `target/PROFILE`, where cargo puts the programs that it has built beside this test.
pub fn built() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().find(|folder| folder.join(".cargo-lock").exists());
    profile.expect("a test lies below cargo's folder of its profile").to_owned()
}

/// The name server of containers, as the example of `skep-network` that runs nothing else.
pub fn netd() -> PathBuf {
    built().join("examples/netd")
}

/// The shim: `$SKEP_SHIM`, else one that is built beside these tests.
pub fn shim() -> PathBuf {
    static SHIM: OnceLock<PathBuf> = OnceLock::new();
    SHIM.get_or_init(|| {
        if let Some(path) = std::env::var_os("SKEP_SHIM") {
            return path.into();
        }
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let status =
            Command::new(cargo).args(["build", "--quiet", "-p", "skep", "-p", "skep-features"]).status().unwrap();
        assert!(status.success(), "the shim does not build");
        built().join("skep-shim")
    })
    .clone()
}

/// Debian's busybox-static: `$BUSYBOX`, else the installed one.
pub fn static_busybox() -> PathBuf {
    let program = PathBuf::from(std::env::var_os("BUSYBOX").unwrap_or("/bin/busybox".into()));
    assert!(program.exists(), "these tests need busybox-static: install it, or run them with deploy/test");
    program
}

/// Creates a root file system with Debian's busybox-static, a few users, and a file in `/srv/data`.
pub fn busybox(root: &Path) {
    let busybox = &static_busybox();
    for dir in ["bin", "data", "etc", "home/web", "root", "srv/data", "tmp"] {
        std::fs::create_dir_all(root.join(dir)).unwrap();
    }
    std::fs::copy(busybox, root.join("bin/busybox")).unwrap();
    let applets = Command::new(busybox).arg("--list").output().unwrap();
    for applet in String::from_utf8(applets.stdout).unwrap().lines().filter(|a| *a != "busybox") {
        let _ = std::os::unix::fs::symlink("busybox", root.join("bin").join(applet));
    }
    std::fs::write(root.join("etc/passwd"), "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/home/web:/bin/sh\n").unwrap();
    std::fs::write(root.join("etc/group"), "root:x:0:\nweb:x:34:\naudio:x:29:web\n").unwrap();
    std::fs::write(root.join("srv/data/seed"), "from the image\n").unwrap();
    std::fs::write(root.join("bin/data"), "not a program\n").unwrap();
}

/// The tar of such a root file system, which is made in `root`.
pub fn busybox_archive(root: &Path) -> Vec<u8> {
    busybox(root);
    let tar = Command::new("tar").arg("-C").arg(root).args(["-c", "."]).output().unwrap();
    assert!(tar.status.success());
    tar.stdout
}
