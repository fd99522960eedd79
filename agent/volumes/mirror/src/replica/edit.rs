//! Changes one inode of the copy. The table receives the hashes of the bytes written, and the size and attributes that
//! the kernel reports afterwards.

use super::{BlockList, Replica};
use crate::attributes::Attributes;
use crate::table::{InodeId, Shape};
use crate::wire::hash_attributes;
use crate::write::{OpenInode, Stored};
use crate::{Error, Pass};

pub struct Edit {
    id: InodeId,
    blocks: BlockList,
    inode: OpenInode,
}

impl Edit {
    pub fn create(replica: &mut Replica, path: &[u8], shape: Shape, size: u64) -> Result<Self, Error> {
        let id = replica.table.create(path.into(), shape)?;
        replica.table.touch_parent(path);
        let blocks = BlockList::new(&mut replica.table[id], size)?;
        Ok(Self { id, blocks, inode: OpenInode::create(&replica.root, path, &replica.table[id].shape, size)? })
    }

    pub fn change(replica: &mut Replica, path: &[u8], size: u64) -> Result<Self, Error> {
        let id = replica.table.find(path)?;
        let blocks = BlockList::new(&mut replica.table[id], size)?;
        Ok(Self { id, blocks, inode: OpenInode::change(&replica.root, path, size)? })
    }

    pub fn write(&mut self, replica: &mut Replica, block: u64, content: &[u8]) -> Result<(), Error> {
        self.blocks.write(&mut replica.hasher, block, content)?;
        self.inode.write(&replica.root, block, content)?;
        self.inode.write_behind(&replica.root)
    }

    pub fn punch(&mut self, replica: &Replica, block: u64, count: u64) -> Result<(), Error> {
        self.blocks.punch(block, count)?;
        self.inode.punch(&replica.root, block, count)
    }

    pub fn close(mut self, replica: &mut Replica, attributes: &Attributes, kind: Pass) -> Result<(), Error> {
        let Stored { shape, attributes, status } = self.inode.close(&replica.root, attributes, kind)?;
        replica.unsynced.add(self.inode.path(), &shape);
        self.inode.write_rest(&replica.root, &replica.unsynced)?;
        let inode = &mut replica.table[self.id];
        inode.shape = shape;
        inode.attributes = Some(hash_attributes(&mut replica.hasher, &attributes));
        inode.size = status.stamp().size;
        inode.allocated = status.allocated();
        inode.blocks = self.blocks.finish();
        Ok(())
    }
}
