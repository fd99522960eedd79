//! The regular expression of `--grep`.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::bytes::{Regex, RegexBuilder};

use super::QueryError;

/// Bytes of a pattern.
pub(super) const MAX_TEXT: usize = 1024;
/// Bytes of its compiled form.
const MAX_COMPILED: usize = 2 << 20;

/// Control sequences of terminals, such as colours (ECMA-48, section 5.4), and the reset of `tput sgr0`.
static ESCAPES: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\x1b(\[[0-?]*[ -/]*[@-~]|\(B)").expect("a test uses it"));

/// Matches single lines as they were written, or as a terminal shows them, in linear time.
#[derive(Debug, Clone)]
pub struct Pattern {
    regex: Regex,
    /// It may refer to the ends of the searched text, so it finds nothing in the middle of many lines.
    is_anchored: bool,
}

impl Pattern {
    /// # Errors
    /// [`QueryError`].
    pub fn new(text: &str) -> Result<Self, QueryError> {
        if text.len() > MAX_TEXT {
            return Err(QueryError::LongPattern { bytes: text.len() });
        }
        let built = RegexBuilder::new(text).multi_line(true).crlf(true).size_limit(MAX_COMPILED).build();
        let regex = built.map_err(|error| {
            // The lines before the last one repeat the pattern.
            let error = error.to_string();
            let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            QueryError::InvalidPattern { text: text.to_owned(), why: why.to_owned() }
        })?;
        let turns_flags_off = |flags: &str| flags.split([':', ')']).next().is_some_and(|flags| flags.contains('-'));
        let is_anchored = text.contains("\\A") || text.contains("\\z") || text.split("(?").skip(1).any(turns_flags_off);
        Ok(Self { regex, is_anchored })
    }

    /// The end of the line is not part of it.
    pub fn matches(&self, line: &[u8]) -> bool {
        let line = line.trim_suffix(b"\n");
        let line = line.trim_suffix(b"\r");
        self.regex.is_match(line)
            || matches!(ESCAPES.replace_all(line, b""), Cow::Owned(shown) if self.regex.is_match(&shown))
    }

    /// An offset in the first line of `lines` that may match; `None` if none does. One search over many lines is much
    /// faster than one for each.
    pub fn candidate(&self, lines: &[u8]) -> Option<usize> {
        if self.is_anchored {
            return Some(0);
        }
        [&self.regex, &ESCAPES].into_iter().filter_map(|regex| Some(regex.find(lines)?.start())).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_hide_no_match() {
        let line = b"\x1b[1;31mERROR\x1b(B\x1b[m: db\n";
        let finds = |text| Pattern::new(text).is_ok_and(|one| one.candidate(line).is_some() && one.matches(line));
        assert_eq!(["^ERROR: db$", "31mERROR", "ERROR: web"].map(finds), [true, true, false]);
    }
}
