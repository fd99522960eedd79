use std::collections::BTreeMap;

use serde::Deserialize;
use skep_proto::model::engine::{LogLine, OutputStream};

#[derive(Deserialize)]
struct Entry {
    log: String,
    /// The original of a `log` that was not UTF-8.
    hex: Option<String>,
    stream: String,
    #[serde(default)]
    attrs: BTreeMap<String, String>,
    time: jiff::Timestamp,
}

/// Parses one entry; `None` if it is invalid, like the remainder of a line that a crash cut off.
pub fn parse(text: &[u8]) -> Option<LogLine> {
    let entry: Entry = serde_json::from_slice(text).ok()?;
    Some(LogLine {
        stream: if entry.stream == "stderr" { OutputStream::Stderr } else { OutputStream::Stdout },
        at_nanos: u64::try_from(entry.time.as_nanosecond()).ok()?,
        bytes: entry.hex.map_or(Ok(entry.log.into_bytes()), hex::decode).ok()?.into(),
        attributes: entry.attrs,
    })
}
