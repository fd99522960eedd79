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
