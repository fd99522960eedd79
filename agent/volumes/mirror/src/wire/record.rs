//! The records of a pass.

use std::io::Read;

use super::frame::FrameReader;
use super::value::{Decode, Encode, Input, fields};
use crate::attributes::Attributes;
use crate::digest::Digest;
use crate::table::Shape;
use crate::{Error, Pass};

pub const OUT_OF_ORDER: Error = Error::Invalid("the records of the pass are out of order");

/// `Create` and `Change` open an inode. `Write` and `Punch` follow in ascending order, and `Close` ends it.
#[derive(Debug, Clone, PartialEq)]
pub enum Record<'a> {
    Begin { kind: Pass, files: u64, size: u64 },
    MakeFolder { path: &'a [u8] },
    Remove { path: &'a [u8] },
    Rename { from: &'a [u8], to: &'a [u8] },
    Link { from: &'a [u8], to: &'a [u8] },
    Create { path: &'a [u8], shape: Shape, size: u64 },
    Change { path: &'a [u8], size: u64 },
    Write { block: u64, content: &'a [u8] },
    Punch { block: u64, count: u64 },
    Close { attributes: Attributes },
    End { read: u64, digest: Option<Digest> },
}

/// Calls `visit` for each record up to and including `End`, and reads nothing after that.
pub fn read_records(input: &mut dyn Read, mut visit: impl FnMut(Record<'_>) -> Result<(), Error>) -> Result<(), Error> {
    let mut frames = FrameReader::new(input);
    let mut records = frames.next()?;
    loop {
        if records.is_empty() {
            records = frames.next()?;
        }
        match records.read()? {
            end @ Record::End { .. } => return records.finish().and_then(|()| visit(end)),
            record => visit(record)?,
        }
    }
}

impl Encode for Record<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin { kind, files, size } => fields!(out, 1u8, kind, files, size),
            Self::MakeFolder { path } => fields!(out, 2u8, path),
            Self::Remove { path } => fields!(out, 3u8, path),
            Self::Rename { from, to } => fields!(out, 4u8, from, to),
            Self::Link { from, to } => fields!(out, 5u8, from, to),
            Self::Create { path, shape, size } => fields!(out, 6u8, path, shape, size),
            Self::Change { path, size } => fields!(out, 7u8, path, size),
            Self::Write { block, content } => fields!(out, 8u8, block, content),
            Self::Punch { block, count } => fields!(out, 9u8, block, count),
            Self::Close { attributes } => fields!(out, 10u8, attributes),
            Self::End { read, digest } => fields!(out, 11u8, read, digest),
        }
    }
}

impl<'a> Decode<'a> for Record<'a> {
    fn decode(input: &mut Input<'a>) -> Result<Self, Error> {
        Ok(match input.read::<u8>()? {
            1 => Self::Begin { kind: input.read()?, files: input.read()?, size: input.read()? },
            2 => Self::MakeFolder { path: input.path()? },
            3 => Self::Remove { path: input.path()? },
            4 => Self::Rename { from: input.path()?, to: input.path()? },
            5 => Self::Link { from: input.path()?, to: input.path()? },
            6 => Self::Create { path: input.path()?, shape: input.read()?, size: input.size()? },
            7 => Self::Change { path: input.path()?, size: input.size()? },
            8 => Self::Write { block: input.read()?, content: input.read()? },
            9 => Self::Punch { block: input.read()?, count: input.read()? },
            10 => Self::Close { attributes: input.read()? },
            11 => Self::End { read: input.read()?, digest: input.read()? },
            _ => return Err(Error::Invalid("a record of the pass is unknown")),
        })
    }
}
