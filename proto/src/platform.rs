//! Names of architectures. Nodes report those of `uname`; images and clients use Go's.

/// A platform as a registry names it (OCI image-spec, "Image Index").
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImagePlatform {
    pub architecture: String,
    pub os: String,
    /// Empty for none.
    pub variant: String,
}

/// Go's name for an architecture (containerd, `platforms/database.go`). Unknown names stay.
pub fn go_architecture(name: &str) -> &str {
    let aliases = [
        ("x86_64", "amd64"),
        ("x86-64", "amd64"),
        ("aarch64", "arm64"),
        ("i386", "386"),
        ("i686", "386"),
        ("x86", "386"),
    ];
    aliases.into_iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name)).map_or(name, |(_, go)| go)
}

/// Go's name for the architecture of this program.
pub fn host_architecture() -> &'static str {
    go_architecture(std::env::consts::ARCH)
}

pub fn is_same_architecture(a: &str, b: &str) -> bool {
    go_architecture(a).eq_ignore_ascii_case(go_architecture(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_uname_and_go_are_the_same_architecture() {
        assert_eq!(["x86_64", "aarch64", "i386", "s390x"].map(go_architecture), ["amd64", "arm64", "386", "s390x"]);
        assert!(is_same_architecture("X86_64", "AMD64"));
        assert!(!is_same_architecture("arm", "aarch64"));
    }
}
