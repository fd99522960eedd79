//! What the copy holds. Each side keeps a table and changes it with every record, so a pass needs no answers.

use std::collections::BTreeMap;
use std::ops::{Bound, Index, IndexMut};

use crate::Error;
use crate::hash::{BLOCK, Hash};
use crate::path::{self, SharedPath};

/// Limit on the names of a tree. So many take about 8 GB.
pub const MAX_NAMES: usize = 20_000_000;

#[derive(Default)]
pub struct Table {
    names: BTreeMap<SharedPath, InodeId>,
    inodes: Vec<Inode>,
    /// Positions in `inodes` that have no name.
    free: Vec<InodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct InodeId(u32);

/// What an inode of the copy keeps for life: another shape needs another inode.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Shape {
    Folder,
    File,
    Symlink(Box<[u8]>),
    /// Major and minor number.
    CharacterDevice(u32, u32),
    BlockDevice(u32, u32),
    Pipe,
    /// Never sent, and only ever removed from a copy: a socket, or an inode that also has names outside the copy.
    #[default]
    Foreign,
}

#[derive(Debug, Default)]
pub struct Inode {
    pub shape: Shape,
    /// The hash of the attributes. `None` after a change that has set the time, until they are sent again.
    pub attributes: Option<Hash>,
    /// Bytes of a file; 0 for other shapes.
    pub size: u64,
    /// The blocks that are not holes, in ascending order.
    pub blocks: Box<[Block]>,
    /// Bytes on the copy's disk. The source only has an estimate, which is the size on its own.
    pub allocated: u64,
    /// The inode that this one was last compared with. Only the source knows it.
    pub origin: Option<Identity>,
    /// The origin's ctime in nanoseconds, if any later change of the origin is certain to alter it.
    pub settled_at: Option<i64>,
    links: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Block {
    pub number: u64,
    pub hash: Hash,
}

/// An inode on a disk. The time of birth distinguishes files that had the same number in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Identity {
    pub number: u64,
    /// Only the nanoseconds, and never 0, which lets an `Option` take no room.
    pub born: std::num::NonZeroU32,
}

impl Table {
    pub fn get(&self, path: &[u8]) -> Option<InodeId> {
        self.names.get(path).copied()
    }

    pub fn find(&self, path: &[u8]) -> Result<InodeId, Error> {
        self.get(path).ok_or(Error::Invalid("a path is not in the copy"))
    }

    /// Returns the table's own copy of `path` if it has one.
    pub fn share(&self, path: &[u8]) -> SharedPath {
        self.names.get_key_value(path).map_or_else(|| path.into(), |(shared, _)| shared.clone())
    }

