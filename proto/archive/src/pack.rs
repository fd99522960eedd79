//! Writes objects of a file system into an archive.

use std::collections::HashMap;
use std::io::{self, Read, Write};

use super::node::Node;
use super::walk::Walk;
use super::writer::TarWriter;
use super::{ArchiveError, MAX_HELD};
use crate::unpack::{Entry, Kind};

/// Bytes per read of a file.
const BUFFER: usize = 128 << 10;

/// An archive that is being written.
pub struct Packer<W> {
    writer: TarWriter<W>,
    /// Files with several names that were written under one of them, by device and inode.
    links: HashMap<(rustix::fs::Dev, u64), Vec<u8>>,
    /// Bytes left for `links`.
    budget: usize,
    /// Later times are replaced by this one, in seconds since the Unix epoch (reproducible-builds.org,
    /// `SOURCE_DATE_EPOCH`).
    latest: Option<i64>,
    buffer: Vec<u8>,
}

impl<W: Write> Packer<W> {
    pub fn new(out: W, latest: Option<i64>) -> Self {
        let writer = TarWriter::new(out);
        Self { writer, links: HashMap::new(), budget: MAX_HELD, latest, buffer: vec![0; BUFFER] }
    }

    /// Writes an object under the name `path`. Sockets are left out, as by Docker.
    pub fn add(&mut self, node: &Node, path: &[u8]) -> Result<(), ArchiveError> {
        match node.entry(path.to_vec())? {
            Some(entry) => self.add_as(node, entry),
            None => Ok(()),
        }
    }

    /// Writes an object with the metadata in `entry`.
    pub fn add_as(&mut self, node: &Node, entry: Entry) -> Result<(), ArchiveError> {
        let entry = self.dated(entry);
        if entry.kind != Kind::Directory && node.stat().st_nlink > 1 {
            let key = (node.stat().st_dev, node.stat().st_ino);
            if let Some(first) = self.links.get(&key) {
                let link = Entry { kind: Kind::HardLink, link: first.clone(), size: 0, xattrs: Vec::new(), ..entry };
                return Ok(self.writer.begin(&link)?);
            }
            // Without room for more, further names become files of their own.
            if let Some(left) = self.budget.checked_sub(entry.path.len() + 64) {
                self.budget = left;
                self.links.insert(key, entry.path.clone());
            }
        }
        // The kernel's own files have no size, and reading some of them never ends.
        if entry.kind == Kind::File && entry.size > 0 {
            self.file(node, entry)
        } else {
            Ok(self.writer.begin(&entry)?)
        }
    }

    /// Writes an entry without content, such as a whiteout.
    pub fn mark(&mut self, entry: Entry) -> Result<(), ArchiveError> {
        let entry = self.dated(entry);
        Ok(self.writer.begin(&entry)?)
    }

    fn dated(&self, mut entry: Entry) -> Entry {
        if let Some(latest) = self.latest.filter(|latest| entry.mtime.0 >= *latest) {
            entry.mtime = (latest, 0);
        }
        entry
    }

    /// The archive so far, for entries of another source.
    pub fn into_writer(self) -> TarWriter<W> {
        self.writer
    }

    pub fn finish(self) -> Result<W, ArchiveError> {
        Ok(self.writer.finish()?)
    }

