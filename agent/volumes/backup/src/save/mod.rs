//! Makes a backup: packs, then their index, then the snapshot file, which is written only if everything was read.

pub mod chunker;
mod content;
mod previous;
mod run;
pub mod upload;
mod walk;

use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use content::ContentReader;
use previous::Previous;
pub use run::run;
use skep_mirror::Pass;
use skep_mirror::tree::{self, Attributes, Entry, Root, Rules, Shape, Status};
use skep_proto::model::repository::Backup;
use walk::Walk;

use crate::backups::Snapshots;
use crate::error::shown;
use crate::format::{DUMP, FOLDER, Id, Index, Node, Snapshot, Summary, TOP, TreeBuilder, TreeReader};
use crate::session::Session;
use crate::store::Kind;
use crate::{Error, Progress, Save, Stability};

fn save(
    session: &Session,
    request: &Save,
    earlier: &Snapshots,
    index: &Index,
    progress: &Progress,
) -> Result<Backup, Error> {
    let root = Root::open(&request.folder)?;
    let dump = request.dump.as_deref().map(find_dump).transpose()?;
    let (parent, parent_tree) = earlier.backups().pop().map(|(backup, tree)| (Id::parse(&backup.id), tree)).unzip();

    let entries = tree::scan(&root, if request.stability == Stability::Fixed { Pass::Last } else { Pass::Live })?;
    let sizes = entries.iter().chain(dump.iter().map(|(_, entry)| entry)).map(|entry| entry.stamp.size);
    progress.begin(sizes.fold(0, u64::saturating_add));
    let rules = Rules::of(&root)?;
    rules.prepare(&root, entries.iter());
    let ((tree, mut summary), added) = upload::upload(session, index, |uploader| {
        let mut walk = Walk {
            session,
            index,
            progress,
            stability: request.stability,
            uploader,
            trees: TreeReader::new(session, index),
            content: ContentReader::new(&session.cipher, progress),
            rules,
            linked: HashMap::new(),
            summary: Summary::default(),
        };
        let mut previous = parent_tree;
        for name in [TOP, FOLDER] {
            let node = Previous::open(previous, &mut walk.trees)?.take(session, name)?;
            previous = node.and_then(|node| node.subtree);
        }
        let mut nodes = vec![walk.folder(&root, &entries, previous)?];
        if let Some((folder, entry)) = &dump {
            let node = walk.read(folder, entry, DUMP)?;
            nodes.push(node.ok_or_else(|| Error::Changed { path: folder.shown(&entry.path) })?);
        }
        Ok((add_top(&mut walk, &nodes)?, walk.summary))
    })?;

    if request.stability == Stability::Fixed {
        check_unchanged(&root, &entries)?;
        dump.map_or(Ok(()), |(folder, entry)| check_unchanged(&folder, &[entry]))?;
    }
    summary.data_added_packed = added;
    let mut snapshot = Snapshot::new(request, parent.flatten(), tree, summary)?;
    snapshot.set_after(earlier.damaged.keys());
    let id = session.write(Kind::Snapshot, &snapshot)?;
    Ok(snapshot.backup(id).expect("it has the tag"))
}

fn check_unchanged(root: &Root, entries: &[Entry]) -> Result<(), Error> {
    tree::find_change(root, entries)?.map_or(Ok(()), |entry| Err(Error::Changed { path: root.shown(&entry.path) }))
}

/// The folder of the dump, and its entry there.
fn find_dump(path: &Path) -> Result<(Root, Entry), Error> {
    let (folder, name) = tree::split(path.as_os_str().as_bytes());
    let root = Root::open(if folder.is_empty() && path.is_relative() {
        Path::new(".")
    } else {
        path.parent().unwrap_or(path)
    })?;
    let status = Status::at(&root, name).map_err(|errno| Error::disk("read", shown(path), errno))?;
    if status.shape(&root, name) != Ok(Shape::File) {
        return Err(Error::Unsupported { path: shown(path), reason: "a dump must be a regular file".into() });
    }
    let entry = Entry { path: name.into(), shape: Shape::File, stamp: status.stamp(), allocated: 0, links: 1 };
    Ok((root, entry))
}

/// Stores `/data` with these nodes, and returns the tree of `/`.
fn add_top(walk: &mut Walk<'_, '_>, nodes: &[Node]) -> Result<Id, Error> {
    let mut add = |nodes: &[Node]| {
        let mut tree = TreeBuilder::new();
        nodes.iter().try_for_each(|node| tree.add(node))?;
        walk.uploader.add_tree(tree)?.ok_or_else(|| walk::too_large("the folder of the dump".into()))
    };
    let mut top = Node::new(TOP, &Shape::Folder, &Attributes { mode: 0o700, ..Attributes::default() });
    top.subtree = Some(add(nodes)?);
    add(&[top])
}
