//! Paths below a root, as bytes. The root's own path is empty, and in byte order a folder precedes its content.

use std::fmt::Write;
use std::sync::Arc;

/// Shared between a scan and the table, because paths are the largest part of both.
pub type SharedPath = Arc<[u8]>;

/// `PATH_MAX` without the final zero: the longest path that one system call resolves.
pub const MAX_LENGTH: usize = 4095;
/// Characters of a path in a message.
const MAX_SHOWN: usize = 400;

/// Whether `path` is the root or names something below it, in the only spelling that it has.
pub fn is_valid(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..");
    path.is_empty() || (path.len() <= MAX_LENGTH && !path.contains(&0) && path.split(|&b| b == b'/').all(is_name))
}

/// The parent's path and the name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|&b| b == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}

pub fn join(parent: &[u8], name: &[u8]) -> Vec<u8> {
    if parent.is_empty() || name.is_empty() { [parent, name].concat() } else { [parent, b"/", name].concat() }
}

/// Quotes a path, and escapes control characters and bytes that are not UTF-8.
pub fn shown(path: &[u8]) -> String {
    let mut text = String::new();
    for chunk in path.utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        chunk.invalid().iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    }
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("\"{}...\"", &text[..end]),
        None => format!("\"{text}\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_one_spelling_and_stays_below_the_root() {
        for path in ["", "a", "a/b", "...", "a/..b"] {
            assert!(is_valid(path.as_bytes()), "{path}");
        }
        for path in ["/", "/a", "a/", "a//b", ".", "..", "a/../b", "a/.", "a\0", &"a".repeat(4096)] {
            assert!(!is_valid(path.as_bytes()), "{path}");
        }
    }

    #[test]
    fn a_shown_path_is_text() {
        assert_eq!(shown(b"caf\xc3\xa9/\x1b[2J\n\xff\""), r#""café/\u{1b}[2J\n\xff\"""#);
    }
}