    /// The size is part of the header, but the file may change: what it gains is left out, what it loses becomes zeros,
    /// as with GNU tar. That of a small file is taken from its content.
    fn file(&mut self, node: &Node, mut entry: Entry) -> Result<(), ArchiveError> {
        let mut file = node.read()?;
        let mut filled = 0;
        while filled < self.buffer.len() {
            match file.read(&mut self.buffer[filled..]) {
                Ok(0) => {
                    entry.size = filled as u64;
                    break;
                }
                Ok(n) => filled += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.writer.begin(&entry)?;
        let mut left = entry.size;
        loop {
            let piece = usize::try_from(left).unwrap_or(usize::MAX).min(filled);
            self.writer.write_all(&self.buffer[..piece])?;
            left -= piece as u64;
            if left == 0 {
                return Ok(());
            }
            let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(self.buffer.len());
            filled = match file.read(&mut self.buffer[..wanted]) {
                Ok(0) => {
                    self.buffer[..wanted].fill(0);
                    wanted
                }
                Ok(n) => n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                Err(error) => return Err(error.into()),
            };
        }
    }
}

/// Writes `top` under the name `name`, and everything below it. Without a name, `top` is a directory and only its
/// content is written. `go_on` is asked before each object.
pub fn pack_tree(
    top: &Node,
    name: Option<&[u8]>,
    out: impl Write,
    go_on: &dyn Fn() -> io::Result<()>,
) -> Result<(), ArchiveError> {
    let mut packer = Packer::new(out, None);
    if let Some(name) = name {
        packer.add(top, name)?;
    }
    if top.is_dir() {
        let prefix = match name {
            None => Vec::new(),
            Some(name) if name.ends_with(b"/") => name.to_vec(),
            Some(name) => [name, b"/"].concat(),
        };
        let mut walk = Walk::new(top)?;
        while let Some(node) = walk.next_node()? {
            go_on()?;
            packer.add(&node, &[&prefix[..], walk.path()].concat())?;
            if node.is_dir() {
                walk.enter(node)?;
            }
        }
    }
    packer.finish().map(drop)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::unpack::TarStream;

    fn node(path: &Path) -> Node {
        Node::new(rustix::fs::open(path, rustix::fs::OFlags::PATH, rustix::fs::Mode::empty()).unwrap()).unwrap()
    }

    fn listed(path: &Path, name: Option<&str>) -> Vec<(String, Kind, String)> {
        let mut archive = Vec::new();
        pack_tree(&node(path), name.map(str::as_bytes), &mut archive, &|| Ok(())).unwrap();
        let mut of_user = Vec::new();
        pack_tree(&Node::of_user(path).unwrap(), name.map(str::as_bytes), &mut of_user, &|| Ok(())).unwrap();
        assert!(archive == of_user, "a client packs the same");
        let mut stream = TarStream::new(&archive[..]);
        let mut found = Vec::new();
        while let Some(entry) = stream.next_entry().unwrap() {
            let mut content = String::from_utf8(entry.link).unwrap();
            stream.read_to_string(&mut content).unwrap();
            found.push((String::from_utf8(entry.path).unwrap(), entry.kind, content));
        }
        found
    }

    #[test]
    fn a_tree_is_written_in_order_with_its_links_and_pipes() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("b")).unwrap();
        std::fs::write(dir.path().join("b/file"), "text").unwrap();
        std::fs::hard_link(dir.path().join("b/file"), dir.path().join("c")).unwrap();
        std::os::unix::fs::symlink("/etc", dir.path().join("a")).unwrap();
        let pipe = dir.path().join("pipe");
        let mode = rustix::fs::Mode::RUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("socket")).unwrap();
        let expected = |top: &str| {
            let name = |name: &str| format!("{top}{name}");
            vec![
                (name("a"), Kind::Symlink, "/etc".to_owned()),
                (name("b/"), Kind::Directory, String::new()),
                (name("b/file"), Kind::File, "text".to_owned()),
                (name("c"), Kind::HardLink, name("b/file")),
                (name("pipe"), Kind::Fifo, String::new()),
            ]
        };
        assert_eq!(listed(dir.path(), None), expected(""));
        let with_top = |top: &str| [vec![(top.to_owned(), Kind::Directory, String::new())], expected(top)].concat();
        assert_eq!(listed(dir.path(), Some("x")), with_top("x/"));
        assert_eq!(listed(dir.path(), Some("/")), with_top("/"));
        assert_eq!(listed(dir.path(), Some(".")), with_top("./"));
        let file = dir.path().join("b/file");
        assert_eq!(listed(&file, Some("other")), [("other".to_owned(), Kind::File, "text".to_owned())]);
    }

    #[test]
    fn a_large_file_keeps_its_content_and_later_times_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..3 * BUFFER + 7).map(|at| u8::try_from(at % 251).unwrap()).collect();
        std::fs::write(dir.path().join("big"), &content).unwrap();
        let mut packer = Packer::new(Vec::new(), Some(1000));
        packer.add(&node(&dir.path().join("big")), b"big").unwrap();
        let archive = packer.finish().unwrap();
        let mut stream = TarStream::new(&archive[..]);
        assert_eq!(stream.next_entry().unwrap().unwrap().mtime, (1000, 0));
        let mut read = Vec::new();
        stream.read_to_end(&mut read).unwrap();
        assert!(read == content);
    }
}
