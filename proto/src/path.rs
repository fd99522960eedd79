//! Paths inside containers and build contexts, cleaned without a look at any file.

/// A path without `.`, `..`, leading, doubled and trailing slashes. `..` at the root stays there.
pub fn clean_relative(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// As [`clean_relative`], with a leading slash.
pub fn clean_absolute(path: &str) -> String {
    format!("/{}", clean_relative(path))
}

/// The rest of `path` after `root`: empty, or `/a/b`.
pub fn below<'p>(root: &str, path: &'p str) -> Option<&'p str> {
    let rest = path.strip_prefix(root)?;
    (rest.is_empty() || (rest.starts_with('/') && rest.split('/').all(|part| part != ".."))).then_some(rest)
}

/// Whether one of the paths contains the other.
pub fn overlap(a: &str, b: &str) -> bool {
    below(a, b).or(below(b, a)).is_some()
}
