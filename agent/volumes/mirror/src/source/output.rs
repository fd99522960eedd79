//! Where the records of a pass go.

use crate::Error;
use crate::wire::{FrameWriter, Record};
use crate::write::Writer;

pub enum Output<'a> {
    Stream(FrameWriter<'a>),
    /// A copy on this node. If `clones`, files are cloned and not read, and the table has no blocks for them.
    Folder {
        writer: &'a mut Writer,
        clones: bool,
    },
}

impl Output<'_> {
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        match self {
            Self::Stream(frames) => frames.push(record),
            Self::Folder { writer, .. } => writer.apply(record),
        }
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        match self {
            Self::Stream(frames) => frames.flush(),
            Self::Folder { .. } => Ok(()),
        }
    }
}
