//! Reads the log when the manager starts, and distinguishes an incomplete write after a crash from damage.
//!
//! A batch is written only after the one before it was flushed. So invalid bytes at the end of the last segment, with
//! no valid batch after them, are a write that was never acknowledged, and are removed. Invalid bytes before a valid
//! batch or in an earlier segment were acknowledged and have changed since. The node then refuses to start, because it
//! cannot know what it acknowledged.
//!
//! After a kill or a failed flush, what is read here may be in the page cache alone. Raft takes it for durable, so the
//! last batch and the folder are flushed first.

use std::collections::VecDeque;
use std::io;

use super::super::disk::{Disk, DiskFile};
use super::super::types::{Entry, EntryPayload, LogId, Vote};
use super::arena::Arena;
use super::record::{self, DecodeError, Record, Seal};
use super::segment;

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot open the raft log {file}: {source}")]
    Io { file: String, source: io::Error },
    /// Acknowledged bytes have changed.
    #[error(
        "the raft log is damaged: {file} at byte {offset}: {what}. Acknowledged writes may be lost on this manager, so \
         it does not start. Rebuild it from its peers: remove it on another manager (`skep node demote NODE`, `skep \
         node rm NODE`), empty its raft folder, and join it again. If no other manager is left, restore a backup"
    )]
    Damaged {
        file: String,
        /// Byte at which the damage begins.
        offset: u64,
        what: String,
    },
    /// A complete record cannot be read with these keys or by this release.
    #[error("cannot read the raft log {file} at byte {offset}: {source}")]
    Decode {
        file: String,
        /// Byte at which the record begins.
        offset: u64,
        source: DecodeError,
    },
}

/// The state of the log: the replay of all records so far.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct State {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    /// Consecutive entries after `purged`.
    pub entries: VecDeque<Entry>,
    /// Bytes of the payloads in `entries`.
    pub bytes: u64,
    arena: Arena,
}

impl State {
    /// Id of the last entry, purged or not.
    pub(super) fn last(&self) -> Option<LogId> {
        self.entries.back().map(|e| e.log_id).or(self.purged)
    }

    pub(super) fn push(&mut self, mut entry: Entry) {
        if let EntryPayload::Normal(payload) = &mut entry.payload {
            self.arena.adopt(&mut payload.0);
        }
        self.bytes += weight(&entry);
        self.entries.push_back(entry);
    }

    pub(super) fn truncate_after(&mut self, last: Option<&LogId>) {
        while let Some(entry) = self.entries.back()
            && last.is_none_or(|last| entry.log_id.index > last.index)
        {
            self.bytes -= weight(entry);
            self.entries.pop_back();
        }
    }

    pub(super) fn purge(&mut self, upto: &LogId) {
        if self.purged.as_ref().is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(*upto);
        }
        while let Some(entry) = self.entries.front()
            && entry.log_id.index <= upto.index
        {
            self.bytes -= weight(entry);
            self.entries.pop_front();
        }
    }

    fn replay(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Checkpoint { vote, committed, purged } => {
                self.vote = vote;
                self.committed = committed;
                if let Some(purged) = purged {
                    self.purge(&purged);
                }
            }
            Record::Entry(entry) => {
                let index = entry.log_id.index;
                match self.entries.back() {
                    Some(last) if index <= last.log_id.index => {
                        return Err(format!("entry {index} follows entry {}", last.log_id.index));
                    }
                    // Entries before a gap were purged; the record of the purge follows later.
                    Some(last) if index > last.log_id.index + 1 => self.truncate_after(None),
                    _ => {}
                }
                self.push(entry);
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(committed) => self.committed = committed,
            Record::Truncate(last) => self.truncate_after(last.as_ref()),
            Record::Purge(upto) => self.purge(&upto),
        }
        Ok(())
    }
}

/// Bytes for which an entry counts in limits.
pub(super) fn weight(entry: &Entry) -> u64 {
    const FIXED: u64 = 64;
    match &entry.payload {
        EntryPayload::Normal(payload) => FIXED + payload.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => FIXED,
    }
}

/// A segment that is full and was flushed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Full {
    pub number: u64,
    /// The highest index of its entries; `None` if it has none.
    pub last_index: Option<u64>,
}

/// Where the next batch is written.
pub(super) struct Tail {
    pub number: u64,
    pub file: Box<dyn DiskFile>,
    pub position: u64,
    pub last_index: Option<u64>,
}

pub(super) struct Recovered {
    pub state: State,
    pub full: Vec<Full>,
    /// `None` if there is no segment yet.
    pub tail: Option<Tail>,
    pub next_sequence: u64,
    /// Bytes of an incomplete write that were removed.
    pub cut: u64,
}

