//! Builds the table from what is on the disk. Nothing is assumed about it, since a power failure may have torn it.

use std::collections::HashMap;

use rustix::fs::{Advice, OFlags, fadvise};

use crate::disk::{CHUNK, Chunks, Context, Entry, Root, scan};
use crate::hash::{BLOCK, Hasher};
use crate::table::{Block, Identity, Inode, Shape, Table};
use crate::wire::hash_attributes;
use crate::{Error, Pass, Progress};

#[derive(Clone, Copy, PartialEq)]
pub enum Reading {
    /// The table gets no blocks.
    NoContent,
    Content,
    /// The content as the disk has it, which may differ from the page cache.
    ContentOnDisk,
}

pub fn survey(root: &Root, hasher: &mut Hasher, reading: Reading, progress: &Progress) -> Result<Table, Error> {
    let mut table = Table::default();
    let entries = scan(root, &table, Pass::Live, progress)?;
    // The first name of each inode that has several, and how many of them are in the tree.
    let mut linked: HashMap<Identity, (&[u8], u32)> = HashMap::new();
    for entry in entries.iter().filter(|entry| entry.links > 1) {
        linked.entry(entry.stamp.identity).or_insert((&entry.path, 0)).1 += 1;
    }
    let mut buffer = vec![0; CHUNK];
    for entry in &entries {
        progress.check()?;
        let (first, names) = linked.get(&entry.stamp.identity).copied().unwrap_or((&entry.path, 1));
        if first != &*entry.path {
            table.link(first, entry.path.clone())?;
        } else if names < entry.links || entry.shape == Shape::Foreign {
            // A change of this inode would show outside the root, so the source must replace it.
            table.create(entry.path.clone(), Shape::Foreign)?;
        } else {
            let id = table.create(entry.path.clone(), entry.shape.clone())?;
            read(root, entry, &mut table[id], hasher, reading, &mut buffer, progress)?;
        }
    }
    Ok(table)
}

fn read(
    root: &Root,
    entry: &Entry,
    inode: &mut Inode,
    hasher: &mut Hasher,
    reading: Reading,
    buffer: &mut [u8],
    progress: &Progress,
) -> Result<(), Error> {
    let path = &*entry.path;
    let (handle, status) = root.open_inode(path, OFlags::RDONLY).context("open", root, path)?;
    let attributes = handle.attributes(&status).context("read the attributes of", root, path)?;
    inode.attributes = Some(hash_attributes(hasher, &attributes));
    inode.size = status.stamp().size;
    inode.allocated = status.allocated();
    if reading == Reading::NoContent || inode.size == 0 {
        return Ok(());
    }
    if reading == Reading::ContentOnDisk {
        fadvise(handle.file(), 0, None, Advice::DontNeed).context("read", root, path)?;
    }
    let mut blocks = Vec::with_capacity(1);
    let mut chunks = Chunks::new(handle.file(), inode.size);
    while let Some((first, chunk)) = chunks.next(buffer).context("read", root, path)? {
        progress.check()?;
        let contents = (first..).zip(chunk.chunks(BLOCK));
        contents.for_each(|(number, content)| blocks.push(Block { number, hash: hasher.block(content) }));
    }
    inode.blocks = blocks.into();
    Ok(())
}
