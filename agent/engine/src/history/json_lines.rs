//! Files with one JSON value on each line. A line that a crash or a full disk has cut off is skipped.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the size of the file before the line.
pub fn append(path: &Path, value: &impl Serialize) -> io::Result<u64> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path)?;
    let size = file.metadata()?.len();
    let mut last = *b"\n";
    file.read_at(&mut last, size.saturating_sub(1))?;
    let mut line = if last == *b"\n" { Vec::new() } else { vec![b'\n'] };
    serde_json::to_writer(&mut line, value)?;
    line.push(b'\n');
    file.write_all(&line).map(|()| size)
}

/// A missing file is empty.
pub fn read<T: DeserializeOwned>(path: &Path, mut take: impl FnMut(T)) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    for line in BufReader::new(file).split(b'\n') {
        if let Ok(value) = serde_json::from_slice(&line?) {
            take(value);
        }
    }
    Ok(())
}

/// Removes the file if there are no values.
pub fn replace(path: &Path, values: &[impl Serialize]) -> io::Result<()> {
    if values.is_empty() {
        return fs::remove_file(path);
    }
    let mut text = Vec::new();
    for value in values {
        serde_json::to_writer(&mut text, value)?;
        text.push(b'\n');
    }
    skep_io::file::replace(path, &text, skep_io::file::Kind::Secret)
}
