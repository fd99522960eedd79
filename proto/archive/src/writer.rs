//! Writes a tar stream: ustar headers, with PAX records for what these cannot hold (POSIX pax, "pax Header Block").

use std::io::{self, Write};

use tar::{EntryType, Header};

use crate::unpack::{Entry, Kind};

const BLOCK: usize = 512;
/// Longest path in a header without its prefix field.
const NAME: usize = 100;
/// Largest numbers of 7 and 11 octal digits.
const MAX_ID: u32 = 0o777_7777;
const MAX_SIZE: u64 = 0o777_7777_7777;

/// A tar stream. Between two entries, write exactly the bytes that the first one announced.
#[derive(Debug)]
pub struct TarWriter<W> {
    out: W,
    /// Bytes of the current entry's content that are still to be written.
    left: u64,
    /// Zeros after the content.
    padding: usize,
}

impl<W: Write> TarWriter<W> {
    pub fn new(out: W) -> Self {
        Self { out, left: 0, padding: 0 }
    }

    /// Writes the header of an entry. Times are written in whole seconds, as Docker does.
    ///
    /// # Errors
    /// Those of the output, and for a sparse file, whose content only a reader can expand.
    pub fn begin(&mut self, entry: &Entry) -> io::Result<()> {
        self.end_entry()?;
        let kind = match entry.kind {
            Kind::File => EntryType::Regular,
            Kind::Directory => EntryType::Directory,
            Kind::Symlink => EntryType::Symlink,
            Kind::HardLink => EntryType::Link,
            Kind::CharDevice => EntryType::Char,
            Kind::BlockDevice => EntryType::Block,
            Kind::Fifo => EntryType::Fifo,
            Kind::Sparse(_) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "a sparse file")),
        };
        let mut path = entry.path.clone();
        if kind == EntryType::Directory && !path.ends_with(b"/") {
            path.push(b'/');
        }
        let records = records(entry, &path);
        if !records.is_empty() {
            let mut header = Header::new_ustar();
            set_name(&mut header, b"PaxHeaders/entry");
            header.set_entry_type(EntryType::XHeader);
            header.set_size(records.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(0);
            self.header(&mut header, records.len() as u64)?;
            self.write_all(&records)?;
            self.end_entry()?;
        }
        let mut header = Header::new_ustar();
        set_name(&mut header, &path);
        header.set_entry_type(kind);
        let link = &entry.link[..entry.link.len().min(NAME)];
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link);
        let size = if entry.kind == Kind::File { entry.size } else { 0 };
        header.set_size(size.min(MAX_SIZE));
        header.set_mode(entry.mode);
        header.set_uid(entry.uid.min(MAX_ID).into());
        header.set_gid(entry.gid.min(MAX_ID).into());
        header.set_mtime(u64::try_from(entry.mtime.0).unwrap_or_default().min(MAX_SIZE));
        header.set_device_major(entry.device.0)?;
        header.set_device_minor(entry.device.1)?;
        self.header(&mut header, size)
    }

    /// Writes the end of the archive.
    pub fn finish(mut self) -> io::Result<W> {
        self.end_entry()?;
        self.out.write_all(&[0; 2 * BLOCK])?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn header(&mut self, header: &mut Header, size: u64) -> io::Result<()> {
        header.set_cksum();
        self.out.write_all(header.as_bytes())?;
        self.left = size;
        self.padding = usize::try_from(size.next_multiple_of(BLOCK as u64) - size).expect("less than a block");
        Ok(())
    }

    fn end_entry(&mut self) -> io::Result<()> {
        if self.left > 0 {
            return Err(io::Error::other("the content of an entry is incomplete"));
        }
        self.out.write_all(&[0; BLOCK][..self.padding])?;
        self.padding = 0;
        Ok(())
    }
}

/// Writes the content of the current entry.
impl<W: Write> Write for TarWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let fitting = usize::try_from(self.left).unwrap_or(usize::MAX).min(bytes.len());
        let written = self.out.write(&bytes[..fitting])?;
        self.left -= written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn set_name(header: &mut Header, name: &[u8]) {
    let name = &name[..name.len().min(NAME)];
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
}

