//! Turns the entries of a scan into trees.

use std::collections::HashMap;
use std::io;

use rustix::fs::OFlags;
use skep_mirror::Pass;
use skep_mirror::tree::{self, Entry, Identity, Now, Root, Rules, Shape, Stamp};

use super::content::ContentReader;
use super::previous::Previous;
use super::upload::Uploader;
use crate::format::{BlobKind, FOLDER, Id, Index, Node, Summary, TreeBuilder, TreeReader};
use crate::session::Session;
use crate::{Error, Progress, Stability};

pub struct Walk<'a, 'u> {
    pub session: &'a Session<'a>,
    pub index: &'a Index,
    pub progress: &'a Progress,
    pub stability: Stability,
    pub uploader: &'a mut Uploader<'u>,
    pub trees: TreeReader<'a>,
    pub content: ContentReader<'a>,
    pub rules: Rules,
    /// Files with several names, so that each is read once.
    pub linked: HashMap<Identity, (Stamp, Node)>,
    pub summary: Summary,
}

/// A folder whose content is being saved.
struct Level<'e> {
    path: &'e [u8],
    node: Node,
    tree: TreeBuilder,
    previous: Previous,
}

impl Walk<'_, '_> {
    /// Returns the node of the root. `previous` is its tree in the previous backup.
    pub fn folder(&mut self, root: &Root, entries: &[Entry], previous: Option<Id>) -> Result<Node, Error> {
        let node = self.read(root, &entries[0], FOLDER)?.ok_or_else(|| Error::Changed { path: root.shown(b"") })?;
        let mut level = self.enter(b"", node, previous)?;
        let mut parents = Vec::new();
        for entry in &entries[1..] {
            self.session.failure.check()?;
            let (parent, name) = tree::split(&entry.path);
            while !is_within(parent, level.path) {
                let done = std::mem::replace(&mut level, parents.pop().expect("every path is within the root"));
                level.tree.add(&self.leave(root, done)?)?;
            }
            // The first is the content of a folder that has vanished since the scan.
            if parent != level.path || entry.shape == Shape::Foreign {
                continue;
            }
            let previous = level.previous.take(self.session, name)?;
            if entry.shape == Shape::Folder {
                if let Some(node) = self.read(root, entry, name)? {
                    let child = self.enter(&entry.path, node, previous.and_then(|node| node.subtree))?;
                    parents.push(std::mem::replace(&mut level, child));
                }
            } else if let Some(node) = self.leaf(root, entry, name, previous)? {
                level.tree.add(&node)?;
            }
        }
        while let Some(parent) = parents.pop() {
            let done = std::mem::replace(&mut level, parent);
            level.tree.add(&self.leave(root, done)?)?;
        }
        self.leave(root, level)
    }

    /// The node of anything but a folder. `None` if it has vanished.
    fn leaf(&mut self, root: &Root, entry: &Entry, name: &[u8], previous: Option<Node>) -> Result<Option<Node>, Error> {
        let is_stored = |node: &Node| {
            node.content.iter().flatten().all(|id| self.index.can_reuse(self.session, BlobKind::Data, *id))
        };
        let linked = self.linked.get(&entry.stamp.identity).filter(|(stamp, _)| *stamp == entry.stamp);
        let previous = previous.filter(|node| entry.shape == Shape::File && node.is_current(&entry.stamp));
        let node = if let Some(node) = linked.map(|(_, node)| node.clone()).or(previous.filter(is_stored)) {
            self.summary.files_unmodified += 1;
            self.progress.add(node.size);
            node.named(name)
        } else {
            let Some(node) = self.read(root, entry, name)? else { return Ok(None) };
            node
        };
        if entry.links > 1 && node.inode == entry.stamp.identity.number {
            self.linked.entry(entry.stamp.identity).or_insert_with(|| (entry.stamp, node.clone()));
        }
        self.summary.total_files_processed += 1;
        self.summary.total_bytes_processed += node.size;
        Ok(Some(node))
    }

    /// `None` if the entry has vanished or has another type, and the folder may change.
    pub fn read(&mut self, root: &Root, entry: &Entry, name: &[u8]) -> Result<Option<Node>, Error> {
        let failed = |cause: io::Error| Error::disk("read", root.shown(&entry.path), cause);
        let changed = || match self.stability {
            Stability::Fixed => Err(Error::Changed { path: root.shown(&entry.path) }),
            Stability::Live => Ok(None),
        };
        let now = Now::read();
        let (handle, status) = match root.open_inode(&entry.path, OFlags::RDONLY) {
            Err(error) if tree::is_replaced(&error) => return changed(),
            opened => opened.map_err(failed)?,
        };
        let stamp = status.stamp();
        let shape = status.shape(handle.file(), b"").map_err(|errno| failed(errno.into()))?;
        let is_other_type = shape == Shape::Foreign || (shape == Shape::Folder) != (entry.shape == Shape::Folder);
        if is_other_type || (self.stability == Stability::Fixed && stamp != entry.stamp) {
            return changed();
        }
        let is_settled = shape == Shape::File
            && self.rules.settle(Pass::Live, now, &handle, &Shape::File, &stamp).map_err(failed)?;
        let mut node = Node::new(name, &shape, &handle.attributes(&status).map_err(failed)?);
        node.inode = stamp.identity.number;
        if shape != Shape::Folder {
            node.links = status.raw().stx_nlink.into();
        }
        if shape == Shape::File {
            node.size = stamp.size;
            node.content = Some(self.content.read(handle.file(), stamp.size, self.uploader, failed)?);
        }
        if is_settled {
            node.set_settled(&stamp);
        }
        Ok(Some(node))
    }

    fn enter<'e>(&mut self, path: &'e [u8], node: Node, previous: Option<Id>) -> Result<Level<'e>, Error> {
        let previous = Previous::open(previous, &mut self.trees)?;
        Ok(Level { path, node, tree: TreeBuilder::new(), previous })
    }

    fn leave(&mut self, root: &Root, level: Level<'_>) -> Result<Node, Error> {
        let Level { path, mut node, tree, previous } = level;
        drop(previous);
        node.subtree = Some(self.uploader.add_tree(tree)?.ok_or_else(|| too_large(root.shown(path)))?);
        Ok(node)
    }
}

pub fn too_large(path: String) -> Error {
    let reason = "it directly contains over 3 million names or 1 TB; spread them over several folders";
    Error::Unsupported { path, reason: reason.into() }
}

fn is_within(path: &[u8], folder: &[u8]) -> bool {
    folder.is_empty() || path.strip_prefix(folder).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}
