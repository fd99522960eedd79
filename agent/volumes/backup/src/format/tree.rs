//! The blob of a folder: `{"nodes":[...]}`, ascending by name.
//!
//! Nodes are written and parsed one at a time, because a folder can have millions.

use std::collections::VecDeque;

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::{BlobKind, Id, Index, LEVEL, Location, Node, StoredPack, Unpacker};
use crate::Error;
use crate::session::Session;

pub const TREE_START: &[u8] = br#"{"nodes":["#;
/// Bytes of a tree that are compressed at once, as one frame of zstd.
const FRAME: usize = 1 << 20;
/// Bytes of a pack that are read at once. The trees of neighbouring folders lie together.
const WINDOW: u64 = 512 << 10;
const WINDOWS: usize = 24;

pub struct TreeBuilder {
    digest: Context,
    blob: TreeBlob,
    is_empty: bool,
}

#[derive(Default)]
pub struct TreeBlob {
    /// The beginning of a large tree.
    pub compressed: Vec<u8>,
    pub rest: Vec<u8>,
    /// Bytes of the whole tree, not compressed.
    pub size: usize,
}

/// Yields nodes with names that are valid and ascend.
pub struct TreeCursor {
    id: Id,
    json: Vec<u8>,
    position: usize,
    previous: Vec<u8>,
}

/// Reads trees, and single other blobs, with few requests.
pub struct TreeReader<'a> {
    session: &'a Session<'a>,
    index: &'a Index,
    unpacker: Unpacker<'a>,
    /// The one used last is in front.
    windows: VecDeque<Window>,
}

/// A part of a pack that was read.
struct Window {
    pack: Id,
    start: u64,
    bytes: Bytes,
}

impl TreeBuilder {
    pub fn new() -> Self {
        let blob = TreeBlob { rest: TREE_START.to_vec(), ..TreeBlob::default() };
        Self { digest: Context::new(&SHA256), blob, is_empty: true }
    }

    pub fn add(&mut self, node: &Node) -> Result<(), Error> {
        let TreeBlob { compressed, rest, size } = &mut self.blob;
        if !std::mem::take(&mut self.is_empty) {
            rest.push(b',');
        }
        serde_json::to_writer(&mut *rest, node).map_err(Error::worker)?;
        if rest.len() >= FRAME {
            self.digest.update(rest);
            *size += rest.len();
            compressed.extend(zstd::bulk::compress(rest, LEVEL).map_err(Error::worker)?);
            rest.clear();
        }
        Ok(())
    }

    pub fn finish(mut self) -> (Id, TreeBlob) {
        self.blob.rest.extend(b"]}\n");
        self.blob.size += self.blob.rest.len();
        self.digest.update(&self.blob.rest);
        (self.digest.finish().into(), self.blob)
    }
}

impl TreeCursor {
    /// Bytes that it holds.
    pub fn size(&self) -> usize {
        self.json.len()
    }

    /// The next node and its name.
    pub fn next(&mut self, session: &Session) -> Result<Option<(Vec<u8>, Node)>, Error> {
        let damaged = |reason| session.damaged(format!("tree {} {reason}", self.id));
        let is_first = self.position == 0;
        let rest = self.json[self.position..].strip_prefix(if is_first { TREE_START } else { b"" });
        let rest = match rest {
            Some(b"]}" | b"]}\n") => return Ok(None),
            Some(rest) if is_first => rest,
            Some([b',', rest @ ..]) => rest,
            _ => return Err(damaged("cannot be decoded")),
        };
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<Node>();
        let node = values.next().and_then(Result::ok).ok_or_else(|| damaged("cannot be decoded"))?;
        let name = node.name();
        if matches!(&name[..], b"" | b"." | b"..") || name.contains(&b'/') || name.contains(&0) {
            return Err(damaged("has an invalid name"));
        }
        if name <= self.previous {
            return Err(damaged("has a name twice, or out of order"));
        }
        self.position = self.json.len() - rest.len() + values.byte_offset();
        self.previous.clone_from(&name);
        Ok(Some((name, node)))
    }

    /// Skips the nodes before `name`, and that one.
    pub fn find(mut self, session: &Session, name: &[u8]) -> Result<Option<Node>, Error> {
        while let Some((found, node)) = self.next(session)? {
            if found == name {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }
}

impl<'a> TreeReader<'a> {
    pub fn new(session: &'a Session<'a>, index: &'a Index) -> Self {
        Self { session, index, unpacker: Unpacker::new(session), windows: VecDeque::new() }
    }

    pub fn open(&mut self, id: Id) -> Result<TreeCursor, Error> {
        Ok(TreeCursor { id, json: self.blob(BlobKind::Tree, id)?, position: 0, previous: Vec::new() })
    }

    /// The content of the first copy that is intact.
    pub fn blob(&mut self, kind: BlobKind, id: Id) -> Result<Vec<u8>, Error> {
        let index = self.index;
        let mut damage = None;
        for blob in index.copies(kind, id) {
            match self
                .read(blob)
                .and_then(|(start, bytes)| self.unpacker.unpack(index.pack(blob).id, start, &bytes, blob))
            {
                Err(error) if error.is_damaged() => damage = damage.or(Some(error)),
                result => return result,
            }
        }
        Err(damage.unwrap_or_else(|| self.session.damaged(format!("the pack with blob {id} is missing"))))
    }

    /// Returns an offset in the blob's pack, and bytes from there that include the blob.
    fn read(&mut self, blob: &Location) -> Result<(u64, Bytes), Error> {
        let StoredPack { id: pack, size, .. } = self.index.pack(blob);
        let start = u64::from(blob.offset) / WINDOW * WINDOW;
        if blob.end() > start + WINDOW {
            return Ok((blob.offset.into(), self.session.read_pack(pack, blob.offset.into(), blob.length.into())?));
        }
        let cached = self.windows.iter().position(|window| window.pack == pack && window.start == start);
        let bytes = match cached.and_then(|at| self.windows.remove(at)) {
            Some(window) => window.bytes,
            None => self.session.read_pack(pack, start, WINDOW.min(size - start))?,
        };
        self.windows.push_front(Window { pack, start, bytes: bytes.clone() });
        self.windows.truncate(WINDOWS);
        Ok((start, bytes))
    }
}
