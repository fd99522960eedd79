//! The program `skep-shim`.

#[cfg(node)]
fn main() -> std::process::ExitCode {
    skep_shim::main()
}

/// Cargo cannot leave a program out for one system.
#[cfg(not(node))]
fn main() -> std::process::ExitCode {
    eprintln!("skep-shim runs only on Linux");
    std::process::ExitCode::FAILURE
}
