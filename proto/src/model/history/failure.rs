//! Failures of tasks, and which of them are kept when there are too many.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MissingNode, Origin};
use crate::model::Timestamp;
use crate::model::status::Reason;

/// What the JSON of a failure has beside its lines and its reason, in bytes.
const OVERHEAD: usize = 512;

/// A task that failed or was rejected, a container of a pod that failed and was restarted in place, or a
/// [killed child](Self::is_of_child).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Failure {
    pub origin: Origin,
    /// Milliseconds since the Unix epoch.
    pub at: Timestamp,
    pub reason: Reason,
    #[serde(default)]
    pub exit_code: Option<i32>,
    /// Its task continued. With an exit code, the container was restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
    /// The last output, without line feeds.
    #[serde(default)]
    pub lines: Vec<String>,
    /// What its health check printed last, if that failed. Viewers do not get it, so no search reads it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub health_output: String,
    /// Later failures of the same [kind](Self::kind) that are not listed.
    #[serde(default)]
    pub repeats: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Failures {
    /// Oldest first.
    pub failures: Vec<Failure>,
    pub missing: Vec<MissingNode>,
    /// Failures for which the answer has no room, not even as repeats.
    pub omitted: u64,
}

/// Equal for the failures of one crash loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailureKind<'a> {
    service_id: &'a str,
    version: u64,
    container: &'a str,
    exit_code: Option<i32>,
    is_out_of_memory: bool,
}

impl Failure {
    pub fn kind(&self) -> FailureKind<'_> {
        let Origin { service_id, version, container, .. } = &self.origin;
        FailureKind {
            service_id,
            version: *version,
            container,
            exit_code: self.exit_code,
            is_out_of_memory: self.reason.is_out_of_memory(),
        }
    }

    /// Whether a process was killed for lack of memory while its container continued, which so has no exit code.
    pub fn is_of_child(&self) -> bool {
        self.exit_code.is_none() && self.reason.is_out_of_memory()
    }

    pub fn cause(&self) -> String {
        match self.exit_code {
            Some(code) if self.reason.is_out_of_memory() => format!("out of memory (exit code {code})"),
            None if self.is_of_child() => {
                "out of memory (a process was killed, and the container continued)".to_owned()
            }
            _ => self.reason.to_string(),
        }
    }

    /// Whether both describe the same end, which a daemon reports again if it was killed in between.
    pub fn is_same(&self, other: &Self) -> bool {
        // A task ends once; the others can recur.
        let key = |one: &Self| (one.is_restart, (one.is_restart || one.is_of_child()).then_some(one.at));
        self.origin == other.origin && key(self) == key(other)
    }

    fn size(&self) -> usize {
        OVERHEAD
            + self.health_output.len()
            + self.reason.to_string().len()
            + self.lines.iter().map(|line| line.len() + 3).sum::<usize>()
    }
}

/// Reduces failures, which are sorted by time, to about `bytes`. The longest crash loop loses its oldest failure but
/// the first, which counts it as a repeat. Only when each kind is down to its first and last, the oldest kinds go.
/// Returns the number of failures that went with those.
pub fn thin(failures: &mut Vec<Failure>, bytes: usize) -> u64 {
    let mut excess = failures.iter().map(Failure::size).sum::<usize>().saturating_sub(bytes);
    let mut kinds = BTreeMap::<_, Vec<usize>>::new();
    for (at, failure) in failures.iter().enumerate() {
        kinds.entry(failure.kind()).or_default().push(at);
    }
    // Each with the number of failures of its kind that follow it, and with the first of its kind.
    let mut middles = Vec::new();
    let mut ends = Vec::new();
    for kind in kinds.into_values() {
        let first = kind[0];
        let last = kind[kind.len() - 1];
        middles.extend((1..kind.len() - 1).map(|n| (kind.len() - n, kind[n], first)));
        ends.push((last, first));
    }
    middles.sort_unstable_by(|a, b| b.cmp(a));
    ends.sort_unstable();
    let mut is_dropped = vec![false; failures.len()];
    let mut omitted = 0u64;
    for (_, at, first) in middles {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(failures[at].size());
        failures[first].repeats = failures[first].repeats.saturating_add(failures[at].repeats).saturating_add(1);
        is_dropped[at] = true;
    }
    for (last, first) in ends {
        if excess == 0 {
            break;
        }
        for at in [first, last] {
            if !std::mem::replace(&mut is_dropped[at], true) {
                excess = excess.saturating_sub(failures[at].size());
                omitted = omitted.saturating_add(failures[at].repeats).saturating_add(1);
            }
        }
    }
    let mut is_dropped = is_dropped.into_iter();
    failures.retain(|_| is_dropped.next() == Some(false));
    omitted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(version: u64, at: u64) -> Failure {
        Failure {
            origin: Origin { version, ..Origin::default() },
            at: Timestamp(at),
            reason: Reason::other(""),
            exit_code: Some(1),
            is_restart: false,
            health_output: String::new(),
            lines: Vec::new(),
            repeats: 0,
        }
    }

    fn thinned(mut failures: Vec<Failure>, room: usize) -> (Vec<(u64, u64)>, u64) {
        let omitted = thin(&mut failures, room * OVERHEAD);
        (failures.iter().map(|failure| (failure.at.0, failure.repeats)).collect(), omitted)
    }

    #[test]
    fn a_crash_loop_keeps_its_first_failure_and_evicts_no_other() {
        let all: Vec<_> = (0..3).map(|at| failure(1, at)).chain((10..100).map(|at| failure(2, at))).collect();
        let kept = vec![(0, 0), (1, 0), (2, 0), (10, 86), (97, 0), (98, 0), (99, 0)];
        assert_eq!(thinned(all.clone(), 7), (kept, 0));
        assert_eq!(thinned(all.clone(), 93).0.len(), 93);
        assert_eq!(thinned(all, 2), (vec![(10, 88), (99, 0)], 3));
    }
}
