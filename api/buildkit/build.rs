//! Generates the messages of `wire/buildkit.proto`, servers for `wire/served` and clients for `wire/called`, without
//! protoc.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

use tonic_prost_build::configure;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=wire");
    configure().btree_map(".").bytes(".").compile_fds(protox::compile(["buildkit.proto"], ["wire"])?)?;
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    for (folder, is_served) in [("wire/served", true), ("wire/called", false)] {
        for entry in fs::read_dir(folder)? {
            // Each file on its own, because two of them declare the same service.
            let file = entry?.path();
            let out = out.join(file.file_stem().ok_or("a file has a name")?);
            fs::create_dir_all(&out)?;
            configure()
                .build_server(is_served)
                .build_client(!is_served)
                .build_transport(false)
                .extern_path(".buildkit", "crate::wire")
                .out_dir(out)
                .compile_fds(protox::compile([file], ["wire"])?)?;
        }
    }
    Ok(())
}