    /// In byte order.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = (&SharedPath, InodeId)> + Clone {
        self.names.iter().map(|(path, id)| (path, *id))
    }

    /// The first name from this bound on.
    pub fn first_name(&self, from: Bound<&[u8]>) -> Option<(SharedPath, InodeId)> {
        let (path, id) = self.names.range::<[u8], _>((from, Bound::Unbounded)).next()?;
        Some((path.clone(), *id))
    }

    /// The names in a folder, in byte order. It takes no time for what is below them.
    pub fn children<'a>(&'a self, folder: &[u8]) -> impl Iterator<Item = (&'a [u8], InodeId)> + use<'a> {
        let prefix = if folder.is_empty() { Vec::new() } else { [folder, b"/"].concat() };
        let mut rest = self.names.range::<[u8], _>((Bound::Excluded(&*prefix), Bound::Unbounded));
        std::iter::from_fn(move || {
            loop {
                let (path, id) = rest.next()?;
                let name = path.strip_prefix(&*prefix)?;
                let Some(slash) = name.iter().position(|&byte| byte == b'/') else { return Some((name, *id)) };
                let beyond = [&path[..prefix.len() + slash], &[b'/' + 1]].concat();
                rest = self.names.range::<[u8], _>((Bound::Included(&*beyond), Bound::Unbounded));
            }
        })
    }

    pub fn inodes(&self) -> impl Iterator<Item = (InodeId, &Inode)> {
        (0..).map(InodeId).zip(&self.inodes).filter(|(_, inode)| inode.links > 0)
    }

    /// Whether any name is below `folder`, which is not the root.
    pub fn has_content(&self, folder: &[u8]) -> bool {
        let prefix = [folder, b"/"].concat();
        let mut following = self.names.range::<[u8], _>((Bound::Included(&*prefix), Bound::Unbounded));
        following.next().is_some_and(|(path, _)| path.starts_with(&prefix))
    }

    /// Bytes that the copy takes on its disk.
    pub fn allocated(&self) -> u64 {
        self.inodes().map(|(_, inode)| inode.allocated).fold(0, u64::saturating_add)
    }

    /// An upper bound for [`InodeId::index`].
    pub fn capacity(&self) -> usize {
        self.inodes.len()
    }

    pub fn create(&mut self, path: SharedPath, shape: Shape) -> Result<InodeId, Error> {
        self.check_unused(&path)?;
        let id = self.free.pop().unwrap_or_else(|| {
            self.inodes.push(Inode::default());
            InodeId(self.inodes.len() as u32 - 1)
        });
        self[id] = Inode { shape, links: 1, ..Inode::default() };
        self.names.insert(path, id);
        Ok(id)
    }

    pub fn link(&mut self, from: &[u8], to: SharedPath) -> Result<(), Error> {
        let id = self.find(from)?;
        if self[id].shape == Shape::Folder {
            return Err(Error::Invalid("a folder has a second name"));
        }
        self.check_unused(&to)?;
        self[id].links += 1;
        self.names.insert(to, id);
        Ok(())
    }

    /// Not for folders.
    pub fn rename(&mut self, from: &[u8], to: SharedPath) -> Result<(), Error> {
        self.link(from, to)?;
        self.remove(from)
    }

    /// Removes one name. The caller removes the content of a folder first.
    pub fn remove(&mut self, path: &[u8]) -> Result<(), Error> {
        if path.is_empty() {
            return Err(Error::Invalid("the root cannot be removed"));
        }
        let id = self.find(path)?;
        self.names.remove(path);
        self[id].links -= 1;
        if self[id].links == 0 {
            self[id] = Inode::default();
            self.free.push(id);
        }
        Ok(())
    }

    /// Notes that adding or removing `path` has changed the time of its folder.
    pub fn touch_parent(&mut self, path: &[u8]) {
        if let Some(parent) = self.get(path::split(path).0) {
            self[parent].attributes = None;
        }
    }

    fn check_unused(&self, path: &[u8]) -> Result<(), Error> {
        if self.names.len() >= MAX_NAMES {
            return Err(Error::Invalid("the tree has more than 20 million names"));
        }
        if self.names.contains_key(path) { Err(Error::Invalid("a path occurs twice")) } else { Ok(()) }
    }
}

impl Index<InodeId> for Table {
    type Output = Inode;

    fn index(&self, id: InodeId) -> &Inode {
        &self.inodes[id.index()]
    }
}

impl IndexMut<InodeId> for Table {
    fn index_mut(&mut self, id: InodeId) -> &mut Inode {
        &mut self.inodes[id.index()]
    }
}

impl InodeId {
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl Inode {
    pub fn links(&self) -> u32 {
        self.links
    }
}

/// How many blocks a file of `size` bytes spans.
pub fn block_count(size: u64) -> u64 {
    size.div_ceil(BLOCK as u64)
}

/// Splits off the blocks whose numbers are below `end`.
pub fn take_before<'a>(end: u64, blocks: &mut &'a [Block]) -> &'a [Block] {
    let (taken, rest) = blocks.split_at(blocks.partition_point(|block| block.number < end));
    *blocks = rest;
    taken
}
