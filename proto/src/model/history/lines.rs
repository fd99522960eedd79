//! Lines of logs on their way to a client.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{MissingNode, Origin};

/// Bytes of JSON, roughly, at which a batch is sent.
const FULL: usize = 64 << 10;
/// What the JSON of an origin and of a line have beside the text.
const OVERHEAD: (usize, usize) = (400, 48);

/// A part of a stream of lines. An empty one shows that the search continues.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogBatch {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<Origin>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<Line>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingNode>,
    /// All past lines have been sent. A stream that ends without this was cut off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_caught_up: bool,
    #[serde(skip)]
    size: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Line {
    /// An index of the batch's origins.
    pub origin: usize,
    /// Nanoseconds since the Unix epoch.
    pub at: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stderr: bool,
    /// With its line feed, if it has one.
    pub text: String,
    /// The original of a text that was not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hex: Option<String>,
}

impl LogBatch {
    pub fn caught_up() -> Self {
        Self { is_caught_up: true, ..Self::default() }
    }

    pub fn lacking(node: MissingNode) -> Self {
        Self { missing: vec![node], ..Self::default() }
    }

    pub fn push(&mut self, origin: &Origin, mut line: Line) {
        line.origin = self.origins.iter().rposition(|known| known == origin).unwrap_or_else(|| {
            self.size += OVERHEAD.0;
            self.origins.push(origin.clone());
            self.origins.len() - 1
        });
        self.size += OVERHEAD.1 + line.text.len() + line.hex.as_ref().map_or(0, String::len);
        self.lines.push(line);
    }

    pub fn is_full(&self) -> bool {
        self.size >= FULL
    }

    /// Whether each line has an origin.
    pub fn is_valid(&self) -> bool {
        self.lines.iter().all(|line| line.origin < self.origins.len())
    }
}

impl Line {
    pub fn new(at: u64, is_stderr: bool, bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let hex = matches!(text, Cow::Owned(_)).then(|| hex::encode(bytes));
        Self { origin: 0, at, is_stderr, text: text.into_owned(), hex }
    }

    /// What the container wrote.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        let original = self.hex.as_ref().and_then(|digits| hex::decode(digits).ok());
        original.map_or(Cow::Borrowed(self.text.as_bytes()), Cow::Owned)
    }
}
