//! The latest events, as JSON in one buffer. As values they take four times the memory, in dozens of allocations each,
//! which keep the allocator from returning the pages around them.

use std::collections::VecDeque;

use skep_proto::model::Timestamp;

use super::Event;

#[derive(Debug, Clone)]
pub struct Recent {
    lines: VecDeque<u8>,
    /// Time and length of each line, oldest first.
    index: VecDeque<(Timestamp, usize)>,
    limit: usize,
}

impl Recent {
    /// Room for `limit` events.
    pub fn new(limit: usize) -> Self {
        Self { lines: VecDeque::new(), index: VecDeque::new(), limit }
    }

    /// Adds the [`Event::to_line`] of an event.
    pub fn push(&mut self, at: Timestamp, line: &[u8]) {
        if self.index.len() >= self.limit
            && let Some((_, length)) = self.index.pop_front()
        {
            self.lines.drain(..length);
        }
        self.lines.extend(line);
        self.index.push_back((at, line.len()));
    }

    pub fn contains(&self, at: Timestamp, line: &[u8]) -> bool {
        let mut start = self.lines.len();
        self.index.iter().rev().take_while(|(time, _)| *time >= at).any(|(_, length)| {
            start -= length;
            self.lines.range(start..start + length).eq(line)
        })
    }

    /// Oldest first.
    pub fn into_events(mut self) -> Vec<Event> {
        Event::from_lines(self.lines.make_contiguous()).collect()
    }
}
