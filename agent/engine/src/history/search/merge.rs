//! Merges blocks and the logs of containers by time.
//!
//! Each source waits in one queue under the earliest time that it can have, and is read when that time comes. So only
//! blocks whose times overlap are in memory together, and of those only the selected lines.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use skep_proto::model::ContainerId;
use skep_proto::model::history::Origin;

use super::scan::{Block, Part, Place, Scanner};
use super::{Piece, Tails};
use crate::history::lines::Lines;

/// Bytes of lines that wait for their turn. Beyond it a block keeps only [`SLICE`] bytes, and is read again for the rest.
const BUDGET: usize = 16 << 20;
const SLICE: usize = 16 << 10;

/// A time, then the order of writing.
type Key = (u64, Place);

enum Source {
    Part(Part),
    /// With the number of its selected lines that were taken before.
    Block(Block, usize),
    Tail((ContainerId, Piece)),
    Lines(Box<Waiting>),
}

struct Waiting {
    origin: Origin,
    lines: Lines,
    next: usize,
    /// What follows these lines, with its earliest time.
    rest: Option<(u64, Source)>,
}

pub struct Merge<'a> {
    scanner: &'a mut Scanner,
    tails: &'a mut Tails,
    queue: BTreeMap<Key, Source>,
    waiting_bytes: usize,
    /// A log is not read beyond this time, because its container may write faster than the client reads.
    now: u64,
    unfinished: BTreeSet<ContainerId>,
}

impl<'a> Merge<'a> {
    pub fn new(scanner: &'a mut Scanner, tails: &'a mut Tails, parts: Vec<Part>, now: u64) -> Self {
        let parts = parts.into_iter().map(|part| ((part.segment.first, part.place()), Source::Part(part)));
        // After all blocks, for lines of the same time.
        let logs = tails
            .keys()
            .zip(0..)
            .map(|(id, number)| ((0, Place { segment: u64::MAX, offset: number }), Source::Tail(*id)));
        let queue = parts.chain(logs).collect();
        Self { scanner, tails, queue, waiting_bytes: 0, now, unfinished: BTreeSet::new() }
    }

    /// Sends all selected lines. Returns the containers whose logs were not read to their end.
    pub fn run(mut self) -> io::Result<BTreeSet<ContainerId>> {
        while let Some(((_, place), source)) = self.queue.pop_first() {
            let next = match source {
                Source::Part(part) => {
                    let blocks = self.scanner.blocks(&part)?.into_iter();
                    self.queue.extend(blocks.map(|block| ((block.header.first, block.place), Source::Block(block, 0))));
                    None
                }
                Source::Block(block, taken) => self.read_block(block, taken)?,
                Source::Tail(key) => self.read_tail(key)?,
                Source::Lines(waiting) => self.send(waiting, place)?,
            };
            self.queue.extend(next.map(|(at, source)| ((at, place), source)));
        }
        Ok(self.unfinished)
    }

    fn read_block(&mut self, block: Block, taken: usize) -> io::Result<Option<(u64, Source)>> {
        let Some((origin, selected)) = self.scanner.scan(&block)? else { return Ok(None) };
        let all = &self.scanner.decoder.lines;
        let room = BUDGET.saturating_sub(self.waiting_bytes).max(SLICE);
        let lines = all.copy(selected.get(taken..).unwrap_or_default(), room);
        let taken = taken + lines.entries.len();
        let rest = selected.get(taken).map(|index| (all.entries[*index].at, Source::Block(block, taken)));
        Ok(self.hold(origin, lines, rest))
    }

    fn read_tail(&mut self, key: (ContainerId, Piece)) -> io::Result<Option<(u64, Source)>> {
        self.scanner.sink.tick()?;
        let Some((origin, tail)) = self.tails.get_mut(&key) else { return Ok(None) };
        let mut read = Lines::default();
        if !tail.read(&mut read)? {
            return Ok(None);
        }
        let last = read.span().unwrap_or_default().latest;
        let lines = read.copy(&read.select(&self.scanner.query, self.scanner.pattern.as_ref()), usize::MAX);
        let has_more = last <= self.now.min(self.scanner.query.until.unwrap_or(u64::MAX));
        if !has_more {
            self.unfinished.insert(key.0);
        }
        let origin = origin.clone();
        Ok(self.hold(origin, lines, has_more.then_some((last, Source::Tail(key)))))
    }

    fn hold(&mut self, origin: Origin, lines: Lines, rest: Option<(u64, Source)>) -> Option<(u64, Source)> {
        let Some(first) = lines.entries.first() else { return rest };
        self.waiting_bytes += lines.size();
        Some((first.at, Source::Lines(Box::new(Waiting { origin, lines, next: 0, rest }))))
    }

    /// Sends lines until another source may have an earlier one.
    fn send(&mut self, mut waiting: Box<Waiting>, place: Place) -> io::Result<Option<(u64, Source)>> {
        let other = self.queue.first_key_value().map(|(key, _)| *key);
        while let Some(entry) = waiting.lines.entries.get(waiting.next) {
            if other.is_some_and(|other| other < (entry.at, place)) {
                return Ok(Some((entry.at, Source::Lines(waiting))));
            }
            self.scanner.sink.push(&waiting.origin, waiting.lines.line(waiting.next))?;
            waiting.next += 1;
        }
        self.waiting_bytes -= waiting.lines.size();
        Ok(waiting.rest)
    }
}
