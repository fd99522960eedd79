//! Writes regular files in the order in which their blobs lie in the packs, so that packs are read in large ranges.

use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;
use skep_mirror::tree::{Attributes, Handle, Root, Shape, shown};

use super::{not_set, set_attributes};
use crate::format::{BlobKind, Index, Location, Node, PACK_SIZE, TreeReader, Unpacker};
use crate::session::Session;
use crate::{Error, Progress};

/// Files that are planned at once. This bounds the memory, apart from 24 bytes for each chunk.
const BATCH: usize = 30_000;
/// Unused bytes that are read to save a request.
const MAX_GAP: u64 = 1 << 20;
/// Limit on a blob of a file in bytes: the largest chunk of the stock restic.
const MAX_DATA_BLOB: u64 = 8 << 20;

pub struct Files<'a> {
    session: &'a Session<'a>,
    index: &'a Index,
    root: &'a Root,
    progress: &'a Progress,
    files: Vec<Planned>,
    pieces: Vec<Piece<'a>>,
}

struct Planned {
    path: Vec<u8>,
    attributes: Attributes,
    /// It has one blob, so it is created, written and completed at once. Other files are created beforehand.
    is_small: bool,
}

struct Piece<'a> {
    blob: &'a Location,
    /// A position in `files`.
    file: usize,
    offset: u64,
}

impl<'a> Files<'a> {
    pub fn new(session: &'a Session<'a>, index: &'a Index, root: &'a Root, progress: &'a Progress) -> Self {
        Self { session, index, root, progress, files: Vec::new(), pieces: Vec::new() }
    }

    /// The file is complete after the next `flush`.
    pub fn add(&mut self, path: Vec<u8>, node: &Node, attributes: Attributes) -> Result<(), Error> {
        let damaged = |reason| self.session.damaged(format!("the content of {} {reason}", shown(&path)));
        let content = node.content.as_deref().unwrap_or_default();
        let mut offset = 0;
        for id in content {
            let blob = self.index.find(BlobKind::Data, id).ok_or_else(|| damaged("is in a pack that is missing"))?;
            if blob.size() > MAX_DATA_BLOB {
                return Err(damaged("has a chunk of over 8 MiB"));
            }
            self.pieces.push(Piece { blob, file: self.files.len(), offset });
            offset += blob.size();
        }
        if offset != node.size {
            return Err(damaged("does not have the size of the file"));
        }
        let is_small = content.len() == 1;
        if !is_small {
            let created = self.root.create(&path, &Shape::File).and_then(|handle| handle.file().set_len(node.size));
            created.map_err(|cause| Error::disk("create", self.root.shown(&path), cause))?;
        }
        self.files.push(Planned { path, attributes, is_small });
        if self.files.len() >= BATCH { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        self.pieces.sort_unstable_by_key(|piece| (piece.blob.pack, piece.blob.offset, piece.file, piece.offset));
        self.session.in_parallel(&ranges(&self.pieces), |pieces, unpacker| self.write(pieces, unpacker))?;
        self.pieces.clear();
        let mut large = self.files.drain(..).filter(|file| !file.is_small);
        large.try_for_each(|file| set_attributes(self.root, &file.path, &file.attributes))
    }

    fn write(&self, pieces: &[Piece<'_>], unpacker: &mut Unpacker<'_>) -> Result<(), Error> {
        let pack = self.index.pack(pieces[0].blob).id;
        let start = u64::from(pieces[0].blob.offset);
        let end = pieces.iter().map(|piece| piece.blob.end()).max().unwrap_or(start);
        let bytes = self.session.read_pack(pack, start, end - start);
        let mut open = None;
        let mut copies = None;
        for uses in pieces.chunk_by(|a, b| a.blob == b.blob) {
            let blob = uses[0].blob;
            let content = match bytes.clone().and_then(|bytes| unpacker.unpack(pack, start, &bytes, blob)) {
                Err(error) if error.is_damaged() => {
                    let copies = copies.get_or_insert_with(|| TreeReader::new(self.session, self.index));
                    Some(copies.blob(BlobKind::Data, blob.id)?)
                        .filter(|copy| copy.len() as u64 == blob.size())
                        .ok_or(error)?
                }
                content => content?,
            };
            let is_hole = content.iter().all(|&byte| byte == 0);
            for piece in uses {
                self.write_piece(piece, (!is_hole).then_some(&content[..]), &mut open)?;
                self.progress.add(content.len() as u64);
            }
        }
        Ok(())
    }

    /// `open` is the file that was written last, which mostly has the next piece too.
    fn write_piece(
        &self,
        piece: &Piece<'_>,
        data: Option<&[u8]>,
        open: &mut Option<(usize, Handle)>,
    ) -> Result<(), Error> {
        let Planned { path, attributes, is_small } = &self.files[piece.file];
        let failed = |cause| Error::disk("write", self.root.shown(path), cause);
        if data.is_some_and(|data| !skep_mirror::has_room(self.root, data.len() as u64)) {
            return Err(Error::NoRoom { path: self.root.shown(b"") });
        }
        if *is_small {
            let handle = self.root.create(path, &Shape::File).map_err(failed)?;
            let file = handle.file();
            data.map_or_else(|| file.set_len(piece.blob.size()), |data| file.write_all_at(data, 0)).map_err(failed)?;
            return handle.set_attributes(attributes, false).map_err(|errno| not_set(self.root, path, errno));
        }
        let Some(data) = data else { return Ok(()) };
        let handle = match open.take() {
            Some((file, handle)) if file == piece.file => handle,
            _ => self.root.open_inode(path, OFlags::WRONLY).map_err(failed)?.0,
        };
        open.insert((piece.file, handle)).1.file().write_all_at(data, piece.offset).map_err(failed)
    }
}

/// Groups sorted pieces into what one request reads.
fn ranges<'p, 'a>(mut pieces: &'p [Piece<'a>]) -> Vec<&'p [Piece<'a>]> {
    let mut ranges = Vec::new();
    while let Some(first) = pieces.first() {
        let joins = |pair: &&[Piece<'_>]| {
            let last = pair[0].blob;
            let next = pair[1].blob;
            next.pack == last.pack
                && u64::from(next.offset) <= last.end() + MAX_GAP
                && (next.offset - first.blob.offset) as usize <= PACK_SIZE
        };
        let range;
        (range, pieces) = pieces.split_at(1 + pieces.windows(2).take_while(joins).count());
        ranges.push(range);
    }
    ranges
}
