//! One pass of the source: scan, plan, remove names, add and compare inodes, set the attributes of folders.

use std::collections::{HashMap, HashSet};

use super::plan::{Plan, Removal, Target, plan};
use super::settle::is_current;
use super::{Output, Source, delta};
use crate::digest::{Digest, digest};
use crate::disk::{CHUNK, Entry, find_change, scan};
use crate::hash::random;
use crate::path::{self, SharedPath};
use crate::table::{InodeId, Shape};
use crate::wire::Record;
use crate::write::check_space;
use crate::{Error, Pass, PassSummary, Progress};

pub struct Sender<'a, 'out> {
    pub source: &'a mut Source,
    pub out: Output<'out>,
    pub progress: &'a Progress,
    pub summary: PassSummary,
}

/// A folder of the copy that holds inodes between their old and new names. It is an ordinary folder to the replica, so
/// the pass after an interruption removes it like any other.
struct Parking {
    folder: SharedPath,
    inodes: HashSet<InodeId>,
}

pub fn send(source: &mut Source, kind: Pass, out: Output<'_>, progress: &Progress) -> Result<PassSummary, Error> {
    if let Some(traced) = &mut source.traced {
        traced.begin_round();
    }
    let (entries, plan) = scan_all(source, kind, progress)?;
    if let Some(traced) = &mut source.traced {
        traced.index(&entries);
    }
    let targets = &plan.targets;
    let files = entries.iter().filter(|entry| entry.shape != Shape::Folder).count() as u64;
    let inodes = (0..).zip(entries.iter().zip(targets)).filter(|(position, (_, target))| target.first == *position);
    let size = inodes.map(|(_, (entry, _))| entry.allocated).fold(0, u64::saturating_add);
    progress.set_size(size);
    if let Output::Folder { writer, clones: false } = &out {
        check_space(&writer.root, &source.table, size)?;
    }
    let summary = PassSummary { kind, files, size, read: 0, sent: 0 };
    let mut sender = Sender { source, out, progress, summary };
    sender.out.push(&Record::Begin { kind, files, size })?;
    sender.out.flush()?;
    if kind == Pass::Live && sender.source.written.is_none() {
        let Source { root, table, rules, .. } = &*sender.source;
        let is_stale =
            |entry: &Entry, target: &Target| target.inode.is_none_or(|id| !is_current(&table[id], &entry.stamp));
        rules.prepare(root, entries.iter().zip(targets).filter(|(e, target)| is_stale(e, target)).map(|(e, _)| e));
    }
    let targets = sender.compare(&entries, plan)?;
    let digest = match kind {
        Pass::Live => {
            note_unsettled(sender.source, &entries, &targets);
            None
        }
        Pass::Last => sender.conclude(&entries, &targets)?,
    };
    sender.out.push(&Record::End { read: sender.summary.read, digest })?;
    sender.out.flush()?;
    Ok(sender.summary)
}

pub fn scan_all(source: &Source, kind: Pass, progress: &Progress) -> Result<(Vec<Entry>, Plan), Error> {
    let mut entries = scan(&source.root, &source.table, kind, progress)?;
    entries.retain(|entry| entry.shape != Shape::Foreign);
    let plan = plan(&source.table, source.table.names(), &entries);
    Ok((entries, plan))
}

/// Notes for a traced source what its last pass must look at without a record.
fn note_unsettled(source: &mut Source, entries: &[Entry], targets: &[Target]) {
    let Source { table, traced: Some(traced), .. } = source else { return };
    let mut unsettled = HashSet::new();
    for (entry, target) in entries.iter().zip(targets) {
        let copy = targets[target.first as usize].inode.map(|id| &table[id]);
        if !copy.is_some_and(|copy| is_current(copy, &entry.stamp)) {
            unsettled.insert(entry.path.clone());
        }
        // It could not be opened.
        if copy.is_none_or(|copy| copy.origin != Some(entry.stamp.identity)) {
            unsettled.insert(table.share(path::split(&entry.path).0));
            traced.mark_changed(entry.stamp.identity.number);
            // A new inode may get that number, and its records are dropped.
            if let Some(origin) = copy.and_then(|copy| copy.origin) {
                traced.mark_changed(origin.number);
            }
        }
    }
    traced.unsettled = unsettled;
}

impl Sender<'_, '_> {
    /// Makes the copy equal to these entries. Returns the inode of the copy for each.
    pub fn compare(&mut self, entries: &[Entry], plan: Plan) -> Result<Vec<Target>, Error> {
        let Plan { mut targets, removals, anchors } = plan;
        let mut buffer = vec![0; CHUNK];
        let mut parking = self.remove_names(removals)?;
        self.add_names(entries, &mut targets, anchors, &mut parking, &mut buffer)?;
        if let Output::Folder { writer, .. } = &mut self.out {
            writer.finish_reclones(self.progress)?;
        }
        if self.source.table.get(&parking.folder).is_some() {
            self.remove(&parking.folder)?;
        }
        // Folders come last, because every change of their names sets their time.
        for (entry, target) in entries.iter().zip(&targets).rev().filter(|(entry, _)| entry.shape == Shape::Folder) {
            self.progress.check()?;
            delta::send(self, entry, target.inode, &mut buffer)?;
        }
        Ok(targets)
    }

