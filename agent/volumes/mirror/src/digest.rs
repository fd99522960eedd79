//! The digest of a whole tree, which ends the last pass.

use std::collections::HashMap;

use ring::digest::{Context, SHA256};

use crate::table::{Block, InodeId, Table};
use crate::wire::Encode;

pub type Digest = [u8; 32];

/// Covers each name with its inode's shape, attributes, size and blocks. `names` are in byte order.
pub fn digest<'a>(table: &Table, names: impl Iterator<Item = (&'a [u8], InodeId)>) -> Digest {
    digest_of_blocks(table, names, |_| true)
}

/// Covers only the blocks for which `counts` holds.
pub fn digest_of_blocks<'a>(
    table: &Table,
    names: impl Iterator<Item = (&'a [u8], InodeId)>,
    counts: impl Fn(&Block) -> bool,
) -> Digest {
    let mut context = Context::new(&SHA256);
    // The sides number their inodes differently, so the position of its first name stands for an inode.
    let mut first_names = HashMap::new();
    let mut bytes = Vec::new();
    for (position, (path, id)) in (0u64..).zip(names) {
        let inode = &table[id];
        let first = if inode.links() > 1 { *first_names.entry(id).or_insert(position) } else { position };
        bytes.clear();
        path.encode(&mut bytes);
        first.encode(&mut bytes);
        if first != position {
            context.update(&bytes);
            continue;
        }
        inode.shape.encode(&mut bytes);
        inode.attributes.encode(&mut bytes);
        inode.size.encode(&mut bytes);
        let blocks = inode.blocks.iter().filter(|block| counts(block));
        (blocks.clone().count() as u64).encode(&mut bytes);
        context.update(&bytes);
        for block in blocks {
            context.update(&block.number.to_le_bytes());
            context.update(&block.hash);
        }
    }
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}
