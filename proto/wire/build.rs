//! Compiles every `*.proto` of this folder into Rust, without protoc.
//!
//! A file of package `skep.NAME` becomes the module `skep_wire::NAME`; adding a file needs no change here. The
//! descriptors are kept for tests that check every method.

use std::error::Error;
use std::path::{Path, PathBuf};

/// Messages with secrets. Their `Debug` is implemented in `src/lib.rs`, so that no log can contain the secrets.
const SECRET_MESSAGES: [&str; 8] = [
    ".skep.session.Assignments",
    ".skep.session.Values",
    ".skep.objects.Confidential",
    ".skep.objects.RootCa",
    ".skep.objects.JoinTokens",
    ".skep.objects.SecretData",
    ".skep.objects.RegistryAuth",
    ".skep.ca.IssueCertificateRequest",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=.");
    let mut files: Vec<PathBuf> = std::fs::read_dir(".")?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "proto"))
        .collect();
    files.sort();

    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).open_files(&files)?;
    let out = std::env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?;
    std::fs::write(Path::new(&out).join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        // Maps with sorted keys, so that equal objects have equal bytes on every replica.
        .btree_map(".")
        .bytes(".")
        .skip_debug(SECRET_MESSAGES)
        // The services are in skep-rpc.
        .build_client(false)
        .build_server(false)
        .include_file("wire.rs")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
