//! Lines of one container in one buffer, so that a pattern searches all of them at once. Pure.

use std::ops::Range;

use skep_proto::model::history::{HistoryQuery, Line, Pattern};

/// Searches over the rest of the text, after which each line is searched alone. A pattern can make each of them read
/// to the end.
const WHOLE_SEARCHES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Lines {
    /// Each line ends in a line feed.
    pub text: Vec<u8>,
    pub entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// Nanoseconds since the Unix epoch.
    pub at: u64,
    /// The offset after its line feed.
    pub end: usize,
    pub is_stderr: bool,
    /// The container wrote no line feed: it is a piece of a long line, or the last output.
    pub is_open: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TimeSpan {
    pub earliest: u64,
    pub latest: u64,
}

impl Lines {
    pub fn push(&mut self, at: u64, is_stderr: bool, bytes: &[u8]) {
        let is_open = !bytes.ends_with(b"\n");
        self.text.extend_from_slice(bytes);
        if is_open {
            self.text.push(b'\n');
        }
        self.entries.push(Entry { at, end: self.text.len(), is_stderr, is_open });
    }

    /// Bytes in memory.
    pub fn size(&self) -> usize {
        self.text.len() + self.entries.len() * size_of::<Entry>()
    }

    pub fn span(&self) -> Option<TimeSpan> {
        let times = || self.entries.iter().map(|entry| entry.at);
        Some(TimeSpan { earliest: times().min()?, latest: times().max()? })
    }

    pub fn line(&self, index: usize) -> Line {
        let entry = self.entries[index];
        Line::new(entry.at, entry.is_stderr, self.written(index))
    }

    /// The indices of the lines in the query's time that match.
    pub fn select(&self, query: &HistoryQuery, pattern: Option<&Pattern>) -> Vec<usize> {
        let mut found = Vec::new();
        let mut index = 0;
        let mut searches = 0;
        while index < self.entries.len() {
            if let Some(pattern) = pattern
                && searches < WHOLE_SEARCHES
            {
                searches += 1;
                let start = self.range(index).start;
                let Some(offset) = pattern.candidate(&self.text[start..]) else { break };
                index = self.entries.partition_point(|entry| entry.end <= start + offset);
            }
            let Some(entry) = self.entries.get(index) else { break };
            if query.overlaps(entry.at, entry.at) && pattern.is_none_or(|pattern| pattern.matches(self.written(index)))
            {
                found.push(index);
            }
            index += 1;
        }
        found
    }

    /// A copy of the first of these lines: at least one, and not many more than `bytes`.
    pub fn copy(&self, indices: &[usize], bytes: usize) -> Self {
        let mut copy = Self::default();
        for &index in indices {
            copy.push(self.entries[index].at, self.entries[index].is_stderr, self.written(index));
            if copy.size() >= bytes {
                break;
            }
        }
        copy.text.shrink_to_fit();
        copy
    }

    fn range(&self, index: usize) -> Range<usize> {
        index.checked_sub(1).map_or(0, |before| self.entries[before].end)..self.entries[index].end
    }

    fn written(&self, index: usize) -> &[u8] {
        let range = self.range(index);
        &self.text[range.start..range.end - usize::from(self.entries[index].is_open)]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PATTERNS: [&str; 14] = [
        "a", "^a", "b$", "^$", "", r"a\sb", "a[^c]*b", r"\Aa", r"b\z", "(?-m)^b", "(?i)AB", r"\bab\b", "(?s)a.b",
        r"\r$",
    ];

    proptest! {
        #[test]
        fn a_search_of_all_lines_finds_what_one_of_each_finds(texts in prop::collection::vec("([abc ]|\x1b\\[m){0,4}(\r?\n)?", 0..60)) {
            let mut lines = Lines::default();
            texts.iter().for_each(|text| lines.push(1, false, text.as_bytes()));
            for text in PATTERNS {
                let pattern = Pattern::new(text).unwrap();
                let each: Vec<usize> = (0..texts.len()).filter(|n| pattern.matches(texts[*n].as_bytes())).collect();
                prop_assert_eq!(lines.select(&HistoryQuery::default(), Some(&pattern)), each, "{}", text);
            }
        }
    }
}
