//! Makes a folder from a backup, whose content is untrusted.
//!
//! Nothing is replaced and no link is followed, so nothing outside the new folder is written. Other users cannot enter
//! it until the last step.

mod files;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use files::Files;
use rustix::fs::OFlags;
use skep_mirror::tree::{self, Attributes, MAX_LENGTH, MAX_NAMES, Root, Shape};
use skep_proto::model::repository::Backup;

use crate::error::shown;
use crate::format::{FOLDER, Id, Index, MAX_BLOB, Node, TOP, TreeCursor, TreeReader};
use crate::session::Session;
use crate::{Error, Progress, backups};

struct Restore<'a> {
    session: &'a Session<'a>,
    root: &'a Root,
    progress: &'a Progress,
    trees: TreeReader<'a>,
    files: Files<'a>,
    /// The folders that are being read, from the root down, and the bytes of their trees.
    open: Vec<(Vec<u8>, TreeCursor)>,
    open_bytes: usize,
    /// They get their attributes last: a new name changes the time, and inherits a default ACL.
    folders: Vec<(Vec<u8>, Attributes)>,
    /// The first name of each inode that has several, by its number and a digest of what it is.
    linked: HashMap<(u64, Id), Vec<u8>>,
    /// They are made when the files exist.
    links: Vec<HardLink>,
}

struct HardLink {
    from: Vec<u8>,
    to: Vec<u8>,
}

/// After a failure, `into` is removed again.
pub fn restore(session: &Session, id: &str, into: &Path, progress: &Progress) -> Result<Backup, Error> {
    let (backup, tree) = backups::find(session, id)?;
    Index::with(session, |index| {
        progress.begin(backup.size);
        DirBuilder::new().mode(0o700).create(into).map_err(|cause| Error::disk("create", shown(into), cause))?;
        fill(session, index, tree, into, progress).inspect_err(|_| _ = fs::remove_dir_all(into))
    })?;
    Ok(backup)
}

fn fill(session: &Session, index: &Index, tree: Id, into: &Path, progress: &Progress) -> Result<(), Error> {
    let mut trees = TreeReader::new(session, index);
    let missing = || session.damaged("the backup has no folder /data/_data");
    let top = trees.open(tree)?.find(session, TOP)?.and_then(|node| node.subtree).ok_or_else(missing)?;
    let folder = trees.open(top)?.find(session, FOLDER)?;
    let folder = folder.filter(|node| node.shape() == Some(Shape::Folder)).ok_or_else(missing)?;

    let root = &Root::open(into)?;
    let files = Files::new(session, index, root, progress);
    let mut restore = Restore {
        session,
        root,
        progress,
        trees,
        files,
        open: Default::default(),
        open_bytes: Default::default(),
        folders: Default::default(),
        linked: Default::default(),
        links: Default::default(),
    };
    restore.add(Vec::new(), &folder)?;
    restore.walk()?;
    restore.finish()?;
    // One call for all files, which also covers the name of the folder itself.
    rustix::fs::syncfs(root).map_err(|errno| Error::disk("write", root.shown(b""), errno))
}

impl Restore<'_> {
    fn walk(&mut self) -> Result<(), Error> {
        let mut names = 0;
        while let Some((parent, cursor)) = self.open.last_mut() {
            let Some((name, node)) = cursor.next(self.session)? else {
                self.open_bytes -= cursor.size();
                self.open.pop();
                continue;
            };
            let path = tree::join(parent, &name);
            names += 1;
            // A few trees that name each other many times describe any number of files.
            if path.len() > MAX_LENGTH || names > MAX_NAMES || self.open_bytes > 2 * MAX_BLOB {
                return Err(self.session.damaged("the backup has more names or longer paths than skep ever saves"));
            }
            self.add(path, &node)?;
        }
        Ok(())
    }

    fn add(&mut self, path: Vec<u8>, node: &Node) -> Result<(), Error> {
        let invalid = || self.session.damaged(format!("the entry for {} is invalid", tree::shown(&path)));
        let failed = |cause| Error::disk("create", self.root.shown(&path), cause);
        let (shape, attributes) = node.shape().zip(node.attributes()).ok_or_else(invalid)?;
        if node.links > 1 && !matches!(shape, Shape::Folder | Shape::Foreign) {
            // In a live backup two names with one number can differ, and each keeps what it had.
            let what = serde_json::to_vec(&(format!("{shape:?}"), &node.content)).map_err(Error::worker)?;
            match self.linked.entry((node.inode, Id::of(&what))) {
                Entry::Vacant(first) => _ = first.insert(path.clone()),
                Entry::Occupied(first) => {
                    self.progress.add(node.size);
                    self.links.push(HardLink { from: first.get().clone(), to: path });
                    return Ok(());
                }
            }
        }
        match shape {
            Shape::Foreign => {}
            Shape::File => self.files.add(path, node, attributes)?,
            Shape::Folder => {
                let cursor = self.trees.open(node.subtree.ok_or_else(invalid)?)?;
                if !path.is_empty() {
                    self.root.make_folder(&path).map_err(failed)?;
                }
                self.open_bytes += cursor.size();
                self.open.push((path.clone(), cursor));
                self.folders.push((path, attributes));
            }
            Shape::Symlink(_) | Shape::CharacterDevice(..) | Shape::BlockDevice(..) | Shape::Pipe => {
                let handle = self.root.create(&path, &shape).map_err(failed)?;
                let is_symlink = matches!(shape, Shape::Symlink(_));
                handle.set_attributes(&attributes, is_symlink).map_err(|errno| not_set(self.root, &path, errno))?;
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(), Error> {
        self.files.flush()?;
        for HardLink { from, to } in &self.links {
            self.root.link(from, to).map_err(|cause| Error::disk("create", self.root.shown(to), cause))?;
        }
        // A folder comes after its content, which its mode may close.
        self.folders.iter().rev().try_for_each(|(path, attributes)| set_attributes(self.root, path, attributes))
    }
}

/// Of a file or a folder.
fn set_attributes(root: &Root, path: &[u8], attributes: &Attributes) -> Result<(), Error> {
    let (handle, _) = root.open_inode(path, OFlags::RDONLY).map_err(|cause| not_set(root, path, cause))?;
    handle.set_attributes(attributes, false).map_err(|errno| not_set(root, path, errno))
}

fn not_set(root: &Root, path: &[u8], cause: impl Into<io::Error>) -> Error {
    Error::disk("set the owner and attributes of", root.shown(path), cause)
}
