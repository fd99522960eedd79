//! Visits a tree: a directory before its content, names in the order of their bytes.

use rustix::io::Errno;

use super::node::Node;
use super::{ArchiveError, MAX_HELD, MAX_PATH};

/// Directories that stay open. Those above them are opened again by their path.
const MAX_OPEN: usize = 64;

/// A walk in progress. It enters no directory by itself: see [`Self::enter`].
pub struct Walk<'a> {
    root: &'a Node,
    levels: Vec<Level>,
    /// Of the last node, relative to the root.
    path: Vec<u8>,
    /// Bytes left for names.
    budget: usize,
}

struct Level {
    dir: Option<Node>,
    names: std::vec::IntoIter<Vec<u8>>,
    /// Length of the directory's path.
    length: usize,
    /// Taken from the budget.
    held: usize,
}

impl<'a> Walk<'a> {
    /// Begins with the content of the directory `root`.
    pub fn new(root: &'a Node) -> Result<Self, ArchiveError> {
        let mut walk = Self { root, levels: Vec::new(), path: Vec::new(), budget: MAX_HELD };
        let top = root.below(b"").map_err(std::io::Error::from)?;
        walk.enter(top)?;
        Ok(walk)
    }

    /// Path of the last node, relative to the root.
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    /// Continues with the content of the last node, which is a directory.
    pub fn enter(&mut self, dir: Node) -> Result<(), ArchiveError> {
        let names = match dir.names(&mut self.budget) {
            // Removed in the meantime.
            Err(ArchiveError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        if let Some(at) = self.levels.len().checked_sub(MAX_OPEN) {
            self.levels[at].dir = None;
        }
        let held = Node::cost(&names);
        self.levels.push(Level { dir: Some(dir), names: names.into_iter(), length: self.path.len(), held });
        Ok(())
    }

    /// The next node; `None` at the end. Skips what was removed in the meantime.
    pub fn next_node(&mut self) -> Result<Option<Node>, ArchiveError> {
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            self.path.truncate(level.length);
            let Some(name) = level.names.next() else {
                self.budget += level.held;
                self.levels.pop();
                continue;
            };
            let dir = match level.dir.take().map_or_else(|| self.root.below(&self.path), Ok) {
                Ok(dir) => &*level.dir.insert(dir),
                // It was removed or replaced: what is left of it has no names.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                    level.names = Vec::new().into_iter();
                    continue;
                }
                Err(error) => return Err(ArchiveError::Io(error.into())),
            };
            let found = dir.below(&name);
            if !self.path.is_empty() {
                self.path.push(b'/');
            }
            self.path.extend_from_slice(&name);
            if self.path.len() > MAX_PATH {
                return Err(ArchiveError::PathTooLong { limit: MAX_PATH });
            }
            match found {
                Ok(node) => return Ok(Some(node)),
                Err(Errno::NOENT | Errno::NOTDIR) => {}
                Err(error) => return Err(ArchiveError::Io(error.into())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deep_tree_is_visited_in_order_with_few_open_directories() {
        let dir = tempfile::tempdir().unwrap();
        let deep: std::path::PathBuf = std::iter::repeat_n("d", 3 * MAX_OPEN).collect();
        std::fs::create_dir_all(dir.path().join(&deep)).unwrap();
        for name in ["a", "e", "d/e", "d/d/e"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        let root = rustix::fs::open(dir.path(), rustix::fs::OFlags::PATH, rustix::fs::Mode::empty()).unwrap();
        let root = Node::new(root).unwrap();
        let mut walk = Walk::new(&root).unwrap();
        let mut paths = Vec::new();
        while let Some(node) = walk.next_node().unwrap() {
            paths.push(String::from_utf8(walk.path().to_vec()).unwrap());
            if node.is_dir() {
                walk.enter(node).unwrap();
            }
        }
        assert_eq!(paths.len(), 3 * MAX_OPEN + 4);
        assert_eq!(paths[..2], ["a", "d"]);
        assert_eq!(paths[paths.len() - 3..], ["d/d/e", "d/e", "e"]);
        assert_eq!(walk.budget, MAX_HELD);
    }
}
