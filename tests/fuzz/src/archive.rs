//! Archives, as layers and `docker cp` bring them.

use skep_archive::unpack::exercise_tar;
use tar::{Builder, EntryType, Header};

const BLOCK: usize = 512;
const CHECKSUM: std::ops::Range<usize> = 148..156;

pub fn check(input: &[u8]) {
    let scratch = tempfile::tempdir().expect("there is a temporary directory");
    exercise_tar(&with_checksums(input), Some(scratch.path()));
    assert_eq!(std::fs::read_dir(&scratch).map(Iterator::count).ok(), Some(2), "an entry is outside its root");
}

/// Otherwise almost every change of a header would be refused at once.
fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    for header in archive.as_chunks_mut::<BLOCK>().0.iter_mut().filter(|block| block[257..262] == *b"ustar") {
        header[CHECKSUM].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[CHECKSUM].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    }
    archive
}

pub fn seeds() -> Vec<Vec<u8>> {
    let header = |kind: EntryType, size: u64| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header
    };
    let build = || {
        let mut archive = Builder::new(Vec::new());
        archive.append_data(&mut header(EntryType::Directory, 0), "dir", &[][..])?;
        archive.append_pax_extensions([("mtime", &b"1.5"[..]), ("SCHILY.xattr.user.a", b"b")])?;
        archive.append_data(&mut header(EntryType::Regular, 4), "dir/file", &b"data"[..])?;
        archive.append_link(&mut header(EntryType::Link, 0), "dir/same", "dir/file")?;
        archive.append_link(&mut header(EntryType::Symlink, 0), "up", "..")?;
        archive.append_data(&mut header(EntryType::Regular, 0), format!("up/{}", "long".repeat(30)), &[][..])?;
        archive.into_inner()
    };
    vec![build().expect("the archive is written to memory")]
}
