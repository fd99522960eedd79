//! A copy that meets a write error of its source must leave that error for the program that has written the data.

use std::os::fd::AsFd;
use std::slice;

use super::disk::Disk;
use super::primary::Link;
use super::*;
use crate::disk::sys::Fiemap;

/// A thinly provisioned disk: its image is in a small tmpfs.
#[test]
#[ignore = "needs root"]
fn a_round_reports_a_write_error_and_the_next_fsync_of_the_program_fails_too() {
    let opens: [fn(&[PathBuf]) -> Link; _] = [Link::traced, Link::open];
    for (kind, open) in [("ext4", opens[0]), ("ext4", opens[1]), ("xfs", opens[0])] {
        let scratch = memory_folder();
        let thin = Mounted::new(&scratch.path().join("thin"), c"size=520m");
        let disk = Disk::within(kind, tempfile::tempdir_in(&thin.0).unwrap());
        let folders = Folders::on(&disk);
        let file = folders.write("file", content(0, 256 * BLOCK));
        let mut link = open(slice::from_ref(&folders.from));
        link.round();

        // Every block of the image but one has memory, and the tmpfs is full.
        let image = edit(&disk.image);
        rustix::fs::fallocate(&image, FallocateFlags::empty(), 0, image.metadata().unwrap().len()).unwrap();
        let first_extent = Fiemap::new().read(edit(&file).as_fd(), &(0..BLOCK)).unwrap()[0];
        punch(&image, first_extent.physical + 5 * BLOCK, BLOCK).unwrap();
        let rest = thin.0.join("rest");
        std::io::copy(&mut std::io::repeat(0), &mut File::create(&rest).unwrap()).unwrap_err();
        write_at(&file, 5 * BLOCK, b"new");
        link.prepare().unwrap();
        fs::remove_file(rest).unwrap();

        assert!(matches!(link.primary.take_write_error(), Some(Error::SourceDisk { .. })), "{kind}");
        link.finish(|| ());
        assert!(edit(&file).sync_all().is_err(), "{kind}");
    }
}
