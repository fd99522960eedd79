//! Who changed what, for 90 days: the events that a client asked for.
//!
//! A file for each day, named by the days since the Unix epoch, has one line of JSON for each. The cluster's own
//! progress is not here, so it cannot evict a change.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use skep_proto::model::Timestamp;

use super::{Event, EventKind};

const DAYS: u64 = 90;
const DAY_MS: u64 = 86_400_000;
/// Bytes of all days; beyond them the oldest days are removed.
const MAX_BYTES: u64 = 128 << 20;
/// Bytes of one day: some 50,000 changes.
const MAX_DAY: u64 = 16 << 20;
/// Bytes of a day after which it takes only changes with an author, and not those of the autoscaler.
const MAX_WITHOUT_AUTHOR: u64 = 512 << 10;
/// Changes in one answer.
pub const MAX_CHANGES: usize = 10_000;

#[derive(Debug, Clone)]
pub struct ChangeFiles(pub PathBuf);

/// The file of one day.
struct DayFile {
    /// Days since the Unix epoch.
    day: u64,
    /// In bytes.
    size: u64,
}

/// Selects changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeQuery {
    /// Inclusive.
    pub since: Timestamp,
    pub until: Timestamp,
    /// The beginning of the object's name.
    pub name: String,
    pub kind: Option<EventKind>,
}

impl ChangeFiles {
    pub fn add(&self, event: &Event, line: &[u8]) -> io::Result<()> {
        let day = event.at.0 / DAY_MS;
        let path = self.0.join(day.to_string());
        if !path.exists() {
            fs::create_dir_all(&self.0)?;
            self.expire(day)?;
        }
        let mut file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path)?;
        let size = file.metadata()?.len();
        if size >= if event.author.is_empty() { MAX_WITHOUT_AUTHOR } else { MAX_DAY } {
            return Ok(());
        }
        // A full disk may have cut off the last line.
        let mut last = *b"\n";
        file.read_at(&mut last, size.saturating_sub(1))?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        file.write_all(line)
    }

    /// The newest [`MAX_CHANGES`] of the selected changes, oldest first. Blocking.
    pub fn read(&self, query: &ChangeQuery) -> io::Result<Vec<Event>> {
        let is_wanted = |event: &Event| {
            (query.since..=query.until).contains(&event.at)
                && event.attributes.get("name").map_or("", String::as_str).starts_with(&query.name)
        };
        // The kind is a line's first field, so the other lines need not be decoded.
        let start = match query.kind {
            Some(kind) => format!("{{\"kind\":{}", serde_json::to_string(&kind)?),
            None => String::new(),
        };
        let mut found = VecDeque::<Event>::new();
        for DayFile { day, .. } in self.days()? {
            if !(query.since.0 / DAY_MS..=query.until.0 / DAY_MS).contains(&day) {
                continue;
            }
            let lines = match fs::read(self.0.join(day.to_string())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            // After a restart, a manager may apply more of its log again than it has recent events.
            let mut seen = std::collections::BTreeSet::new();
            let lines = lines
                .split(|byte| *byte == b'\n')
                .filter(|line| line.starts_with(start.as_bytes()) && seen.insert(*line));
            for event in lines.flat_map(Event::from_lines).filter(is_wanted) {
                if found.len() == MAX_CHANGES {
                    found.pop_front();
                }
                found.push_back(event);
            }
        }
        Ok(found.into())
    }

    fn expire(&self, today: u64) -> io::Result<()> {
        let mut bytes = 0;
        for DayFile { day, size } in self.days()?.into_iter().rev() {
            bytes += size;
            if day.saturating_add(DAYS) < today || bytes > MAX_BYTES {
                fs::remove_file(self.0.join(day.to_string()))?;
            }
        }
        Ok(())
    }

    /// Oldest first.
    fn days(&self) -> io::Result<Vec<DayFile>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let file = |entry: fs::DirEntry| {
            Some(DayFile { day: entry.file_name().to_str()?.parse().ok()?, size: entry.metadata().ok()?.len() })
        };
        let mut days: Vec<DayFile> = entries.flatten().filter_map(file).collect();
        days.sort_unstable_by_key(|file| (file.day, file.size));
        Ok(days)
    }
}
