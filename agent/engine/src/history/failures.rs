//! Failures with their last lines: a file for each service. They are apart from the logs, so that no noise evicts them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use skep_proto::model::Timestamp;
use skep_proto::model::history::{Failure, Failures, HistoryQuery, Pattern, thin};

use super::{History, json_lines, nanos, paths_in};
use crate::logs::Files;

/// The last lines of a failure, and the bytes of each.
const LINES: usize = 20;
const LINE: usize = 1000;
/// Bytes of a service's file. It is then thinned to half of that.
const MAX_FILE: usize = 1 << 20;
/// Bytes of all files; beyond them the services whose last failure is the oldest lose theirs.
const MAX_ALL: u64 = 64 << 20;
/// Bytes of an answer, roughly.
const MAX_ANSWER: usize = 2 << 20;

/// The last lines of the logs of a task's containers.
pub fn last_lines(logs: Vec<PathBuf>) -> io::Result<Vec<String>> {
    let mut lines = Vec::new();
    for path in logs {
        // The other containers of a pod may continue to write, so this does not read to the end.
        let mut files = Files::open(path, Some(LINES))?;
        let enough = lines.len() + LINES;
        while lines.len() < enough {
            let read = files.next_lines()?;
            if read.is_empty() {
                break;
            }
            lines.extend(read);
        }
    }
    lines.sort_by_key(|line| line.at_nanos);
    let text = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        text[..text.floor_char_boundary(LINE)].trim_end_matches(['\n', '\r']).to_owned()
    };
    Ok(lines[lines.len().saturating_sub(LINES)..].iter().map(|line| text(&line.bytes)).collect())
}

impl History {
    /// May be repeated for the same failure.
    pub fn record_failure(&self, failure: &Failure) -> io::Result<()> {
        if !self.keeps(&failure.origin) {
            return Ok(());
        }
        let path = self.root.join("failures").join(&failure.origin.service_id).with_extension("jsonl");
        let _lock = self.failure_files.lock();
        if json_lines::append(&path, failure)? < MAX_FILE as u64 {
            return Ok(());
        }
        let mut failures = read(&path)?;
        thin(&mut failures, MAX_FILE / 2);
        json_lines::replace(&path, &failures)
    }

    /// With a pattern, those whose reason or one of whose lines matches.
    pub fn failures(&self, query: &HistoryQuery, pattern: Option<&Pattern>) -> io::Result<Failures> {
        let matches = |failure: &Failure| {
            let Some(pattern) = pattern else { return true };
            failure.lines.iter().chain([&failure.reason.to_string()]).any(|text| pattern.matches(text.as_bytes()))
        };
        let is_wanted = |failure: &Failure| {
            query.selects(&failure.origin) && query.overlaps(nanos(failure.at), nanos(failure.at)) && matches(failure)
        };
        let mut answer = Failures::default();
        for path in self.failure_paths()? {
            let before = answer.failures.len();
            answer.failures.extend(read(&path)?.into_iter().filter(is_wanted));
            if answer.failures.len() > before {
                answer.failures.sort_by_key(|failure| failure.at);
                answer.omitted = answer.omitted.saturating_add(thin(&mut answer.failures, MAX_ANSWER));
            }
        }
        Ok(answer)
    }

    pub(super) fn expire_failures(&self, now: Timestamp) -> io::Result<()> {
        let mut kept = Vec::new();
        for path in self.failure_paths()? {
            let _lock = self.failure_files.lock();
            let mut failures = read(&path)?;
            let count = failures.len();
            let newest = failures.last().map(|last| (last.at, last.origin.keep_seconds));
            let (newest, keep) = newest.unwrap_or_default();
            failures.retain(|failure| now.since(failure.at) < self.keep(keep));
            if failures.len() < count || count == 0 {
                json_lines::replace(&path, &failures)?;
            }
            kept.extend(path.metadata().ok().map(|file| (newest, file.len(), path)));
        }
        kept.sort_unstable_by(|a, b| b.cmp(a));
        let mut bytes = 0;
        for (_, size, path) in kept {
            bytes += size;
            if bytes > MAX_ALL {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn failure_paths(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = paths_in(&self.root.join("failures"))?;
        paths.retain(|path| path.extension().is_some_and(|end| end == "jsonl"));
        Ok(paths)
    }
}

/// Oldest first, each once.
fn read(path: &Path) -> io::Result<Vec<Failure>> {
    let mut failures = Vec::<Failure>::new();
    json_lines::read(path, |failure| failures.push(failure))?;
    failures
        .sort_by_cached_key(|one| (one.origin.task_id.clone(), one.origin.container.clone(), one.is_restart, one.at));
    failures.dedup_by(|later, first| later.is_same(first));
    failures.sort_by_key(|failure| failure.at);
    Ok(failures)
}
