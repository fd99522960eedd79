//! The platforms whose programs this node runs.

use std::fs;

use skep_backend::build::{BuildError, BuildErrorKind};
use skep_engine::images::Platform;

/// Where the kernel lists interpreters for programs of other machines (Documentation/admin-guide/binfmt-misc.rst).
const REGISTERED: &str = "/proc/sys/fs/binfmt_misc";
/// QEMU's names of architectures, and those of images.
const EMULATED: [(&str, &str); 8] = [
    ("qemu-aarch64", "linux/arm64"),
    ("qemu-arm", "linux/arm/v7"),
    ("qemu-loongarch64", "linux/loong64"),
    ("qemu-mips64el", "linux/mips64le"),
    ("qemu-ppc64le", "linux/ppc64le"),
    ("qemu-riscv64", "linux/riscv64"),
    ("qemu-s390x", "linux/s390x"),
    ("qemu-x86_64", "linux/amd64"),
];

/// The platforms whose programs run here, the node's own first.
pub fn runnable() -> Vec<Platform> {
    let host = Platform::host();
    let emulated = EMULATED.iter().filter(|(name, _)| {
        let entry = fs::read_to_string(format!("{REGISTERED}/{name}")).unwrap_or_default();
        is_usable(&entry)
    });
    let emulated =
        emulated.filter_map(|(_, platform)| platform.parse::<Platform>().ok()).filter(|other| *other != host);
    std::iter::once(host.clone()).chain(emulated).collect()
}

/// Whether the interpreter is there in containers, too: the flag F has the kernel open it when it is registered.
fn is_usable(entry: &str) -> bool {
    let flags = entry.lines().find_map(|line| line.strip_prefix("flags:"));
    entry.starts_with("enabled") && flags.is_some_and(|flags| flags.contains('F'))
}

/// Refuses a command for a machine that this node neither is nor emulates.
pub fn check_runs(platform: &Platform) -> Result<(), BuildError> {
    let host = Platform::host();
    if platform.runs_on(&host) || runnable().iter().any(|known| platform.runs_on(known)) {
        return Ok(());
    }
    let text = format!(
        "this step runs programs for {platform}, and this node is {host} without emulation: install qemu-user-static with \
         binfmt-support on it, or build on a node of that platform"
    );
    Err(BuildError::new(BuildErrorKind::Unsupported, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_counts_if_containers_have_it() {
        let entry =
            |state: &str, flags: &str| format!("{state}\ninterpreter /usr/bin/qemu-arm-static\nflags: {flags}\n");
        assert!(is_usable(&entry("enabled", "POCF")));
        assert!(!is_usable(&entry("enabled", "POC")) && !is_usable(&entry("disabled", "F")) && !is_usable(""));
        assert_eq!(runnable()[0], Platform::host());
        assert!(check_runs(&Platform::host()).is_ok());
        let other = check_runs(&"linux/mips64".parse().unwrap()).unwrap_err();
        assert!(other.text.contains("linux/mips64"), "{other}");
    }
}
