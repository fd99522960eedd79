//! Tracepoints are no stable interface, so each kind of change is tried before a copy relies on them.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, fsetxattr, ioctl_ficlone};

use super::{Subscription, Untraced, sys};
use crate::disk::sys::write_back;

/// A multiple of every size of pages and blocks.
const UNIT: u64 = 64 << 10;
/// The third unit of the file, which each trial changes.
const TRIED: Range<u64> = 2 * UNIT..3 * UNIT;
/// A busy host may lose the record of a trial.
const ATTEMPTS: usize = 5;

#[repr(align(65536))]
struct Aligned([u8; UNIT as usize]);

type Trial<'a> = (&'static str, Expected, &'a dyn Fn() -> io::Result<()>);

/// What a change must report.
enum Expected {
    Bytes(Range<u64>),
    File,
    Folder,
}

/// `dir` is an empty folder on the file system.
pub fn run(subscription: &mut Subscription, dir: &Path) -> Result<(), Untraced> {
    let (path, content) = (dir.join("trial"), Box::new(Aligned([7; _])));
    let create = |path: &Path| File::options().read(true).write(true).create(true).truncate(true).open(path);
    let (file, empty) = (create(&path).map_err(Untraced::Trial)?, create(&dir.join("other")).map_err(Untraced::Trial)?);
    let direct = || File::options().write(true).custom_flags(libc::O_DIRECT).open(&path);
    let allocate = |flags| Ok(fallocate(&file, flags, TRIED.start, UNIT)?);
    let (first_byte, rest) = (TRIED.start..TRIED.start + 1, TRIED.start..4 * UNIT);
    let trials: [Trial<'_>; _] = [
        ("a write", Expected::Bytes(TRIED), &|| file.write_all_at(&content.0, TRIED.start)),
        ("a store into a mapping", Expected::Bytes(first_byte.clone()), &|| sys::store(&file, TRIED.start as usize)),
        ("a direct write", Expected::Bytes(TRIED), &|| direct()?.write_all_at(&content.0, TRIED.start)),
        ("a truncation", Expected::Bytes(rest.clone()), &|| file.set_len(TRIED.start)),
        ("a new hole", Expected::Bytes(TRIED), &|| allocate(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE)),
        ("a zeroed range", Expected::Bytes(TRIED), &|| allocate(FallocateFlags::ZERO_RANGE)),
        ("a collapsed range", Expected::Bytes(rest.clone()), &|| allocate(FallocateFlags::COLLAPSE_RANGE)),
        ("an inserted range", Expected::Bytes(rest), &|| allocate(FallocateFlags::INSERT_RANGE)),
        ("a clone", Expected::Bytes(0..UNIT), &|| {
            empty.write_all_at(&content.0, 0).and_then(|()| Ok(ioctl_ficlone(&file, &empty)?))
        }),
        ("a new mode", Expected::File, &|| file.set_permissions(fs::Permissions::from_mode(0o600))),
        ("an extended attribute", Expected::File, &|| Ok(fsetxattr(&file, "user.trial", b"", XattrFlags::empty())?)),
        ("a new name", Expected::Folder, &|| {
            fs::hard_link(&path, dir.join("link")).and_then(|()| fs::remove_file(dir.join("link")))
        }),
    ];
    for (what, expected, change) in trials {
        let mut attempt = || {
            file.set_len(0)?;
            (0..4).try_for_each(|unit| file.write_all_at(&content.0, unit * UNIT))?;
            write_back(file.as_fd())?;
            subscription.take();
            match change() {
                // What the file system refuses changes nothing.
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => return Ok(Some(true)),
                result => result?,
            }
            let inode = if matches!(expected, Expected::Folder) { dir.metadata()? } else { file.metadata()? }.ino();
            Ok(subscription.take().map(|changes| {
                changes.get(&inode).is_some_and(|found| match &expected {
                    Expected::Bytes(bytes) => covers([&found.written[..], &found.begun].concat(), bytes),
                    Expected::File | Expected::Folder => true,
                })
            }))
        };
        let is_reported = (0..ATTEMPTS).find_map(|_| attempt().transpose()).transpose().map_err(Untraced::Trial)?;
        if is_reported != Some(true) {
            return Err(Untraced::Unreported(what));
        }
    }
    Ok(())
}

fn covers(mut ranges: Vec<Range<u64>>, bytes: &Range<u64>) -> bool {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.iter().fold(bytes.start, |end, range| if range.start <= end { end.max(range.end) } else { end }) >= bytes.end
}
