//! The recent changes on one file system. All copies there read the same log, each from its own position. Pure.

use std::collections::{HashMap, VecDeque};
use std::mem::{Discriminant, discriminant};

use super::points::{InodeChange, Record};

/// The log then takes 32 MiB. A reader that is further behind loses its changes.
const MAX_ENTRIES: usize = 1 << 20;
/// The most entries that later records can extend or repeat.
const MAX_RECENT: usize = 4096;

pub struct Log {
    device: Device,
    entries: VecDeque<Entry>,
    /// The position of the first entry. Positions only grow.
    first: u64,
    /// The position of each reader.
    readers: HashMap<Reader, u64>,
    next_reader: u64,
    /// The position of an inode's latest change of a kind, if no reader has seen that entry.
    recent: HashMap<(u64, Discriminant<InodeChange>), u64>,
    /// Drops records without counting them as lost, as the kernel does for a BPF program that returns 0.
    #[cfg(test)]
    pub is_deaf: bool,
}

/// How records name a file system.
pub struct Device {
    /// In the kernel's encoding.
    pub number: u64,
    /// See [`Record::disk`]; `None` if it is not known.
    pub disk: Option<Vec<u8>>,
    pub block_size: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Reader(u64);

/// Changes were dropped before they were read, so any inode may have changed.
#[derive(Debug, PartialEq)]
pub struct Lost;

struct Entry {
    inode: u64,
    change: InodeChange,
}

impl Log {
    pub fn new(device: Device) -> Self {
        Self {
            device,
            entries: VecDeque::new(),
            first: 0,
            readers: HashMap::new(),
            next_reader: 0,
            recent: HashMap::new(),
            #[cfg(test)]
            is_deaf: false,
        }
    }

    /// Ignores the records of other file systems.
    pub fn add(&mut self, record: &Record<'_>) {
        #[cfg(test)]
        if self.is_deaf {
            return;
        }
        let is_on_other_disk = record.disk.zip(self.device.disk.as_deref()).is_some_and(|(disk, own)| disk != own);
        if is_on_other_disk || record.device.is_some_and(|number| number != self.device.number) {
            return;
        }
        self.push(record.inode, record.change(rustix::param::page_size() as u64, self.device.block_size));
    }

    /// The next read of every reader fails.
    pub fn lose(&mut self) {
        self.first = self.end() + 1;
        self.entries.clear();
    }

    /// It gets the changes from now on.
    pub fn add_reader(&mut self) -> Reader {
        let reader = Reader(self.next_reader);
        self.next_reader += 1;
        self.move_to_end(reader);
        reader
    }

    pub fn remove_reader(&mut self, reader: Reader) {
        self.readers.remove(&reader);
        self.trim();
    }

    pub fn has_lost(&self, reader: Reader) -> bool {
        self.readers[&reader] < self.first
    }

    /// Calls `each` with the inode of every change since the reader's last call.
    pub fn read(&mut self, reader: Reader, mut each: impl FnMut(u64, &InodeChange)) -> Result<(), Lost> {
        let unread = self.readers[&reader].checked_sub(self.first);
        if let Some(index) = unread {
            self.entries.range(index as usize..).for_each(|entry| each(entry.inode, &entry.change));
        }
        self.move_to_end(reader);
        unread.map(drop).ok_or(Lost)
    }

    fn push(&mut self, inode: u64, change: InodeChange) {
        let key = (inode, discriminant(&change));
        if let Some(position) = self.recent.get(&key)
            && let Some(index) = position.checked_sub(self.first)
            && self.entries[index as usize].change.absorb(&change)
        {
            return;
        }
        if self.recent.len() == MAX_RECENT {
            self.recent.clear();
        }
        if self.entries.len() == MAX_ENTRIES {
            self.entries.pop_front();
            self.first += 1;
        }
        self.recent.insert(key, self.end());
        self.entries.push_back(Entry { inode, change });
    }

    fn move_to_end(&mut self, reader: Reader) {
        self.readers.insert(reader, self.end());
        self.recent.clear();
        self.trim();
    }

    /// Drops the entries that no reader needs.
    fn trim(&mut self) {
        let positions = self.readers.values().filter(|position| **position >= self.first);
        let needed_from = positions.copied().min().unwrap_or(self.end());
        self.entries.drain(..(needed_from - self.first) as usize);
        self.first = needed_from;
        if self.entries.len() < self.entries.capacity() / 4 {
            // Powers of two, so that growing never passes the limit.
            self.entries.shrink_to(self.entries.len().next_power_of_two().max(MAX_RECENT));
        }
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> Log {
        Log::new(Device { number: 1, disk: None, block_size: 4096 })
    }

    fn read(log: &mut Log, reader: Reader) -> Result<Vec<(u64, InodeChange)>, Lost> {
        let mut changes = Vec::new();
        log.read(reader, |inode, change| changes.push((inode, change.clone())))?;
        Ok(changes)
    }

    #[test]
    fn records_are_merged_only_into_entries_that_no_reader_has_seen() {
        let mut log = log();
        let early = log.add_reader();
        let late = log.add_reader();
        for change in
            [InodeChange::Written(0..1), InodeChange::Metadata, InodeChange::Written(1..2), InodeChange::Metadata]
        {
            log.push(7, change);
        }
        assert_eq!(read(&mut log, early), Ok(vec![(7, InodeChange::Written(0..2)), (7, InodeChange::Metadata)]));
        log.push(7, InodeChange::Written(2..3));
        assert_eq!(read(&mut log, early), Ok(vec![(7, InodeChange::Written(2..3))]));
        assert_eq!(read(&mut log, late).unwrap().len(), 3);
        assert!(log.entries.is_empty());
    }

    #[test]
    fn only_a_reader_that_is_too_far_behind_loses_changes() {
        let mut log = log();
        let slow = log.add_reader();
        let quick = log.add_reader();
        log.push(0, InodeChange::Metadata);
        read(&mut log, quick).unwrap();
        (1..=MAX_ENTRIES as u64).for_each(|inode| log.push(inode, InodeChange::Metadata));
        assert!(log.entries.capacity() * size_of::<Entry>() <= 32 << 20);
        assert_eq!(read(&mut log, slow), Err(Lost));
        assert_eq!(read(&mut log, quick).unwrap().len(), MAX_ENTRIES);
        assert_eq!(log.entries.capacity(), MAX_RECENT);
    }

    #[test]
    fn every_reader_learns_of_a_loss_once() {
        let mut log = log();
        let readers = [log.add_reader(), log.add_reader()];
        log.push(7, InodeChange::Metadata);
        log.lose();
        log.push(7, InodeChange::Metadata);
        for reader in readers {
            assert_eq!([read(&mut log, reader), read(&mut log, reader)], [Err(Lost), Ok(Vec::new())]);
        }
    }
}
