//! Turns the content of a file into blobs.

use std::fs::File;
use std::io;

use skep_mirror::tree::{BLOCK, CHUNK, Chunks};

use super::chunker::{Chunker, MAX_CHUNK};
use super::upload::Uploader;
use crate::format::{Cipher, Id, TREE_START};
use crate::{Error, Progress};

pub struct ContentReader<'a> {
    chunker: Chunker,
    progress: &'a Progress,
    buffer: Vec<u8>,
    /// Read, and not yet part of a blob.
    pending: Vec<u8>,
    /// The blob of [`MAX_CHUNK`] zeros, once it is stored.
    zeros: Option<Id>,
}

impl<'a> ContentReader<'a> {
    pub fn new(cipher: &Cipher, progress: &'a Progress) -> Self {
        Self { chunker: Chunker::new(cipher), progress, buffer: vec![0; CHUNK], pending: Vec::new(), zeros: None }
    }

    /// The blobs have exactly `size` bytes: what a writer appends is left out, and what it cuts off counts as zeros.
    pub fn read(
        &mut self,
        file: &File,
        size: u64,
        uploader: &mut Uploader<'_>,
        failed: impl Fn(io::Error) -> Error,
    ) -> Result<Vec<Id>, Error> {
        let mut chunks = Chunks::new(file, size);
        let mut position = 0;
        let mut blobs = Vec::new();
        let mut buffer = std::mem::take(&mut self.buffer);
        while let Some((block, content)) = chunks.next(&mut buffer).map_err(&failed)? {
            let start = block * BLOCK as u64;
            if start > position {
                self.add_hole(start - position, uploader, &mut blobs)?;
            }
            self.pending.extend_from_slice(content);
            self.progress.add(content.len() as u64);
            position = start + content.len() as u64;
            // Twice what a cut needs, so that the rest is moved less often.
            if self.pending.len() >= 2 * MAX_CHUNK {
                self.cut(MAX_CHUNK, uploader, &mut blobs)?;
            }
        }
        self.buffer = buffer;
        self.add_hole(size - position, uploader, &mut blobs)?;
        Ok(blobs)
    }

    /// Ends the run of data. A hole gets blobs of its own, which a restore does not write.
    fn add_hole(&mut self, length: u64, uploader: &mut Uploader<'_>, blobs: &mut Vec<Id>) -> Result<(), Error> {
        self.cut(1, uploader, blobs)?;
        let whole = length / MAX_CHUNK as u64;
        let rest = length as usize % MAX_CHUNK;
        if whole > 0 {
            let zeros = self.zeros.map_or_else(|| uploader.add_data(&vec![0; MAX_CHUNK]), Ok)?;
            self.zeros = Some(zeros);
            blobs.extend(std::iter::repeat_n(zeros, whole as usize));
        }
        if rest > 0 {
            blobs.push(uploader.add_data(&vec![0; rest])?);
        }
        self.progress.add(length);
        Ok(())
    }

    /// Stores chunks while at least `min` bytes are pending.
    fn cut(&mut self, min: usize, uploader: &mut Uploader<'_>, blobs: &mut Vec<Id>) -> Result<(), Error> {
        let mut rest = &self.pending[..];
        while rest.len() >= min {
            // The prune of rustic ignores the kind of a blob: of an equal chunk and tree, it deletes one.
            let length = if rest.starts_with(TREE_START) { 1 } else { self.chunker.cut(rest) };
            blobs.push(uploader.add_data(&rest[..length])?);
            rest = &rest[length..];
        }
        self.pending.drain(..self.pending.len() - rest.len());
        Ok(())
    }
}
