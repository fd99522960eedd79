//! The program `skep-shim`.

fn main() -> std::process::ExitCode {
    skep_shim::main()
}
