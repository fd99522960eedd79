//! Applies `.dockerignore` to a client's list of files, for patterns that are too many for the client's headers.

use std::io;

use skep_proto::glob::Ignore;

use crate::transfer::{Sink, go_mode};
use crate::wire::Stat;

/// Size of a file that the client listed as a link to an excluded one: its content is requested, whatever its length.
const UNKNOWN: i64 = -1;

/// Passes on what the patterns do not exclude, so that only its content is requested.
pub struct Filtered<S> {
    pub sink: S,
    ignore: Ignore,
    /// Excluded folders above the current entry. Each is passed on with the first entry in it that an exception includes.
    waiting: Vec<(u32, Stat)>,
}

impl<S> Filtered<S> {
    pub fn new(sink: S, ignore: Ignore) -> Self {
        Self { sink, ignore, waiting: Vec::new() }
    }
}

impl<S: Sink> Sink for Filtered<S> {
    fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<bool> {
        let is_above = |folder: &str| stat.path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'));
        self.waiting.retain(|(_, folder)| is_above(&folder.path));
        if self.ignore.excludes(stat.path.as_bytes()) {
            if stat.mode & go_mode::TYPES == go_mode::DIRECTORY && self.ignore.has_exceptions() {
                self.waiting.push((id, stat.clone()));
            }
            return Ok(false);
        }
        for (id, folder) in std::mem::take(&mut self.waiting) {
            self.sink.entry(id, &folder)?;
        }
        let is_hard_link = stat.mode & go_mode::TYPES == 0 && !stat.linkname.is_empty();
        if is_hard_link && self.ignore.excludes(stat.linkname.as_bytes()) {
            return self.sink.entry(id, &Stat { linkname: String::new(), size: UNKNOWN, ..stat.clone() });
        }
        self.sink.entry(id, stat)
    }

    fn listed(&mut self) -> Vec<u32> {
        self.sink.listed()
    }

    fn data(&mut self, id: u32, data: &[u8]) -> io::Result<()> {
        self.sink.data(id, data)
    }

    fn complete(&mut self, id: u32) -> io::Result<()> {
        self.sink.complete(id)
    }

    fn finish(&mut self) -> io::Result<()> {
        self.sink.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Entries(Vec<(u32, String, i64)>);

    impl Sink for Entries {
        fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<bool> {
            self.0.push((id, stat.path.clone(), stat.size));
            Ok(true)
        }
        fn data(&mut self, _: u32, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
        fn complete(&mut self, _: u32) -> io::Result<()> {
            Ok(())
        }
        fn finish(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn excluded_folders_appear_only_above_what_an_exception_includes() {
        let lines = ["docs", "!docs/deep/keep", "logs", "!none"].map(str::to_owned);
        let mut filtered = Filtered::new(Entries::default(), Ignore::new(&lines).unwrap());
        let folder = |path: &str| Stat { path: path.into(), mode: go_mode::DIRECTORY, ..Stat::default() };
        let file = |path: &str| Stat { path: path.into(), size: 1, ..Stat::default() };
        let link = Stat { linkname: "logs/x".into(), size: 0, ..file("z") };
        let entries = [
            folder("docs"),
            file("docs/a"),
            folder("docs/deep"),
            file("docs/deep/keep"),
            folder("logs"),
            file("logs/x"),
        ];
        for (id, stat) in (0..).zip(entries.iter().chain([&link])) {
            let is_wanted = filtered.entry(id, stat).unwrap();
            assert_eq!(is_wanted, [3, 6].contains(&id), "{}", stat.path);
        }
        let expected = [(0, "docs", 0), (2, "docs/deep", 0), (3, "docs/deep/keep", 1), (6, "z", UNKNOWN)];
        assert_eq!(filtered.sink.0, expected.map(|(id, path, size)| (id, path.to_owned(), size)));
    }
}