    pub fn check_unchanged(&self, entries: &[Entry]) -> Result<(), Error> {
        let root = &self.source.root;
        let changed = find_change(root, entries, self.progress)?;
        changed.map_or(Ok(()), |entry| Err(Error::Changed { path: root.shown(&entry.path) }))
    }

    fn remove_names(&mut self, removals: Vec<Removal>) -> Result<Parking, Error> {
        // Random, so that no writer can have taken the name.
        let folder = format!(".skep-renaming-{:032x}", u128::from_le_bytes(random()?));
        let mut parking = Parking { folder: folder.as_bytes().into(), inodes: HashSet::new() };
        for removal in removals {
            self.progress.check()?;
            match removal {
                Removal::Remove(path) => self.remove(&path)?,
                Removal::Park(path, id) => {
                    if parking.inodes.is_empty() {
                        self.make_folder(&parking.folder)?;
                    }
                    parking.inodes.insert(id);
                    self.rename(&path, &parking.path(id))?;
                }
            }
        }
        Ok(parking)
    }

    /// Gives each entry its name in the copy, and compares each inode that is not a folder once.
    fn add_names(
        &mut self,
        entries: &[Entry],
        targets: &mut [Target],
        mut anchors: HashMap<InodeId, SharedPath>,
        parking: &mut Parking,
        buffer: &mut [u8],
    ) -> Result<(), Error> {
        let mut is_compared = vec![false; entries.len()];
        for (position, entry) in entries.iter().enumerate() {
            self.progress.check()?;
            let Target { first, is_in_place, .. } = targets[position];
            let first = first as usize;
            match targets[first].inode {
                Some(_) if is_in_place => {}
                Some(id) if parking.inodes.remove(&id) => self.rename(&parking.path(id), &entry.path)?,
                Some(id) => {
                    self.link(anchors.get(&id).expect("an inode that is not parked has a name"), &entry.path)?
                }
                None if entry.shape == Shape::Folder => targets[first].inode = Some(self.make_folder(&entry.path)?),
                None => {}
            }
            // If this name has vanished, the inode's next name is tried.
            if entry.shape != Shape::Folder
                && !is_compared[first]
                && let Some(id) = delta::send(self, entry, targets[first].inode, buffer)?
            {
                targets[first].inode = Some(id);
                is_compared[first] = true;
            }
            if let Some(id) = targets[first].inode
                && entry.links > 1
            {
                anchors.entry(id).or_insert_with(|| entry.path.clone());
            }
        }
        Ok(())
    }

    /// Checks that nothing has changed since the scan, and returns the digest if a replica will compare it.
    fn conclude(&mut self, entries: &[Entry], targets: &[Target]) -> Result<Option<Digest>, Error> {
        // The replica applies the records during this check.
        self.out.flush()?;
        self.check_unchanged(entries)?;
        if let Output::Folder { .. } = self.out {
            return Ok(None);
        }
        // The names are those of the scan and not of the table, so that the digest also checks the plan.
        let inode = |target: &Target| targets[target.first as usize].inode.expect("the last pass skips no entry");
        Ok(Some(digest(
            &self.source.table,
            entries.iter().zip(targets).map(|(entry, target)| (&*entry.path, inode(target))),
        )))
    }

    fn make_folder(&mut self, path: &SharedPath) -> Result<InodeId, Error> {
        self.out.push(&Record::MakeFolder { path })?;
        self.source.table.touch_parent(path);
        self.source.table.create(path.clone(), Shape::Folder)
    }

    fn remove(&mut self, path: &[u8]) -> Result<(), Error> {
        self.out.push(&Record::Remove { path })?;
        self.source.table.touch_parent(path);
        self.source.table.remove(path)
    }

    fn rename(&mut self, from: &[u8], to: &SharedPath) -> Result<(), Error> {
        self.out.push(&Record::Rename { from, to })?;
        self.source.table.touch_parent(from);
        self.source.table.touch_parent(to);
        self.source.table.rename(from, to.clone())
    }

    fn link(&mut self, from: &[u8], to: &SharedPath) -> Result<(), Error> {
        self.out.push(&Record::Link { from, to })?;
        self.source.table.touch_parent(to);
        self.source.table.link(from, to.clone())
    }
}

impl Parking {
    fn path(&self, id: InodeId) -> SharedPath {
        path::join(&self.folder, id.index().to_string().as_bytes()).into()
    }
}
