//! Follows the links in a path as a process would whose root directory is another one. Magic links of /proc are followed
//! by their text.

use std::io;

use rustix::fs::FileType;
use rustix::io::Errno;

use super::MAX_PATH;
use super::node::Node;

/// Limit on links in one path, as in Go's `filepath.EvalSymlinks`.
const MAX_LINKS: usize = 255;

/// A path without links, relative to the root.
#[derive(Debug)]
pub struct Place {
    pub path: Vec<u8>,
    /// `None` if it does not exist.
    pub node: Option<Node>,
}

/// Follows all links in `path`. What does not exist is kept as it is.
///
/// # Errors
/// `ELOOP`, `ENOTDIR`, `ENAMETOOLONG`.
pub fn resolve(root: &Node, path: &[u8]) -> io::Result<Place> {
    follow(root, &lexical(path).join(&b'/'))
}

fn follow(root: &Node, path: &[u8]) -> io::Result<Place> {
    let mut todo: Vec<Vec<u8>> = parts(path).into_iter().rev().collect();
    let mut done: Vec<Vec<u8>> = Vec::new();
    let mut links = 0;
    let mut node = None;
    while let Some(part) = todo.pop() {
        if part == b".." {
            done.pop();
            node = None;
            continue;
        }
        done.push(part);
        let place = done.join(&b'/');
        if place.len() > MAX_PATH {
            return Err(Errno::NAMETOOLONG.into());
        }
        node = match root.below(&place) {
            Ok(node) if node.kind() == FileType::Symlink => {
                links += 1;
                if links > MAX_LINKS {
                    return Err(Errno::LOOP.into());
                }
                let target = node.link()?;
                done.pop();
                if target.starts_with(b"/") {
                    done.clear();
                }
                todo.extend(parts(&target).into_iter().rev());
                None
            }
            Ok(node) => Some(node),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
    }
    let path = done.join(&b'/');
    if node.is_none() {
        node = match root.below(&path) {
            Ok(node) => Some(node),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(Place { path, node })
}

/// Follows the links in all but the last part of `path`, unless it ends with `/` or `/.`.
///
/// # Errors
/// As [`resolve`]. Also `ENOTDIR` if the path ends like that and is no directory.
pub fn resolve_parent(root: &Node, path: &[u8]) -> io::Result<Place> {
    let clean = lexical(path);
    let names_directory = path.ends_with(b"/") || path.ends_with(b"/.");
    let last = if names_directory { None } else { clean.split_last() };
    let Some((name, parent)) = last else {
        let place = resolve(root, path)?;
        return match &place.node {
            Some(node) if !node.is_dir() => Err(Errno::NOTDIR.into()),
            _ => Ok(place),
        };
    };
    let parent = follow(root, &parent.join(&b'/'))?;
    let path = if parent.path.is_empty() { name.to_vec() } else { [&parent.path[..], b"/", name].concat() };
    match root.below(&path) {
        Ok(node) => Ok(Place { path, node: Some(node) }),
        Err(Errno::NOENT) => Ok(Place { path, node: None }),
        Err(error) => Err(error.into()),
    }
}

fn parts(path: &[u8]) -> Vec<Vec<u8>> {
    path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")).map(<[u8]>::to_vec).collect()
}

/// The parts of an absolute path, with `..` taken by the text, as Docker does before it looks at links.
fn lexical(path: &[u8]) -> Vec<&[u8]> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let link = |target: &str, name: &str| std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        std::fs::create_dir_all(dir.path().join("usr/lib")).unwrap();
        std::fs::write(dir.path().join("usr/lib/file"), "").unwrap();
        link("/usr/lib", "lib");
        link("../../../../lib/file", "up");
        link("missing/there", "broken");
        link("loop", "loop");
        let root = rustix::fs::open(dir.path(), rustix::fs::OFlags::PATH, rustix::fs::Mode::empty()).unwrap();
        let root = Node::new(root).unwrap();
        let found = |place: io::Result<Place>| {
            place.map(|p| (String::from_utf8(p.path).unwrap(), p.node.is_some())).map_err(|e| e.raw_os_error())
        };
        let all = |path: &str| found(resolve(&root, path.as_bytes()));
        let last = |path: &str| found(resolve_parent(&root, path.as_bytes()));
        let is = |path: &str, exists| Ok((path.to_owned(), exists));
        assert_eq!(all("/lib/file"), is("usr/lib/file", true));
        assert_eq!(all("/up"), is("usr/lib/file", true));
        assert_eq!(all("/lib/.."), is("", true));
        assert_eq!(all("/../../.."), is("", true));
        assert_eq!(all("/broken"), is("missing/there", false));
        assert_eq!(all("/loop"), Err(Some(Errno::LOOP.raw_os_error())));
        assert_eq!(last("/lib"), is("lib", true));
        assert_eq!(last("/lib/"), is("usr/lib", true));
        assert_eq!(last("/lib/."), is("usr/lib", true));
        assert_eq!(last("/lib/.."), is("", true));
        assert_eq!(last("lib/file"), is("usr/lib/file", true));
        assert_eq!(last("/lib/none"), is("usr/lib/none", false));
        assert_eq!(last("/"), is("", true));
        assert_eq!(last("/lib/file/"), Err(Some(Errno::NOTDIR.raw_os_error())));
        assert_eq!(last("/lib/file/x"), Err(Some(Errno::NOTDIR.raw_os_error())));
    }
}
