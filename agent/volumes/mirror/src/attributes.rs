//! What is copied of an inode apart from its content.

use std::collections::BTreeMap;

/// Limit on the extended attributes of one inode, in encoded bytes, so that they fit into a frame. ext4 stores 4 KiB.
pub const MAX_XATTR_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    /// Permissions with the set-id and sticky bits.
    pub mode: u32,
    /// Seconds and nanoseconds.
    pub modified: (i64, u32),
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Attributes {
    pub fn has_access_acl(&self) -> bool {
        self.xattrs.contains_key(&b"system.posix_acl_access"[..])
    }

    /// As `MAX_XATTR_BYTES` counts them.
    pub fn xattr_bytes(&self) -> usize {
        self.xattrs.iter().map(|(name, value)| name.len() + value.len() + 2 * size_of::<u32>()).sum()
    }

    /// The first part that differs, in words.
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let parts = [
            ("owner", (self.uid, self.gid) != (other.uid, other.gid)),
            ("mode", self.mode != other.mode),
            ("modification time", self.modified != other.modified),
            ("extended attributes", self.xattrs != other.xattrs),
        ];
        parts.into_iter().find_map(|(part, differs)| differs.then_some(part))
    }
}

/// Whether an extended attribute belongs to the node and not to the data: the labels of security modules, which the
/// kernel assigns itself, and the second names under which XFS lists ACLs.
pub fn is_local_xattr(name: &[u8]) -> bool {
    matches!(name, b"security.selinux" | b"security.ima" | b"security.evm")
        || name.starts_with(b"security.SMACK64")
        || name.starts_with(b"trusted.SGI_ACL_")
}
