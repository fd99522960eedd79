//! Where a copy goes, and under which name, by the rules of `docker cp` (its reference, "Description"). Pure.

use anyhow::{bail, ensure};

/// A side of a copy as the user wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Side {
    /// `-`
    Stream,
    Local(String),
    Container {
        name: String,
        path: String,
    },
}

impl Side {
    /// Parses `CONTAINER:PATH` or a path of this machine. One with a colon begins with `/` or `.`.
    pub fn parse(text: &str) -> Self {
        match text.split_once(':') {
            _ if text == "-" => Self::Stream,
            Some((name, path)) if !name.is_empty() && !name.starts_with(['/', '.']) => {
                Self::Container { name: name.to_owned(), path: path.to_owned() }
            }
            _ => Self::Local(text.to_owned()),
        }
    }
}

/// What is to be copied.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// The last part of its path; `.` for the content of a directory.
    pub name: &'a str,
    pub is_dir: bool,
}

/// What is at the destination, after links.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    pub path: &'a str,
    /// Whether it is a directory; `None` if it does not exist.
    pub is_dir: Option<bool>,
}

/// The directory that receives the archive, and the name of the archive's top entry there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub dir: String,
    pub name: String,
}

/// Decides where the source goes.
///
/// # Errors
/// A directory cannot replace a file, nor a file become a directory that does not exist.
pub fn plan(source: Source<'_>, destination: Destination<'_>) -> anyhow::Result<Plan> {
    let path = destination.path;
    match destination.is_dir {
        Some(true) => return Ok(Plan { dir: path.to_owned(), name: source.name.to_owned() }),
        Some(false) if source.is_dir => bail!("cannot copy directory"),
        None if !source.is_dir => ensure!(!path.ends_with('/') && !path.ends_with("/."), "no such directory"),
        Some(false) | None => {}
    }
    let path = path.trim_end_matches("/.").trim_end_matches('/');
    let (dir, name) = path.rsplit_once('/').unwrap_or((".", path));
    Ok(Plan { dir: if dir.is_empty() { "/" } else { dir }.to_owned(), name: name.to_owned() })
}

/// The last part of a path: `.` if it names the content of a directory, `/` for the root.
pub fn base(path: &str) -> &str {
    if path == "." || path.ends_with("/.") {
        return ".";
    }
    path.trim_end_matches('/').rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_after_a_name_means_a_container() {
        let container = |name: &str, path: &str| Side::Container { name: name.into(), path: path.into() };
        assert_eq!(Side::parse("web:/etc/a:b"), container("web", "/etc/a:b"));
        assert_eq!(Side::parse("-"), Side::Stream);
        for local in ["./a:b", "/a:b", "../a:b", "a", ":x"] {
            assert_eq!(Side::parse(local), Side::Local(local.into()));
        }
    }

    #[test]
    fn a_source_goes_into_an_existing_directory_or_takes_the_destinations_name() {
        let file = Source { name: "f", is_dir: false };
        let dir = Source { name: "d", is_dir: true };
        let content = Source { name: ".", is_dir: true };
        let plan = |source, path, is_dir| {
            plan(source, Destination { path, is_dir })
                .map(|p| format!("{} {}", p.dir, p.name))
                .map_err(|e| e.to_string())
        };
        assert_eq!(plan(file, "/to", Some(true)), Ok("/to f".into()));
        assert_eq!(plan(content, "/to", Some(true)), Ok("/to .".into()));
        assert_eq!(plan(file, "/a/to", Some(false)), Ok("/a to".into()));
        assert_eq!(plan(file, "/to", None), Ok("/ to".into()));
        assert_eq!(plan(dir, "/a/to/", None), Ok("/a to".into()));
        assert_eq!(plan(content, "to", None), Ok(". to".into()));
        assert_eq!(plan(file, "/to/", None), Err("no such directory".into()));
        assert_eq!(plan(dir, "/to", Some(false)), Err("cannot copy directory".into()));
    }

    #[test]
    fn the_last_part_of_a_path_may_mean_its_content() {
        let found = ["/a/b", "/a/b/", "/a/.", ".", "/", "b"].map(base);
        assert_eq!(found, ["b", "b", ".", ".", "/", "b"]);
    }
}
