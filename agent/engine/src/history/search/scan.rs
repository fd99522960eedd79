//! Finds the selected lines in the blocks of segments.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use skep_proto::model::ContainerId;
use skep_proto::model::history::{HistoryQuery, Origin, Pattern};

use super::sink::Sink;
use crate::history::block::{Decoder, Header};
use crate::history::catalog::{Segment, read_header};

/// The blocks of a segment from an offset on.
#[derive(Debug, Clone)]
pub struct Part {
    pub segment: Segment,
    pub from: u64,
}

impl Part {
    pub fn place(&self) -> Place {
        Place { segment: self.segment.number, offset: self.from }
    }
}

/// Where a block is stored. Places sort in the order of writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub segment: u64,
    pub offset: u64,
}

pub struct Block {
    file: Arc<File>,
    pub place: Place,
    pub header: Header,
}

pub struct Scanner {
    pub query: HistoryQuery,
    pub pattern: Option<Pattern>,
    pub sink: Sink,
    /// Containers whose blocks are not wanted.
    pub skipped: BTreeSet<ContainerId>,
    /// Has the lines of the block that was scanned last.
    pub decoder: Decoder,
    buffer: Vec<u8>,
}

impl Scanner {
    pub fn new(query: HistoryQuery, pattern: Option<Pattern>, sink: Sink) -> Self {
        Self { query, pattern, sink, skipped: BTreeSet::new(), decoder: Decoder::default(), buffer: Vec::new() }
    }

    /// The blocks that may have selected lines.
    pub fn blocks(&mut self, Part { segment, from }: &Part) -> io::Result<Vec<Block>> {
        self.sink.tick()?;
        let file = match File::open(&segment.path) {
            // It was removed since the search began.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => Arc::new(file?),
        };
        let mut blocks = Vec::new();
        let mut offset = *from;
        while offset < segment.size {
            let Some(header) = read_header(&file, offset)? else {
                self.sink.report_damage();
                break;
            };
            if self.query.overlaps(header.first, header.cursor.last) && !self.skipped.contains(&header.container) {
                blocks.push(Block {
                    file: Arc::clone(&file),
                    place: Place { segment: segment.number, offset },
                    header,
                });
            }
            offset += header.size() as u64;
        }
        Ok(blocks)
    }

    /// The origin of a block, and the indices of its selected lines in [`Self::decoder`]. `None` if it has none.
    pub fn scan(&mut self, block: &Block) -> io::Result<Option<(Origin, Vec<usize>)>> {
        self.sink.tick()?;
        Ok(self.select(block).unwrap_or_else(|error| {
            let Place { segment, offset } = block.place;
            tracing::debug!(segment, offset, %error, "a block of logs is skipped");
            self.sink.report_damage();
            None
        }))
    }

    fn select(&mut self, Block { file, place, header }: &Block) -> io::Result<Option<(Origin, Vec<usize>)>> {
        self.buffer.resize(header.size(), 0);
        file.read_exact_at(&mut self.buffer, place.offset)?;
        let origin = header.origin(&self.buffer)?;
        if !self.query.selects(&origin) {
            return Ok(None);
        }
        self.decoder.read_text(header, &self.buffer)?;
        if self.pattern.as_ref().is_some_and(|pattern| pattern.candidate(&self.decoder.lines.text).is_none()) {
            return Ok(None);
        }
        self.decoder.read_index(header, &self.buffer)?;
        let selected = self.decoder.lines.select(&self.query, self.pattern.as_ref());
        Ok((!selected.is_empty()).then_some((origin, selected)))
    }

    /// The time from which on the archive has `count` selected lines; `None` if it has fewer. Reads the newest blocks
    /// first, and only those that can have any of these lines.
    pub fn start_of_last(&mut self, count: usize, parts: &[Part]) -> io::Result<Option<u64>> {
        enum Unread<'a> {
            Part(&'a Part),
            Block(Block),
        }
        if count == 0 {
            return Ok(Some(u64::MAX));
        }
        let of_part = |part| (Unread::Part(part), part);
        let mut unread: BTreeMap<_, _> =
            (parts.iter().map(of_part)).map(|(unread, part)| ((part.segment.last, part.place()), unread)).collect();
        let mut newest = BinaryHeap::<Reverse<u64>>::new();
        let start =
            |newest: &BinaryHeap<Reverse<u64>>| if newest.len() == count { newest.peek().map(|at| at.0) } else { None };
        while let Some(((last, _), next)) = unread.pop_last() {
            if start(&newest).is_some_and(|start| last <= start) {
                break;
            }
            match next {
                Unread::Part(part) => {
                    let blocks = self.blocks(part)?.into_iter();
                    unread.extend(blocks.map(|block| ((block.header.cursor.last, block.place), Unread::Block(block))));
                }
                Unread::Block(block) => {
                    for index in self.scan(&block)?.into_iter().flat_map(|(_, selected)| selected) {
                        newest.push(Reverse(self.decoder.lines.entries[index].at));
                        if newest.len() > count {
                            newest.pop();
                        }
                    }
                }
            }
        }
        Ok(start(&newest))
    }
}