pub(super) fn recover(disk: &dyn Disk, seal: &Seal) -> Result<Recovered, RecoverError> {
    let names = disk.list().map_err(|source| RecoverError::Io { file: "folder".into(), source })?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number(name)).collect();
    numbers.sort_unstable();

    let mut out = Recovered { state: State::default(), full: Vec::new(), tail: None, next_sequence: 0, cut: 0 };
    for (i, &number) in numbers.iter().enumerate() {
        if number != numbers[0] + i as u64 {
            let what = format!("the segment before it, {}, is missing", segment::name(number - 1));
            return Err(RecoverError::Damaged { file: segment::name(number), offset: 0, what });
        }
        read_segment(disk, seal, number, i == 0, i + 1 == numbers.len(), &mut out)?;
    }
    if out.next_sequence == 0 && names.iter().any(|name| name == segment::BEGUN) {
        let file = segment::name(numbers.first().copied().unwrap_or_default());
        return Err(RecoverError::Damaged { file, offset: 0, what: "all that was written to the log is gone".into() });
    }
    check_whole(&out, &numbers)?;
    disk.sync().map_err(|source| RecoverError::Io { file: "folder".into(), source })?;
    Ok(out)
}

fn read_segment(
    disk: &dyn Disk,
    seal: &Seal,
    number: u64,
    is_first: bool,
    is_last: bool,
    out: &mut Recovered,
) -> Result<(), RecoverError> {
    let file_name = segment::name(number);
    let io = |source| RecoverError::Io { file: file_name.clone(), source };
    let damaged =
        |offset: usize, what: String| RecoverError::Damaged { file: file_name.clone(), offset: offset as u64, what };

    let mut file = disk.open(&file_name).map_err(io)?;
    let length = usize::try_from(file.len().map_err(io)?).map_err(|e| io(io::Error::other(e)))?;
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, 0).map_err(io)?;

    let mut at = 0;
    let mut last_batch = 0;
    let mut last_index = None;
    while let Some(batch) = record::read_batch(&bytes[at.min(length)..]) {
        if is_first && at == 0 {
            out.next_sequence = batch.sequence;
        }
        if batch.sequence != out.next_sequence {
            let what = format!("batch {} where batch {} belongs", batch.sequence, out.next_sequence);
            return Err(damaged(at, what));
        }
        let mut records = batch.records;
        while !records.is_empty() {
            let decode = |source| RecoverError::Decode { file: file_name.clone(), offset: at as u64, source };
            let record = record::read_record(&mut records, seal).map_err(decode)?;
            if let Record::Entry(entry) = &record {
                last_index = last_index.max(Some(entry.log_id.index));
            }
            out.state.replay(record).map_err(|what| damaged(at, what))?;
        }
        out.next_sequence += 1;
        last_batch = at;
        at += batch.span;
    }

    let rest = &bytes[at.min(length)..];
    if let Some(end) = rest.iter().rposition(|b| *b != 0).map(|last| last + 1) {
        if !is_last {
            return Err(damaged(at, "invalid bytes in a segment that was completed".into()));
        }
        if let Some(found) = (8..end).step_by(8).find(|i| record::read_batch(&rest[*i..]).is_some()) {
            return Err(damaged(at, format!("invalid bytes, followed by a valid batch at byte {}", at + found)));
        }
        // An incomplete write, which was never acknowledged. It is zeroed, so that no later batch can include its
        // bytes.
        file.write_all_at(&vec![0; end], at as u64).map_err(io)?;
        out.cut = end as u64;
    }
    if is_last {
        // After a failed flush the kernel counts the pages as clean, so the batch is written again.
        file.write_all_at(&bytes[last_batch..at.min(length)], last_batch as u64).map_err(io)?;
        file.sync().map_err(io)?;
        out.tail = Some(Tail { number, file, position: at as u64, last_index });
    } else {
        out.full.push(Full { number, last_index });
    }
    Ok(())
}

/// Checks that all entries that were not purged exist.
fn check_whole(out: &Recovered, numbers: &[u64]) -> Result<(), RecoverError> {
    let missing = match (out.state.entries.front(), &out.state.purged) {
        (Some(front), Some(purged)) => front.log_id.index > purged.index + 1,
        (Some(_), None) => numbers[0] != 0,
        (None, _) => false,
    };
    if missing {
        let what = "entries before this segment are missing and were not purged".into();
        return Err(RecoverError::Damaged { file: segment::name(numbers[0]), offset: 0, what });
    }
    Ok(())
}
