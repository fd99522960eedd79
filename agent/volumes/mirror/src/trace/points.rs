//! The tracepoints that together report every change of a file, and how to read their records. Pure.

use std::ffi::CStr;
use std::ops::Range;

/// Every offset of a file.
pub const WHOLE: Range<u64> = 0..u64::MAX;
/// The most pages in a folio (`MAX_XAS_ORDER`).
const MAX_FOLIO_ORDER: u32 = 11;
/// `PERF_RECORD_SAMPLE`.
const SAMPLE: u32 = 9;

pub struct Point {
    /// Its folder below `events` of tracefs.
    pub path: &'static str,
    pub filter: Option<&'static CStr>,
    /// A kernel without it lacks the operation too.
    pub is_optional: bool,
    inode: &'static str,
    meaning: Meaning,
}

#[derive(Clone, Copy)]
enum Meaning {
    Metadata,
    /// A clean folio of the page cache has become dirty, by a write or by a store into a mapping.
    Dirtied,
    /// A direct write has ended.
    Completed,
    Truncated,
    /// An operation on these bytes begins.
    BeginsAt(&'static str, &'static str),
    /// The same in blocks of the file system.
    BeginsAtBlock(&'static str, &'static str),
    BeginsAnywhere,
}

/// What a record says about an inode.
#[derive(Debug, Clone, PartialEq)]
pub enum InodeChange {
    Metadata,
    /// These bytes have changed. Further writes to their pages are reported only after a write-back.
    Written(Range<u64>),
    /// They are about to change, and nothing will report the end of that.
    Begun(Range<u64>),
}

/// Where a kernel has the fields of a point.
pub struct Layout {
    pub id: u16,
    meaning: Meaning,
    device: Option<Field>,
    /// A folio names only its whole disk, so it counts for the inode of that number on each partition.
    disk: Option<Field>,
    inode: Field,
    values: Vec<Field>,
}

pub struct Record<'a> {
    /// In the kernel's encoding.
    pub device: Option<u64>,
    /// The name of its backing device, such as `254:0`.
    pub disk: Option<&'a [u8]>,
    pub inode: u64,
    meaning: Meaning,
    values: [u64; 2],
}

type Field = Range<usize>;

const fn point(path: &'static str, meaning: Meaning) -> Point {
    Point { path, filter: None, is_optional: false, inode: "ino", meaning }
}

const DIRTIED: Point = point("writeback/writeback_dirty_folio", Meaning::Dirtied);
/// `IOMAP_WRITE` and `IOMAP_DIRECT`. The first record of a write has its whole length, except at offset 0.
const DIRECT: Point =
    Point { filter: Some(c"flags & 1 && flags & 16"), ..point("iomap/iomap_iter", Meaning::BeginsAt("pos", "length")) };
/// This point always has the length, but does not distinguish writes from reads. So it is used only for offset 0.
const DIRECT_AT_START: Point =
    Point { filter: Some(c"pos == 0"), ..point("iomap/iomap_dio_rw_begin", Meaning::BeginsAt("pos", "count")) };
/// `IOCB_WRITE`, which only asynchronous writes have. They may complete while their program is frozen.
const COMPLETED: Point =
    Point { filter: Some(c"ki_flags & 262144"), ..point("iomap/iomap_dio_complete", Meaning::Completed) };

pub const EXT4: &[Point] = &[
    DIRTIED,
    DIRECT,
    DIRECT_AT_START,
    COMPLETED,
    point("ext4/ext4_mark_inode_dirty", Meaning::Metadata),
    // `EXT4_HT_XATTR`: extended attributes do not pass the point above.
    Point { filter: Some(c"type == 10"), ..point("ext4/ext4_journal_start_inode", Meaning::Metadata) },
    // The size is set and the cache is cut by then.
    point("ext4/ext4_truncate_enter", Meaning::Truncated),
    point("ext4/ext4_punch_hole", Meaning::BeginsAt("offset", "len")),
    point("ext4/ext4_zero_range", Meaning::BeginsAt("offset", "len")),
    point("ext4/ext4_collapse_range", Meaning::BeginsAnywhere),
    point("ext4/ext4_insert_range", Meaning::BeginsAnywhere),
];

