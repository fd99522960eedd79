//! What a source knows from the kernel's tracepoints: which bytes of large files to read, and which inodes to look at.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

use rustix::fs::{IFlags, StatxAttributes, ioctl_getflags};

use super::suspects::Suspects;
use crate::Pass;
use crate::disk::{Entry, Handle, Status, sys, whole_blocks};
use crate::path::SharedPath;
use crate::table::{Identity, Inode, InodeId};
use crate::trace::{InodeChange, Lost, Subscription, WHOLE};

/// Smaller files are read whole, which costs less than writing them back.
const LARGE: u64 = 256 << 10;

pub struct Traced {
    pub(crate) subscription: Subscription,
    /// Large files that were written back and then read whole. Every later change of them should have a record.
    files: HashMap<u64, File>,
    /// The inodes that have changed since the writers were last stopped, with the ranges of operations that have begun.
    changed: HashMap<u64, Vec<Range<u64>>>,
    /// The inodes whose content has had a record since they were read. Not every change of content sets the ctime.
    stale: HashSet<u64>,
    /// Whether no record was lost since the latest live pass began.
    pub is_complete: bool,
    /// A record was lost since the writers were last stopped. It may have been that of an operation still in progress.
    has_lost: bool,
    /// The names of that pass, by the number of their inode. Records of other inodes are dropped.
    paths: Vec<(u64, SharedPath)>,
    /// Those that can change without a record, because they may have dirty pages.
    pub unsettled: HashSet<SharedPath>,
    pub suspects: Suspects,
}

struct File {
    identity: Identity,
    /// The inode of the copy that has the rest. A file that is renamed during a scan may have two for a while.
    copy: InodeId,
    /// What has changed since it was last written back.
    unread: Vec<Range<u64>>,
    /// When it was last read.
    seen: Seen,
    /// Records that were still to come may have been missing when it was read.
    was_just_read: bool,
}

/// The times are in nanoseconds.
#[derive(Clone, Copy)]
struct Seen {
    size: u64,
    changed: i64,
    modified: i64,
}

impl Traced {
    pub fn new(subscription: Subscription) -> Self {
        Self {
            subscription,
            files: HashMap::new(),
            changed: HashMap::new(),
            stale: HashSet::new(),
            is_complete: false,
            has_lost: false,
            paths: Vec::new(),
            unsettled: HashSet::new(),
            suspects: Suspects::default(),
        }
    }

    /// Takes the records up to now.
    pub fn update(&mut self) {
        let taken = self.subscription.take(|number, change| {
            // The inode may have left the tree since the scrub read it.
            if let Some(bytes) = change.bytes() {
                self.suspects.explain(number, bytes);
            }
            if paths_of(&self.paths, number).is_empty() {
                return;
            }
            let begun = self.changed.entry(number).or_default();
            match change {
                InodeChange::Metadata => return,
                InodeChange::Begun(bytes) => begun.push(bytes.clone()),
                InodeChange::Written(bytes) => {
                    self.files.entry(number).and_modify(|file| file.unread.push(bytes.clone()));
                }
            }
            self.stale.insert(number);
        });
        match taken {
            Ok(()) => self.files.values_mut().for_each(|file| file.was_just_read = false),
            Err(Lost) => self.doubt_everything(),
        }
    }

    /// Before the scan of a live pass, which looks at every inode and so makes up for an earlier loss.
    pub fn begin_round(&mut self) {
        if self.subscription.has_lost() {
            self.update();
        }
        self.is_complete = true;
    }

    /// After that scan. Only now does it know which records belong to new inodes of its folder.
    pub fn index(&mut self, entries: &[Entry]) {
        self.paths = entries.iter().map(|entry| (entry.stamp.identity.number, entry.path.clone())).collect();
        self.paths.sort_unstable_by_key(|(number, _)| *number);
        self.files.retain(|number, _| !paths_of(&self.paths, *number).is_empty());
        self.stale.retain(|number| !paths_of(&self.paths, *number).is_empty());
        self.update();
    }

    /// After a last pass. No operation was in progress during it.
    pub fn end_round(&mut self) {
        self.changed.clear();
        self.has_lost = false;
    }

    pub fn mark_changed(&mut self, number: u64) {
        self.changed.entry(number).or_default();
    }

    pub fn has_changed(&self, number: u64) -> bool {
        self.changed.contains_key(&number)
    }

    /// Whether the inode must be read, whatever its ctime says.
    pub fn has_unread(&self, number: u64) -> bool {
        self.stale.contains(&number) || self.files.get(&number).is_some_and(|file| self.has_range(file))
    }

    /// The ranges in which a file was known to differ from the copy's inode `id` after the last pause. `None` unless it
    /// is read in parts.
    pub fn unread(&self, identity: Identity, id: InodeId) -> Option<&[Range<u64>]> {
        let file = self.files.get(&identity.number)?;
        (file.identity == identity && file.copy == id).then_some(&file.unread)
    }

