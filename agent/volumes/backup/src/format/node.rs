//! One name of a tree, with its inode.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rustix::fs::{major, makedev, minor};
use serde::{Deserialize, Serialize};
use skep_mirror::tree::{Attributes, Shape, Stamp, is_local_xattr};

use super::Id;
use super::name::{escape, unescape};

/// The set-user-id, set-group-id and sticky bits: those of Linux, and those of Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// Go reads only years of four digits; this is the start of the year 1.
const MIN_SECOND: i64 = -62_135_596_800;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    name: String,
    #[serde(rename = "type")]
    kind: NodeKind,
    mode: u32,
    mtime: Timestamp,
    /// restic needs one. The true one would change every tree in every backup.
    #[serde(skip_deserializing)]
    atime: Timestamp,
    /// Present only if every change of the file after it was read is certain to alter it.
    #[serde(skip_serializing_if = "Option::is_none")]
    ctime: Option<Timestamp>,
    uid: u32,
    gid: u32,
    pub inode: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub size: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub links: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    linktarget: String,
    /// In base 64, if the target is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<Xattr>,
    #[serde(skip_serializing_if = "is_zero")]
    device: u64,
    pub content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtree: Option<Id>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum NodeKind {
    Dir,
    File,
    Symlink,
    Chardev,
    Dev,
    Fifo,
    #[default]
    #[serde(other)]
    Socket,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Xattr {
    name: String,
    /// In base 64, if the name is not UTF-8. Only skep reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name_raw: Option<String>,
    value: Option<String>,
}

impl Node {
    pub fn new(name: &[u8], shape: &Shape, attributes: &Attributes) -> Self {
        let (kind, type_bits, device) = match *shape {
            Shape::Folder => (NodeKind::Dir, 1 << 31, 0),
            Shape::File => (NodeKind::File, 0, 0),
            Shape::Symlink(_) => (NodeKind::Symlink, 1 << 27, 0),
            Shape::CharacterDevice(major, minor) => (NodeKind::Chardev, 1 << 26 | 1 << 21, makedev(major, minor)),
            Shape::BlockDevice(major, minor) => (NodeKind::Dev, 1 << 26, makedev(major, minor)),
            Shape::Pipe => (NodeKind::Fifo, 1 << 25, 0),
            Shape::Foreign => (NodeKind::Socket, 1 << 24, 0),
        };
        let special = SPECIAL_BITS.iter().filter(|(linux, _)| attributes.mode & linux != 0).map(|(_, go)| go);
        let (second, nanosecond) = attributes.modified;
        let mtime = Timestamp::new(second.max(MIN_SECOND), nanosecond as i32).unwrap_or(Timestamp::MAX);
        let (linktarget, linktarget_raw) = encode(if let Shape::Symlink(target) = shape { target } else { &[] });
        let xattrs = attributes.xattrs.iter().map(|(name, value)| {
            let (name, name_raw) = encode(name);
            Xattr { name, name_raw, value: Some(STANDARD.encode(value)) }
        });
        let node = Self {
            kind,
            mode: type_bits | special.sum::<u32>() | attributes.mode & 0o777,
            mtime,
            uid: attributes.uid,
            gid: attributes.gid,
            linktarget,
            linktarget_raw,
            extended_attributes: xattrs.collect(),
            device,
            ..Self::default()
        };
        node.named(name)
    }

    /// Also completes a node that was read, for writing.
    pub fn named(self, name: &[u8]) -> Self {
        Self { name: escape(name), atime: self.mtime, ..self }
    }

    pub fn name(&self) -> Vec<u8> {
        unescape(&self.name).unwrap_or_else(|| self.name.clone().into_bytes())
    }

    pub fn set_settled(&mut self, stamp: &Stamp) {
        self.ctime = Timestamp::from_nanosecond(stamp.changed.into()).ok();
    }

    /// Whether this is a file that has not changed since it was read, if it has `stamp` now.
    pub fn is_current(&self, stamp: &Stamp) -> bool {
        (self.kind, self.inode, self.size) == (NodeKind::File, stamp.identity.number, stamp.size)
            && self.ctime.is_some_and(|ctime| ctime.as_nanosecond() == i128::from(stamp.changed))
    }

    /// `None` if the node is invalid.
    pub fn shape(&self) -> Option<Shape> {
        Some(match self.kind {
            NodeKind::Dir => Shape::Folder,
            NodeKind::File => Shape::File,
            NodeKind::Symlink => Shape::Symlink(decode(&self.linktarget, self.linktarget_raw.as_deref())?.into()),
            NodeKind::Chardev => Shape::CharacterDevice(major(self.device), minor(self.device)),
            NodeKind::Dev => Shape::BlockDevice(major(self.device), minor(self.device)),
            NodeKind::Fifo => Shape::Pipe,
            NodeKind::Socket => Shape::Foreign,
        })
    }

    /// `None` if the node is invalid.
    pub fn attributes(&self) -> Option<Attributes> {
        // To chown(2), this number means "unchanged".
        if self.uid == u32::MAX || self.gid == u32::MAX {
            return None;
        }
        let special = SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0).map(|(linux, _)| linux);
        let time = self.mtime.as_nanosecond();
        let mut attributes = Attributes {
            uid: self.uid,
            gid: self.gid,
            mode: special.sum::<u32>() | self.mode & 0o777,
            modified: (time.div_euclid(1_000_000_000) as i64, time.rem_euclid(1_000_000_000) as u32),
            ..Attributes::default()
        };
        for xattr in &self.extended_attributes {
            let name = decode(&xattr.name, xattr.name_raw.as_deref())?;
            if !is_local_xattr(&name) {
                attributes.xattrs.insert(name, STANDARD.decode(xattr.value.as_deref().unwrap_or_default()).ok()?);
            }
        }
        Some(attributes)
    }
}

fn encode(bytes: &[u8]) -> (String, Option<String>) {
    (String::from_utf8_lossy(bytes).into(), str::from_utf8(bytes).is_err().then(|| STANDARD.encode(bytes)))
}

fn decode(text: &str, raw: Option<&str>) -> Option<Vec<u8>> {
    raw.map_or_else(|| Some(text.into()), |raw| STANDARD.decode(raw).ok())
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
