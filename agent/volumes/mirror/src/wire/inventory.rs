//! The inventory: the replica's key and table, from which the source starts.

use std::collections::HashMap;
use std::io::{Read, Write};

use super::frame::{FrameReader, FrameWriter};
use super::value::{Decode, Encode, Input, fields};
use crate::Error;
use crate::hash::{Hash, Key};
use crate::table::{Block, InodeId, Shape, Table, block_count};

/// 64 KiB of hashes.
const BLOCKS_IN_RECORD: usize = 4096;

/// The hashes of a file follow its `Inode` in ascending order.
enum Item<'a> {
    Key(Key),
    Inode { path: &'a [u8], shape: Shape, size: u64, attributes: Option<Hash> },
    Hashes { block: u64, hashes: &'a [u8] },
    Link { from: &'a [u8], to: &'a [u8] },
    End,
}

/// A table that is being read.
#[derive(Default)]
struct Partial {
    table: Table,
    latest: Option<InodeId>,
    /// Of the latest inode.
    blocks: Vec<Block>,
}

pub fn write(key: &Key, table: &Table, out: &mut dyn Write) -> Result<(), Error> {
    let mut out = FrameWriter::new(out);
    out.push(&Item::Key(*key))?;
    let mut first_names = HashMap::new();
    for (path, id) in table.names() {
        let inode = &table[id];
        let first = if inode.links() > 1 { *first_names.entry(id).or_insert(path) } else { path };
        if first != path {
            out.push(&Item::Link { from: first, to: path })?;
            continue;
        }
        out.push(&Item::Inode { path, shape: inode.shape.clone(), size: inode.size, attributes: inode.attributes })?;
        for run in inode.blocks.chunk_by(|a, b| a.number + 1 == b.number).flat_map(|run| run.chunks(BLOCKS_IN_RECORD)) {
            let hashes: Vec<Hash> = run.iter().map(|block| block.hash).collect();
            out.push(&Item::Hashes { block: run[0].number, hashes: hashes.as_flattened() })?;
        }
    }
    out.push(&Item::End)?;
    out.flush()
}

pub fn read(input: &mut dyn Read) -> Result<(Key, Table), Error> {
    let mut frames = FrameReader::new(input);
    let mut items = frames.next()?;
    let Item::Key(key) = items.read()? else { return Err(Error::Invalid("the inventory has no key")) };
    let mut partial = Partial::default();
    loop {
        if items.is_empty() {
            items = frames.next()?;
        }
        match items.read()? {
            Item::Key(_) => return Err(Error::Invalid("the inventory has two keys")),
            Item::Inode { path, shape, size, attributes } => partial.add_inode(path, shape, size, attributes)?,
            Item::Hashes { block, hashes } => partial.add_hashes(block, hashes)?,
            Item::Link { from, to } => partial.table.link(from, to.into())?,
            Item::End => return items.finish().and_then(|()| Ok((key, partial.finish()?))),
        }
    }
}

impl Partial {
    fn add_inode(&mut self, path: &[u8], shape: Shape, size: u64, attributes: Option<Hash>) -> Result<(), Error> {
        self.store_blocks();
        let id = self.table.create(path.into(), shape)?;
        self.table[id].size = size;
        self.table[id].attributes = attributes;
        self.latest = Some(id);
        Ok(())
    }

    fn add_hashes(&mut self, first: u64, hashes: &[u8]) -> Result<(), Error> {
        let (hashes, rest) = hashes.as_chunks();
        let limit = self.latest.map_or(0, |id| block_count(self.table[id].size));
        let is_ascending = self.blocks.last().is_none_or(|last| last.number < first);
        if !rest.is_empty() || !is_ascending || first.saturating_add(hashes.len() as u64) > limit {
            return Err(Error::Invalid("hashes are out of order or beyond the end of their file"));
        }
        self.blocks.extend((first..).zip(hashes).map(|(number, &hash)| Block { number, hash }));
        Ok(())
    }

    fn finish(mut self) -> Result<Table, Error> {
        self.store_blocks();
        match self.table.get(b"") {
            Some(root) if self.table[root].shape == Shape::Folder => Ok(self.table),
            _ => Err(Error::Invalid("the inventory has no root folder")),
        }
    }

    fn store_blocks(&mut self) {
        if let Some(id) = self.latest {
            self.table[id].blocks = self.blocks.as_slice().into();
            self.blocks.clear();
        }
    }
}

impl Encode for Item<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Key(key) => fields!(out, 32u8, key),
            Self::Inode { path, shape, size, attributes } => fields!(out, 33u8, path, shape, size, attributes),
            Self::Hashes { block, hashes } => fields!(out, 34u8, block, hashes),
            Self::Link { from, to } => fields!(out, 35u8, from, to),
            Self::End => fields!(out, 36u8),
        }
    }
}

impl<'a> Decode<'a> for Item<'a> {
    fn decode(input: &mut Input<'a>) -> Result<Self, Error> {
        Ok(match input.read::<u8>()? {
            32 => Self::Key(input.read()?),
            33 => Self::Inode {
                path: input.path()?,
                shape: input.read()?,
                size: input.size()?,
                attributes: input.read()?,
            },
            34 => Self::Hashes { block: input.read()?, hashes: input.read()? },
            35 => Self::Link { from: input.path()?, to: input.path()? },
            36 => Self::End,
            _ => return Err(Error::Invalid("a record of the inventory is unknown")),
        })
    }
}
