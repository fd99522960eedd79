//! Compiles the services of `../wire/*.proto`. Those of package `skep.NAME` are in the module `skep_rpc::NAME`.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir("../wire")? {
        files.extend(Some(entry?.path()).filter(|path| path.extension().is_some_and(|extension| extension == "proto")));
    }
    files.sort();
    println!("cargo:rerun-if-changed=../wire");
    tonic_prost_build::configure()
        .extern_path(".skep", "::skep_wire")
        .codec_path("crate::Codec")
        .include_file("rpc.rs")
        .compile_fds(protox::compile(&files, ["../wire"])?)?;
    Ok(())
}
