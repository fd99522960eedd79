//! Copies a file or folder of the node into a volume, once (`skep apply --import`). The original stays.

use std::io::{self, BufReader, BufWriter};
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{self, Mode, OFlags};
use skep_archive::{Extract, Limits, Node, extract, pack_tree};
use skep_proto::model::sent_files::CONTENT;

use super::disk::{Disk, is_empty};
use super::record::{Import, Record, State};

/// The name of the copy in the stage.
const COPY: &[u8] = b"import";

pub fn is_imported(volume: &Path) -> io::Result<bool> {
    Ok(State::read(&Disk::open(volume)?)?.import == Some(Import::Complete))
}

/// Nothing may write to `source` during the import.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if the volume has other content: two versions of data are never merged.
pub fn import(volume: &Path, source: &Path) -> io::Result<()> {
    let disk = Disk::open(volume)?;
    let mut record = Record::lock(&disk)?;
    let has_content = match disk.node(CONTENT.as_bytes())? {
        Some(content) => !content.is_dir() || !is_empty(&content)?,
        None => false,
    };
    match record.state.import {
        Some(Import::Complete) => return Ok(()),
        Some(Import::Copied) if has_content => {}
        None if has_content => return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the volume is not empty")),
        Some(Import::Copied) | None => {
            let stage = record.new_stage()?;
            copy_tree(source, &stage, COPY)?;
            record.flush()?;
            record.state.import = Some(Import::Copied);
            record.save_state()?;
            disk.remove(CONTENT.as_bytes())?;
            fs::renameat(&stage, COPY, &disk.root, CONTENT)?;
            record.flush()?;
        }
    }
    record.state.import = Some(Import::Complete);
    record.save_state()
}

/// Through an archive, which keeps owners, modes, times, attributes and both kinds of links.
pub(crate) fn copy_tree(source: &Path, stage: &Node, name: &[u8]) -> io::Result<()> {
    let top = Node::new(fs::open(source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)?;
    let root = stage.as_fd().try_clone_to_owned()?;
    let (reader, writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let packing = scope.spawn(move || pack_tree(&top, Some(name), BufWriter::new(writer), &|| Ok(())));
        let limits = Limits { bytes: u64::MAX, entries: u64::MAX };
        let unpacked = extract(BufReader::new(reader), root, &Extract::default(), &limits, &|| Ok(()));
        match (packing.join().expect("packing does not panic"), unpacked) {
            (Ok(()), Ok(())) => Ok(()),
            (Err(packing), Err(unpacking)) => Err(io::Error::other(format!("{unpacking} (reading: {packing})"))),
            (Err(error), _) | (_, Err(error)) => Err(io::Error::other(error)),
        }
    })
}
