//! What a source knows from the kernel's tracepoints: which bytes of large files to read, and which inodes to look at.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::fs::StatxAttributes;

use crate::Pass;
use crate::disk::{Entry, Handle, Status, sys, whole_blocks};
use crate::path::SharedPath;
use crate::table::{Identity, Inode, InodeId};
use crate::trace::{Subscription, WHOLE};

/// Smaller files are read whole, which costs less than writing them back.
const LARGE: u64 = 256 << 10;
/// A file that was read only in parts for this long is compared whole again, in case a change was never reported.
const TRUSTED_FOR: Duration = Duration::from_hours(1);

pub struct Traced {
    pub(crate) subscription: Subscription,
    /// Large files that were written back and then read whole. Every later change of them has a record.
    files: HashMap<u64, File>,
    /// The inodes that have changed since the writers were last stopped, with the ranges of operations that have begun.
    changed: HashMap<u64, Vec<Range<u64>>>,
    /// Whether no record was lost since the latest live pass began.
    pub is_complete: bool,
    /// A record was lost since the writers were last stopped. It may have been that of an operation still in progress.
    has_lost: bool,
    /// The names of that pass, by the number of their inode.
    paths: Vec<(u64, SharedPath)>,
    /// Those that can change without a record, because they may have dirty pages.
    pub unsettled: HashSet<SharedPath>,
}

struct File {
    identity: Identity,
    /// The inode of the copy that has the rest. A file that is renamed during a scan may have two for a while.
    copy: InodeId,
    /// What has changed since it was last written back.
    unread: Vec<Range<u64>>,
    /// Since when it has been read only in parts.
    trusted_since: Option<Instant>,
    /// Records that were still to come may have been missing when it was read.
    was_just_read: bool,
}

impl Traced {
    pub fn new(subscription: Subscription) -> Self {
        let (files, changed, paths, unsettled) = Default::default();
        Self { subscription, files, changed, is_complete: false, has_lost: false, paths, unsettled }
    }

    /// Takes the records up to now.
    pub fn update(&mut self) {
        let Some(changes) = self.subscription.take() else {
            // The ctime of the others shows whether they have changed.
            let has_begun = |number: &u64| self.changed.get(number).is_some_and(|begun| !begun.is_empty());
            self.files.retain(|number, file| file.was_just_read || !file.unread.is_empty() || has_begun(number));
            self.files.values_mut().for_each(|file| file.unread = vec![WHOLE]);
            (self.is_complete, self.has_lost) = (false, true);
            return;
        };
        self.files.values_mut().for_each(|file| file.was_just_read = false);
        for (number, mut changed) in changes {
            self.changed.entry(number).or_default().append(&mut changed.begun);
            self.files.entry(number).and_modify(|file| file.unread.append(&mut changed.written));
        }
    }

    /// Before a live pass, which looks at every inode.
    pub fn begin_round(&mut self) {
        self.update();
        self.is_complete = true;
        // One file in each round, so that the rounds stay short.
        let is_due = |file: &&mut File| file.trusted_since.is_some_and(|since| since.elapsed() > TRUSTED_FOR);
        if let Some(file) = self.files.values_mut().filter(is_due).min_by_key(|file| file.trusted_since) {
            file.unread = vec![WHOLE];
        }
    }

    /// After that pass.
    pub fn index(&mut self, entries: &[Entry], unsettled: HashSet<SharedPath>) {
        let mut paths = Vec::from_iter(entries.iter().map(|entry| (entry.stamp.identity.number, entry.path.clone())));
        paths.sort_unstable_by_key(|(number, _)| *number);
        self.files.retain(|number, _| !paths_of(&paths, *number).is_empty());
        (self.paths, self.unsettled) = (paths, unsettled);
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
        self.files.get(&number).is_some_and(|file| !file.unread.is_empty() || !self.begun(number).is_empty())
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
        (id, copy): (InodeId, &Inode),
    ) -> io::Result<Option<Vec<Range<u64>>>> {
        let stamp = status.stamp();
        let (number, identity) = (stamp.identity.number, stamp.identity);
        let known = self
            .files
            .remove(&number)
            .filter(|file| (file.identity, file.copy, copy.origin) == (identity, id, Some(identity)));
        // DAX bypasses the page cache.
        if stamp.size < LARGE || status.raw().stx_attributes.contains(StatxAttributes::DAX) {
            return Ok(None);
        }
        // The record of an append precedes the new size.
        let ranges = known.as_ref().filter(|file| !file.unread.contains(&WHOLE)).map(|file| {
            let appended = (copy.size < stamp.size).then_some(copy.size..stamp.size);
            whole_blocks(file.unread.iter().chain(self.begun(number)).chain(&appended), stamp.size)
        });
        let next = match kind {
            Pass::Live => {
                sys::write_back(handle.file().as_fd())?;
                if self.has_lost {
                    self.changed.insert(number, vec![WHOLE]);
                }
                let since = known.and_then(|file| file.trusted_since).unwrap_or_else(Instant::now);
                let trusted_since = ranges.is_some().then_some(since);
                Some(File { identity, copy: id, unread: Vec::new(), trusted_since, was_just_read: true })
            }
            Pass::Last => known,
        };
        self.files.extend(next.map(|file| (number, file)));
        Ok(ranges)
    }

    fn begun(&self, number: u64) -> &[Range<u64>] {
        self.changed.get(&number).map_or(&[], Vec::as_slice)
    }
}

fn paths_of(paths: &[(u64, SharedPath)], number: u64) -> &[(u64, SharedPath)] {
    &paths[paths.partition_point(|(own, _)| *own < number)..paths.partition_point(|(own, _)| *own <= number)]
}
