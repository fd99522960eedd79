//! A pack: sealed blobs, a sealed header that lists them, and the header's length.

use std::io::Read;

use zstd::bulk::Decompressor;

use super::{BlobKind, Cipher, Id, IndexedBlob, Location};
use crate::Error;
use crate::session::Session;
use crate::store::{Kind, Name};

/// Bytes at which a pack is closed. Each thread that writes or reads holds one in memory.
pub const PACK_SIZE: usize = 8 << 20;
pub const TREE_PACK_SIZE: usize = 4 << 20;
/// Blobs at which a pack is closed, which keeps its header and its part of an index small.
pub const MAX_BLOBS: usize = 10_000;
/// Limit on the decompressed bytes of a blob or a file. A tree has about 300 for each name and 67 for each chunk.
pub const MAX_BLOB: usize = 1 << 30;
/// Of zstd; its default.
pub const LEVEL: i32 = 3;

#[derive(Default)]
pub struct PackBuilder {
    content: Vec<u8>,
    blobs: Vec<IndexedBlob>,
}

/// Decrypts, decompresses and checks blobs.
pub struct Unpacker<'a> {
    session: &'a Session<'a>,
    decompressor: Decompressor<'static>,
}

impl PackBuilder {
    /// `stored` is compressed if `uncompressed_length` is present.
    pub fn add(&mut self, cipher: &Cipher, kind: BlobKind, id: Id, stored: &[u8], uncompressed_length: Option<u32>) {
        if self.content.is_empty() {
            // With room for the last blob and the header. Pages that are not used take no memory.
            self.content.reserve(PACK_SIZE + (1 << 20));
        }
        let offset = self.content.len();
        cipher.seal(stored, &mut self.content);
        let length = (self.content.len() - offset) as u32;
        self.blobs.push(IndexedBlob { id, kind, offset: offset as u32, length, uncompressed_length });
    }

    /// Adds a blob of another pack as it is.
    pub fn add_sealed(&mut self, kind: BlobKind, blob: &Location, sealed: &[u8]) {
        let offset = self.content.len() as u32;
        let uncompressed_length = Some(blob.uncompressed).filter(|size| *size > 0);
        self.content.extend_from_slice(sealed);
        self.blobs.push(IndexedBlob { id: blob.id, kind, offset, length: blob.length, uncompressed_length });
    }

    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub fn is_full(&self, size: usize) -> bool {
        self.content.len() >= size || self.blobs.len() >= MAX_BLOBS
    }

    pub fn finish(mut self, cipher: &Cipher) -> (Vec<u8>, Vec<IndexedBlob>) {
        let mut header = Vec::new();
        for blob in &self.blobs {
            header.push(u8::from(blob.kind == BlobKind::Tree) | u8::from(blob.uncompressed_length.is_some()) << 1);
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.uncompressed_length.into_iter().flat_map(u32::to_le_bytes));
            header.extend(blob.id.0);
        }
        let start = self.content.len();
        cipher.seal(&header, &mut self.content);
        self.content.extend(((self.content.len() - start) as u32).to_le_bytes());
        (self.content, self.blobs)
    }
}

impl<'a> Unpacker<'a> {
    pub fn new(session: &'a Session<'a>) -> Self {
        Self { session, decompressor: Decompressor::default() }
    }

    /// `bytes` are those of `pack` from the offset `start`.
    pub fn unpack(&mut self, pack: Id, start: u64, bytes: &[u8], blob: &Location) -> Result<Vec<u8>, Error> {
        let sealed = bytes.get((u64::from(blob.offset) - start) as usize..(blob.end() - start) as usize);
        let content = sealed.and_then(|sealed| self.session.cipher.open(sealed)).and_then(|stored| {
            match blob.uncompressed as usize {
                0 => Some(stored),
                size if size > MAX_BLOB => None,
                size => {
                    let mut content = Vec::with_capacity(size);
                    self.decompressor.decompress_to_buffer(&stored, &mut content).ok().map(|_| content)
                }
            }
        });
        content
            .filter(|content| content.len() as u64 == blob.size() && Id::of(content) == blob.id)
            .ok_or_else(|| self.mismatch(pack))
    }

    /// Remembers that the pack is damaged.
    pub fn mismatch(&self, pack: Id) -> Error {
        self.session.seen().damaged.insert(pack);
        self.session.damaged(format!("pack {} does not match its checksums", Name { kind: Kind::Pack, id: pack }))
    }
}

/// For content whose size is not known.
pub fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    zstd::Decoder::with_buffer(compressed).ok()?.take(MAX_BLOB as u64).read_to_end(&mut content).ok()?;
    Some(content)
}
