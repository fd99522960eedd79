//! Invalid inventories and passes.

use std::os::unix::fs::symlink;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::attributes::Attributes;
use crate::fuzz;
use crate::table::Shape;
use crate::wire::{FrameWriter, Record};

/// A live pass of `records`.
pub fn stream(records: &[Record<'_>]) -> Vec<u8> {
    let begin = Record::Begin { kind: Pass::Live, files: 0, size: 0 };
    let end = Record::End { read: 0, digest: None };
    let mut stream = Vec::new();
    let mut out = FrameWriter::new(&mut stream);
    [&begin].into_iter().chain(records).chain([&end]).for_each(|record| out.push(record).unwrap());
    out.flush().unwrap();
    stream
}

pub fn close(mode: u32) -> Record<'static> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    Record::Close { attributes: Attributes { uid, gid, mode, ..Attributes::default() } }
}

/// A few records that are well-formed, with paths that lead to the folder beside the root of [`fuzz::check`].
fn step() -> impl Strategy<Value = Vec<Record<'static>>> {
    let paths = ["", "file", "new", "new/file", "out", "out/file", "out/new", "../outside/file"];
    let path = || select(paths.map(str::as_bytes).to_vec());
    let number = || select(vec![0, 0, 1, 4, BLOCK, 1 << 50, i64::MAX as u64, u64::MAX]);
    let link = |target: &str| Shape::Symlink(target.as_bytes().into());
    let shapes =
        vec![Shape::File, Shape::Folder, Shape::Pipe, Shape::Foreign, link("../outside/file"), link("../outside")];
    let open = prop_oneof![
        (path(), select(shapes), number()).prop_map(|(path, shape, size)| Record::Create { path, shape, size }),
        (path(), number()).prop_map(|(path, size)| Record::Change { path, size }),
    ];
    let content = prop_oneof![
        number().prop_map(|block| Record::Write { block, content: b"data" }),
        (number(), number()).prop_map(|(block, count)| Record::Punch { block, count }),
    ];
    prop_oneof![
        path().prop_map(|path| vec![Record::MakeFolder { path }]),
        path().prop_map(|path| vec![Record::Remove { path }]),
        (path(), path()).prop_map(|(from, to)| vec![Record::Rename { from, to }]),
        (path(), path()).prop_map(|(from, to)| vec![Record::Link { from, to }]),
        (open, prop::option::of(content))
            .prop_map(|(open, content)| [Some(open), content, Some(close(0o777))].into_iter().flatten().collect()),
    ]
}

proptest! {
    #[test]
    fn damaged_input_changes_nothing_outside(
        mut input in select(fuzz::seeds()),
        damage in prop::collection::vec((any::<Index>(), prop_oneof![any::<u8>(), select(b"\0\x01\xff/.t".to_vec())]), 1..4),
    ) {
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut input) = *byte);
        fuzz::check(&input, memory_folder().path());
    }

    #[test]
    fn garbage_changes_nothing_outside(
        seed in select(fuzz::seeds()),
        kept in any::<Index>(),
        garbage in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        fuzz::check(&[&seed[..kept.index(seed.len())], &garbage].concat(), memory_folder().path());
        fuzz::check_stream(&garbage, memory_folder().path());
    }

    #[test]
    fn well_formed_records_change_nothing_outside(steps in prop::collection::vec(step(), 1..4)) {
        fuzz::check_stream(&stream(&steps.concat()), memory_folder().path());
    }
}

#[test]
fn the_seeds_are_read_to_their_end() {
    let folders = Folders::copy_in_memory();
    let framed = |seed: &Vec<u8>| [&(seed.len() as u32).to_le_bytes()[..], seed].concat();
    let seeds: Vec<_> = fuzz::seeds().iter().map(framed).collect();
    folders.write("file", "x");
    folders.copy();
    Source::open(&folders.from, &mut seeds[0].as_slice()).unwrap();
    let result = folders.open().replica.apply(&mut seeds[1].as_slice(), &Progress::default());
    assert!(matches!(result, Err(Error::DigestMismatch { .. })), "{result:?}");
}

#[test]
fn no_record_leads_through_a_link_of_the_copy() {
    let write = Record::Write { block: 0, content: b"data" };
    let passes = [
        vec![Record::Create { path: b"folder/new", shape: Shape::File, size: 0 }, close(0o777)],
        vec![Record::MakeFolder { path: b"folder/new" }],
        vec![Record::Rename { from: b"own", to: b"folder/new" }],
        vec![Record::Link { from: b"folder/file", to: b"new" }],
        vec![Record::Remove { path: b"folder/file" }],
        vec![Record::Change { path: b"soft", size: 4 }, write.clone(), close(0o777)],
        vec![Record::Change { path: b"soft", size: 0 }, close(0o600)],
        vec![Record::Change { path: b"hard", size: 4 }, write, close(0o777)],
    ];
    for records in passes {
        let folders = Folders::copy_in_memory();
        let outside = folders.to.with_file_name("outside");
        [&folders.to, &outside].iter().for_each(|folder| fs::create_dir(folder).unwrap());
        fs::write(outside.join("file"), "outside").unwrap();
        fs::write(folders.to.join("own"), "").unwrap();
        symlink(&outside, folders.to.join("folder")).unwrap();
        symlink(outside.join("file"), folders.to.join("soft")).unwrap();
        fs::hard_link(outside.join("file"), folders.to.join("hard")).unwrap();
        let before = walk::walk(&outside);
        let result = folders.open().replica.apply(&mut stream(&records).as_slice(), &Progress::default());
        assert!(result.is_err_and(|error| !error.is_connection()), "{records:?}");

        // A true source replaces the file that has a name outside.
        folders.write("hard", "inside");
        folders.copy();
        assert_eq!(walk::walk(&outside), before, "{records:?}");
    }
}