    /// The names that may differ from the copy, as the latest live pass saw them.
    pub fn changed_paths(&self) -> impl Iterator<Item = &SharedPath> {
        let changed = self.changed.keys().flat_map(|number| paths_of(&self.paths, *number));
        changed.map(|(_, path)| path).chain(&self.unsettled)
    }

    /// One name of each large file that was written since it was read.
    pub fn written_paths(&self) -> Vec<SharedPath> {
        let written = self.files.iter().filter(|(_, file)| !file.unread.is_empty());
        written.filter_map(|(number, _)| Some(paths_of(&self.paths, *number).first()?.1.clone())).collect()
    }

    /// The ranges in which a file may differ from `copy`; `None` for all of it. The caller then reads them.
    ///
    /// A live pass writes the file back first, so that the next change of any page has a record. A last pass must not
    /// wait for the disk, so its ranges stay unread.
    pub fn select(
        &mut self,
        kind: Pass,
        handle: &Handle,
        status: &Status,
        id: InodeId,
        copy: &Inode,
    ) -> io::Result<Option<Vec<Range<u64>>>> {
        let stamp = status.stamp();
        let identity = stamp.identity;
        let number = identity.number;
        if kind == Pass::Live && self.lacks_range(kind, status) {
            // The write may be newer than the records that were taken.
            self.update();
        }
        let lacks_range = self.lacks_range(kind, status);
        self.stale.remove(&number);
        let mut known = self.files.remove(&number);
        known.take_if(|file| file.identity != identity || file.copy != id || copy.origin != Some(identity));
        if stamp.size < LARGE || !reports_writes(handle, status)? {
            return Ok(None);
        }
        let mut ranges = None;
        if let Some(file) = &mut known {
            if lacks_range {
                file.unread.push(WHOLE);
            }
            // The record of an append precedes the new size.
            let appended = (copy.size < stamp.size).then_some(copy.size..stamp.size);
            ranges = Some(whole_blocks(file.unread.iter().chain(self.begun(number)).chain(&appended), stamp.size));
            if self.has_range(file) || appended.is_some() {
                file.seen = Seen::of(status);
            }
        }
        if kind == Pass::Live {
            sys::write_back_keeping_errors(handle.file().as_fd())?;
            if self.has_lost {
                self.changed.insert(number, vec![WHOLE]);
            }
            // A write during the write-back may have hit a dirty page, and then has set the times without a record.
            let seen = Seen::of(&handle.status()?);
            known = Some(File { identity, copy: id, unread: Vec::new(), seen, was_just_read: true });
        }
        if let Some(file) = known {
            self.files.insert(number, file);
        }
        Ok(ranges)
    }

    /// Whether a file that is read in parts has changed, although no record has a range of it.
    ///
    /// A new name or mode sets only the ctime. Such a file waits for the next live pass, so that the pause stays short.
    fn lacks_range(&self, kind: Pass, status: &Status) -> bool {
        let Some(file) = self.files.get(&status.stamp().identity.number) else { return false };
        let now = Seen::of(status);
        let has_changed = match kind {
            Pass::Live => now.changed != file.seen.changed,
            Pass::Last => now.modified != file.seen.modified,
        };
        // The new end of a file that has grown is a range too.
        has_changed && now.size <= file.seen.size && !self.has_range(file)
    }

    fn has_range(&self, file: &File) -> bool {
        !file.unread.is_empty() || !self.begun(file.identity.number).is_empty()
    }

    /// Records are lost. The ctime shows whether a file that was at rest has changed, and all others are read whole.
    fn doubt_everything(&mut self) {
        self.stale.extend(self.suspects.take_inodes());
        let has_begun = |number: &u64| self.changed.get(number).is_some_and(|begun| !begun.is_empty());
        self.files.retain(|number, file| file.was_just_read || !file.unread.is_empty() || has_begun(number));
        self.files.values_mut().for_each(|file| file.unread = vec![WHOLE]);
        self.is_complete = false;
        self.has_lost = true;
    }

    fn begun(&self, number: u64) -> &[Range<u64>] {
        self.changed.get(&number).map_or(&[], Vec::as_slice)
    }
}

impl Seen {
    fn of(status: &Status) -> Self {
        Self { size: status.stamp().size, changed: status.stamp().changed, modified: status.modified() }
    }
}

/// DAX bypasses the page cache. Where ext4 journals the data of a file, a page may become dirty only at a checkpoint.
fn reports_writes(handle: &Handle, status: &Status) -> io::Result<bool> {
    let is_dax = status.raw().stx_attributes.contains(StatxAttributes::DAX);
    Ok(!is_dax && !ioctl_getflags(handle.file())?.contains(IFlags::JOURNALING))
}

fn paths_of(paths: &[(u64, SharedPath)], number: u64) -> &[(u64, SharedPath)] {
    &paths[paths.partition_point(|(own, _)| *own < number)..paths.partition_point(|(own, _)| *own <= number)]
}
