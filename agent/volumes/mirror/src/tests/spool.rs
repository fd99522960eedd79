//! The spool of a last pass.

use std::io::Write;

use super::*;
use crate::Spool;

#[test]
fn a_spool_returns_what_it_was_given_and_leaves_no_file() {
    for length in [0, 100, 33 << 20] {
        let dir = memory_folder();
        let given = content(0, length);
        let mut spool = Spool::new(dir.path());
        let mut sent = Vec::new();
        given.chunks(300_001).for_each(|chunk| spool.write_all(chunk).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        spool.send(&mut sent).unwrap();
        assert!(sent == given);
    }
}

#[test]
fn a_failure_of_the_spool_is_not_one_of_the_connection() {
    let folders = Folders::copy_in_memory();
    let mut spool = Spool::new(&folders.at("missing"));
    spool.write_all(&vec![0; 32 << 20]).unwrap();
    let error = folders.open().source.pass(Pass::Last, &mut spool, &Progress::default()).unwrap_err();
    assert!(matches!(error, Error::Disk { .. }), "{error}");
    assert!(matches!(spool.send(&mut Vec::new()), Err(Error::Interrupted)));

    let mut spool = Spool::new(&folders.from);
    spool.write_all(b"data").unwrap();
    assert!(spool.send(&mut &mut [0; 1][..]).unwrap_err().is_connection());
}

#[test]
fn every_side_can_pass_between_threads() {
    fn is_send<T: Send>() {}
    is_send::<(Spool, crate::LocalCopy, crate::Standby, crate::Generation)>();
}