/// The PAX records of an entry; empty if the header can hold everything.
fn records(entry: &Entry, path: &[u8]) -> Vec<u8> {
    let mut records = Vec::new();
    let mut add = |key: &[u8], value: &[u8]| records.extend(record(key, value));
    if path.len() > NAME {
        add(b"path", path);
    }
    if entry.link.len() > NAME {
        add(b"linkpath", &entry.link);
    }
    if entry.kind == Kind::File && entry.size > MAX_SIZE {
        add(b"size", entry.size.to_string().as_bytes());
    }
    for (key, id) in [(&b"uid"[..], entry.uid), (&b"gid"[..], entry.gid)] {
        if id > MAX_ID {
            add(key, id.to_string().as_bytes());
        }
    }
    if entry.mtime.0 < 0 || entry.mtime.0 > i64::try_from(MAX_SIZE).unwrap_or(i64::MAX) {
        add(b"mtime", entry.mtime.0.to_string().as_bytes());
    }
    for (name, value) in &entry.xattrs {
        add(&[&b"SCHILY.xattr."[..], name].concat(), value);
    }
    records
}

/// `LENGTH KEY=VALUE` and a line feed, where LENGTH includes itself.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + " =\n".len();
    let mut length = rest;
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::unpack::TarStream;

    fn entry(path: &str, kind: Kind) -> Entry {
        Entry {
            path: path.into(),
            link: Vec::new(),
            kind,
            mode: 0o4755,
            uid: 0,
            gid: 0,
            mtime: (1_000, 0),
            device: (0, 0),
            size: 0,
            xattrs: Vec::new(),
        }
    }

    #[test]
    fn entries_are_read_as_they_were_written() {
        let long = "d/".repeat(90) + "name";
        let entries = [
            Entry { size: 3, ..entry("a", Kind::File) },
            entry("dir/", Kind::Directory),
            Entry { link: long.clone().into(), mtime: (-5, 0), ..entry(&long, Kind::Symlink) },
            Entry { device: (10, 229), uid: 3_000_000, gid: u32::MAX - 1, ..entry("fuse", Kind::CharDevice) },
            Entry { xattrs: vec![(b"security.capability".to_vec(), vec![1, 0, 10, 2])], ..entry("cap", Kind::File) },
            Entry { link: b"a".to_vec(), ..entry("b", Kind::HardLink) },
        ];
        let mut writer = TarWriter::new(Vec::new());
        for entry in &entries {
            writer.begin(entry).unwrap();
            if entry.size > 0 {
                writer.write_all(b"abc").unwrap();
            }
        }
        let written = writer.finish().unwrap();
        assert_eq!(written.len() % BLOCK, 0);
        let mut reader = TarStream::new(&written[..]);
        for entry in &entries {
            assert_eq!(reader.next_entry().unwrap().as_ref(), Some(entry));
            let mut content = String::new();
            reader.read_to_string(&mut content).unwrap();
            assert_eq!(content, if entry.size > 0 { "abc" } else { "" });
        }
        assert_eq!(reader.next_entry().unwrap(), None);
    }

    #[test]
    fn the_length_of_a_record_includes_its_own_digits() {
        assert_eq!(record(b"a", b"b"), b"6 a=b\n");
        assert_eq!(record(b"abcde", b"f"), b"11 abcde=f\n");
        for size in 90..110 {
            let made = record(b"a", &vec![b'x'; size]);
            assert!(made.starts_with(format!("{} ", made.len()).as_bytes()), "{size}");
        }
    }

    #[test]
    fn an_incomplete_content_is_an_error() {
        let mut writer = TarWriter::new(Vec::new());
        writer.begin(&Entry { size: 3, ..entry("a", Kind::File) }).unwrap();
        writer.write_all(b"ab").unwrap();
        assert!(writer.begin(&entry("b", Kind::File)).is_err());
    }
}