pub const XFS: &[Point] = &[
    DIRTIED,
    DIRECT,
    DIRECT_AT_START,
    COMPLETED,
    // `XFS_ILOCK_EXCL`, without which no inode changes.
    Point { filter: Some(c"lock_flags & 4"), ..point("xfs/xfs_ilock", Meaning::Metadata) },
    Point { filter: Some(c"lock_flags & 4"), ..point("xfs/xfs_ilock_nowait", Meaning::Metadata) },
    point("xfs/xfs_bunmap", Meaning::BeginsAtBlock("fileoff", "len")),
    point("xfs/xfs_collapse_file_space", Meaning::BeginsAnywhere),
    point("xfs/xfs_insert_file_space", Meaning::BeginsAnywhere),
    Point { inode: "dest_ino", ..point("xfs/xfs_reflink_remap_range", Meaning::BeginsAt("dest_offset", "len")) },
    point("xfs/xfs_swap_extent_before", Meaning::BeginsAnywhere),
    Point { inode: "ip1_ino", is_optional: true, ..point("xfs/xfs_exchrange_prep", Meaning::BeginsAnywhere) },
    Point { inode: "ip2_ino", is_optional: true, ..point("xfs/xfs_exchrange_prep", Meaning::BeginsAnywhere) },
];

impl Point {
    /// Reads its file `format`. `None` if a field is missing.
    pub fn layout(&self, format: &str) -> Option<Layout> {
        let names = match self.meaning {
            Meaning::Dirtied => vec!["index"],
            Meaning::Completed => vec!["pos", "ret"],
            Meaning::BeginsAt(start, length) | Meaning::BeginsAtBlock(start, length) => vec![start, length],
            Meaning::Metadata | Meaning::Truncated | Meaning::BeginsAnywhere => Vec::new(),
        };
        Some(Layout {
            id: format.lines().find_map(|line| line.strip_prefix("ID: "))?.parse().ok()?,
            meaning: self.meaning,
            device: field(format, "dev"),
            disk: field(format, "name[32]"),
            inode: field(format, self.inode)?,
            values: names.into_iter().map(|name| field(format, name)).collect::<Option<_>>()?,
        })
    }
}

/// From a line such as `field:u64 ino; offset:40; size:8; signed:0;`.
fn field(format: &str, name: &str) -> Option<Field> {
    format.lines().find_map(|line| {
        let mut parts = line.split(';').map(str::trim);
        if parts.next()?.strip_prefix("field:")?.rsplit(' ').next()? != name {
            return None;
        }
        let mut number = |key| parts.next()?.strip_prefix(key)?.parse::<u16>().ok().map(usize::from);
        let offset = number("offset:")?;
        let size = number("size:")?;
        Some(offset..offset + size)
    })
}

