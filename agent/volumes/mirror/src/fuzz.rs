//! The entry point for fuzzing the parsers.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use crate::attributes::Attributes;
use crate::hash::{Algorithm, Key};
use crate::local::state;
use crate::standby::journal;
use crate::standby::stage::Stage;
use crate::table::{Block, Shape, Table};
use crate::wire::{FrameWriter, Record, inventory};
use crate::{Error, Generation, Pass, Progress, Replica, Source};

/// Uses `input` as the content of a frame, both of an inventory and of a pass, and as the body of a kept state and of
/// a generation. `scratch` is an empty folder.
///
/// # Panics
/// If anything outside the root has changed, or a standby accepts a pass that it cannot apply.
pub fn check(input: &[u8], scratch: &Path) {
    _ = (state::decode(input), Generation::decode(input));
    check_stream(&[&(input.len() as u32).to_le_bytes(), input].concat(), scratch);
}

pub(crate) fn check_stream(stream: &[u8], scratch: &Path) {
    let root = scratch.join("root");
    let outside = scratch.join("outside");
    let copy = scratch.join("copy");
    let standby = scratch.join("standby");
    let victim = outside.join("file");
    let prepare = || {
        fs::create_dir(&standby)?;
        fs::create_dir(&outside)?;
        fs::write(&victim, "outside")?;
        [&root, &copy].into_iter().try_for_each(|root| {
            fs::create_dir(root)?;
            fs::write(root.join("file"), "inside")?;
            symlink("../outside", root.join("out"))
        })
    };
    prepare().expect("the scratch folder can be written");
    let state = || {
        let state = |m: fs::Metadata| (m.mode(), m.uid(), m.nlink(), m.len(), m.mtime_nsec(), m.ctime_nsec());
        let names = [scratch, &outside].map(|folder| fs::read_dir(folder).map(Iterator::count).ok());
        (
            names,
            [scratch, &outside, &victim].map(|path| path.symlink_metadata().map(state).ok()),
            fs::read(&victim).ok(),
        )
    };
    let before = state();
    let progress = Progress::default();
    if let Ok(mut source) = Source::open(&root, &mut &*stream) {
        _ = source.pass(Pass::Last, &mut std::io::sink(), &progress);
    }
    _ = Replica::open(&root, &progress).expect("the root can be read").apply(&mut &*stream, &progress);
    check_standby(stream, &copy, &standby);
    assert_eq!(state(), before, "something outside the root has changed");
}

fn check_standby(mut stream: &[u8], copy: &Path, folder: &Path) {
    let progress = Progress::default();
    let mut replica = Replica::open(copy, &progress).expect("the root can be read");
    let mut stage = Stage::create(folder).expect("the scratch folder can be written");
    if stage.receive(&mut replica, &mut stream, &progress).and_then(|_| stage.seal(&progress)).is_ok() {
        match journal::replay(folder, copy, &mut || Ok(())) {
            // Only root can open an inode of any mode.
            Err(Error::Disk { cause, .. }) if cause.kind() == std::io::ErrorKind::PermissionDenied => {}
            result => result.expect("a journal that was accepted can be applied"),
        }
    }
}

/// An inventory and a pass with every kind of record.
pub fn seeds() -> Vec<Vec<u8>> {
    let without_length =
        |stream: Result<Vec<u8>, Error>| stream.expect("the seed is valid").split_off(size_of::<u32>());
    vec![without_length(inventory_seed()), without_length(pass_seed())]
}

fn inventory_seed() -> Result<Vec<u8>, Error> {
    let mut table = Table::default();
    table.create(b"".as_slice().into(), Shape::Folder)?;
    table.create(b"out".as_slice().into(), Shape::Symlink(b"../outside".as_slice().into()))?;
    table.create(b"null".as_slice().into(), Shape::CharacterDevice(1, 3))?;
    let file = table.create(b"file".as_slice().into(), Shape::File)?;
    table[file].size = 1 << 20;
    table[file].blocks = [0, 1, 9].map(|number| Block { number, hash: [7; 16] }).into();
    table.link(b"file", b"same".as_slice().into())?;
    let mut stream = Vec::new();
    inventory::write(&Key { algorithm: Algorithm::Poly1305, secret: [1; 32] }, &table, &mut stream)?;
    Ok(stream)
}

fn pass_seed() -> Result<Vec<u8>, Error> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let close = |mode| Record::Close { attributes: Attributes { uid, gid, mode, ..Attributes::default() } };
    let records = [
        Record::Begin { kind: Pass::Last, files: 4, size: 0 },
        Record::MakeFolder { path: b"our" },
        Record::Create { path: b"up", shape: Shape::Symlink(b"..".as_slice().into()), size: 0 },
        close(0o777),
        Record::Create { path: b"our/pipe", shape: Shape::Pipe, size: 0 },
        close(0o600),
        Record::Rename { from: b"file", to: b"our/file" },
        Record::Change { path: b"our/file", size: 8196 },
        Record::Punch { block: 0, count: 1 },
        Record::Write { block: 1, content: b"data" },
        close(0o644),
        Record::Link { from: b"our/file", to: b"same" },
        Record::Remove { path: b"our/file" },
        // The digest is wrong, which spares each run the sync.
        Record::End { read: 4, digest: Some([0; 32]) },
    ];
    let mut stream = Vec::new();
    let mut out = FrameWriter::new(&mut stream);
    records.iter().try_for_each(|record| out.push(record))?;
    out.flush()?;
    Ok(stream)
}
