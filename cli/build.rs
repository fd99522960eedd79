//! Records the commit for `skep --version`. With the parts of a node it sets `cfg(node)`, and links `skep-shim`
//! statically.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    record_commit();
    println!("cargo::rustc-check-cfg=cfg(node)");
    if env::var_os("CARGO_FEATURE_NODE").is_none() || env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os != "linux") {
        return Ok(());
    }
    println!("cargo::rustc-cfg=node");
    link_shim_statically()
}

/// `SKEP_COMMIT` names the commit where the sources come without their repository.
fn record_commit() {
    println!("cargo::rerun-if-env-changed=SKEP_COMMIT");
    let commit = env::var("SKEP_COMMIT").ok().or_else(|| {
        // Sources that were unpacked inside another repository are not tracked by it.
        git(&["ls-files", "--error-unmatch", "build.rs"])?;
        // The reflog grows whenever HEAD moves.
        for name in ["HEAD", "logs/HEAD"] {
            if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
                println!("cargo::rerun-if-changed={path}");
            }
        }
        git(&["rev-parse", "HEAD"]).map(|hash| hash.chars().take(7).collect())
    });
    println!("cargo::rustc-env=SKEP_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// The shim runs inside containers that may have no C library, and every node copies it into an image.
///
/// Cargo cannot set `crt-static` for a single binary, and without it rustc asks the linker for the shared C library.
/// The linker searches the directory made here first, where each shared library is a script that names the archive.
fn link_shim_statically() -> io::Result<()> {
    if env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.split(',').any(|f| f == "crt-static")) {
        return Ok(());
    }
    let scripts = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    // Before glibc 2.34, libpthread replaces functions of libc, and so must come first.
    let group = "GROUP(-l:libpthread.a -l:libc.a -l:libgcc_eh.a -l:libgcc.a)";
    for name in ["c", "gcc_s"] {
        fs::write(scripts.join(format!("lib{name}.so")), group)?;
    }
    for name in ["dl", "m", "pthread", "rt", "util"] {
        fs::write(scripts.join(format!("lib{name}.so")), format!("INPUT(-l:lib{name}.a)"))?;
    }
    // Without relocations all shims share their pages.
    for argument in [&format!("-L{}", scripts.display()), "-static", "-no-pie", "-Wl,--strip-all"] {
        println!("cargo::rustc-link-arg-bin=skep-shim={argument}");
    }
    Ok(())
}