/// Reads the content of a ring. `None` if a sample is not understood, which counts as a lost one.
pub fn read(mut bytes: &[u8], layouts: &[Layout], mut each: impl FnMut(Record<'_>)) -> Option<()> {
    // `struct perf_event_header`; a sample continues with the length of its fields.
    while let Some([k0, k1, k2, k3, _, _, s0, s1]) = bytes.first_chunk().copied() {
        let (record, rest) = bytes.split_at_checked(usize::from(u16::from_ne_bytes([s0, s1])).max(8))?;
        bytes = rest;
        if u32::from_ne_bytes([k0, k1, k2, k3]) != SAMPLE {
            continue;
        }
        let fields = record.get(12..)?;
        let id = u16::from_ne_bytes(*fields.first_chunk()?);
        let value = |field: &Field| {
            let bytes = fields.get(field.clone())?;
            bytes
                .try_into()
                .map(u64::from_ne_bytes)
                .or_else(|_| bytes.try_into().map(u32::from_ne_bytes).map(u64::from))
                .ok()
        };
        for layout in layouts.iter().filter(|layout| layout.id == id) {
            let mut values = [0; 2];
            for (slot, field) in values.iter_mut().zip(&layout.values) {
                *slot = value(field)?;
            }
            let device = layout.device.as_ref().and_then(value);
            let disk = layout.disk.clone().and_then(|field| fields.get(field)?.split(|byte| *byte == 0).next());
            each(Record { device, disk, inode: value(&layout.inode)?, meaning: layout.meaning, values });
        }
    }
    Some(())
}

impl InodeChange {
    pub fn bytes(&self) -> Option<&Range<u64>> {
        match self {
            Self::Metadata => None,
            Self::Written(bytes) | Self::Begun(bytes) => Some(bytes),
        }
    }

    /// Returns whether it now includes `next`. Sequential writes extend their range.
    pub fn absorb(&mut self, next: &Self) -> bool {
        match (self, next) {
            (Self::Metadata, Self::Metadata) => true,
            (Self::Written(own), Self::Written(next)) | (Self::Begun(own), Self::Begun(next))
                if (own.start..=own.end).contains(&next.start) =>
            {
                own.end = own.end.max(next.end);
                true
            }
            (Self::Metadata | Self::Written(_) | Self::Begun(_), _) => false,
        }
    }
}

impl Record<'_> {
    /// `page` and `block` are the sizes of those in bytes.
    pub fn change(&self, page: u64, block: u64) -> InodeChange {
        let [start, length] = self.values;
        let bytes =
            |length: u64, unit: u64| start.saturating_mul(unit)..start.saturating_add(length).saturating_mul(unit);
        match self.meaning {
            Meaning::Metadata => InodeChange::Metadata,
            // The record lacks the folio's size, but a folio is aligned to it.
            Meaning::Dirtied => InodeChange::Written(bytes(1 << start.trailing_zeros().min(MAX_FOLIO_ORDER), page)),
            // The position is that after the write. One that has failed may have written anything.
            Meaning::Completed if length.cast_signed() >= 0 => {
                InodeChange::Written(start.saturating_sub(length)..start)
            }
            Meaning::Completed | Meaning::Truncated => InodeChange::Written(WHOLE),
            Meaning::BeginsAt(..) => InodeChange::Begun(bytes(length, 1)),
            Meaning::BeginsAtBlock(..) => InodeChange::Begun(bytes(length, block)),
            Meaning::BeginsAnywhere => InodeChange::Begun(WHOLE),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// As Linux 7.3 has it.
    const FORMAT: &str = "name: writeback_dirty_folio\nID: 988\nformat:\n\
        \tfield:char name[32];\toffset:8;\tsize:32;\tsigned:0;\n\
        \tfield:u64 ino;\toffset:40;\tsize:8;\tsigned:0;\n\
        \tfield:unsigned long index;\toffset:48;\tsize:8;\tsigned:0;\n";

    fn sample(index: u64) -> Vec<u8> {
        let head = [&SAMPLE.to_ne_bytes()[..], &[0; 2], &72u16.to_ne_bytes(), &60u32.to_ne_bytes()].concat();
        [&head[..], &988u16.to_ne_bytes(), &[0; 38], &7u64.to_ne_bytes(), &index.to_ne_bytes(), &[0; 4]].concat()
    }

    #[test]
    fn a_dirty_folio_may_be_as_large_as_its_alignment_allows() {
        let mut found = Vec::new();
        let each = |record: Record<'_>| found.push((record.inode, record.change(1, 1)));
        read(&[5, 12, 0].map(sample).concat(), &[DIRTIED.layout(FORMAT).unwrap()], each).unwrap();
        assert_eq!(found, [5..6, 12..16, 0..2048].map(|pages| (7, InodeChange::Written(pages))));
        assert!(DIRECT.layout(FORMAT).is_none());
    }

    proptest! {
        #[test]
        fn damaged_records_and_formats_never_panic(at in 0..72usize, byte: u8, length in 0..=72usize, text in ".*") {
            let mut bytes = sample(1);
            bytes[at] = byte;
            _ = read(&bytes[..length], &[DIRTIED.layout(FORMAT).unwrap()], |record| _ = record.change(4096, 4096));
            _ = DIRTIED.layout(&format!("ID: 1\nfield:u64 ino;{text}"));
        }
    }
}
