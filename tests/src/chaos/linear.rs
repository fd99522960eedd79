//! Checks whether the history of one object is linearizable.
//!
//! The object is a register with compare-and-set: it is created under a name, read with a version, changed by a request
//! that names the version that was read, deleted by its id, and perhaps created again. The search is that of Wing and
//! Gong ("Testing and verifying concurrent objects", 1993), with Lowe's cache of visited states ("Testing for
//! linearizability", 2017): choose any operation that no unfinished one precedes, check whether the model allows its
//! answer, and continue from there. An operation without an answer may take effect at any time after its start, or
//! never.

use std::collections::HashSet;

/// A request to one object, with its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Created the object.
    Create {
        value: u64,
        /// `None` without an answer.
        id: Option<String>,
    },
    /// Refused, because an object of that name exists.
    CreateRefused,
    /// Read the object.
    Seen { id: String, version: u64, value: u64 },
    /// Read that no object of that name exists.
    SeenAbsent,
    /// Changed the object.
    Update {
        id: String,
        /// The version named in the request.
        version: u64,
        value: u64,
    },
    /// Refused, because the version is not the current one.
    UpdateStale {
        id: String,
        /// The version named in the request.
        version: u64,
    },
    /// Deleted the object.
    Delete { id: String },
    /// Refused, because no object has that id.
    NoSuchId { id: String },
}

/// A step with its times, in nanoseconds of one clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub step: Step,
    /// The client, for messages.
    pub by: String,
    /// Time of the request.
    pub start: u64,
    /// Time of the answer. Without one, the request may take effect later, or never.
    pub end: Option<u64>,
}

/// How versions of an object change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versions {
    /// Only when a client changes the object.
    Exact,
    /// Also when the cluster changes the object, so a version may increase at any time.
    MayGrow,
}

/// What is known about the object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Object {
    /// `None` if it was created by a request without an answer, and not read since.
    id: Option<String>,
    /// Its lowest possible version.
    version: u64,
    /// Whether `version` is its exact version.
    is_exact: bool,
    /// Its lowest possible version when a client last wrote it. Later changes by the cluster do not conflict with an
    /// update.
    written: u64,
    value: u64,
}

type State = Option<Object>;

/// The state after a step, if the model allows the step in `state`.
fn step(state: &State, step: &Step, versions: Versions) -> Option<State> {
    let is = |object: &Object, id: &str| object.id.as_deref() == Some(id);
    match (step, state) {
        (Step::Create { value, id }, None) => {
            Some(Some(Object { id: id.clone(), version: 0, is_exact: false, written: 0, value: *value }))
        }
        (Step::CreateRefused, Some(_)) | (Step::SeenAbsent, None) => Some(state.clone()),
        (Step::Seen { id, version, value }, Some(object)) => {
            let is_known = object.id.is_none() || is(object, id);
            let fits = if object.is_exact { *version == object.version } else { *version >= object.version };
            (is_known && fits && *value == object.value).then(|| {
                let is_exact = versions == Versions::Exact;
                Some(Object {
                    id: Some(id.clone()),
                    version: *version,
                    is_exact,
                    written: object.written,
                    value: *value,
                })
            })
        }
        (Step::Update { id, version, value }, Some(object)) if is(object, id) => {
            // An inexact version was not read since the last change, so no client can have named it.
            let fits = match versions {
                Versions::Exact => object.is_exact && *version == object.version,
                Versions::MayGrow => *version >= object.written,
            };
            let next = object.version.max(*version) + 1;
            let id = object.id.clone();
            fits.then_some(Some(Object { id, version: next, is_exact: false, written: next, value: *value }))
        }
        (Step::UpdateStale { id, version }, Some(object)) if is(object, id) => {
            let is_present = versions == Versions::Exact && object.is_exact && *version == object.version;
            (!is_present).then(|| state.clone())
        }
        (Step::Delete { id }, Some(object)) => is(object, id).then_some(None),
        (Step::NoSuchId { id }, state) => state.as_ref().is_none_or(|object| !is(object, id)).then(|| state.clone()),
        _ => None,
    }
}

/// The result of the search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// A single copy of the object could have given these answers.
    Linearizable,
    /// No order of the operations is valid. Holds the operations that are left after the longest valid order.
    Broken(Vec<Operation>),
    /// Stopped after this number of states.
    TooLong(usize),
}

/// Limit for the number of visited states.
const MAX_STATES: usize = 500_000;

/// Searches for an order of the operations that the model allows. `initial` is the object before the history.
pub fn check(history: &[Operation], initial: Option<(String, u64, u64)>, versions: Versions) -> Verdict {
    let initial = initial.map(|(id, version, value)| Object {
        id: Some(id),
        version,
        written: 0,
        is_exact: versions == Versions::Exact,
        value,
    });
    let mut operations: Vec<&Operation> = history.iter().collect();
    operations.sort_by_key(|o| o.start);
    Search::new(&operations, versions).run(initial)
}

struct Search<'a> {
    operations: &'a [&'a Operation],
    versions: Versions,
    /// Visited states: the first operation that is not placed, the placed ones from there on as bits, and the object.
    seen: HashSet<(usize, Vec<u64>, State)>,
    /// The highest number of answered operations placed so far, and the operations that were left then.
    best: (usize, Vec<usize>),
}

/// A step of the search, for backtracking.
struct Placement {
    operation: usize,
    /// The first operation that was not placed before this step.
    first: usize,
    /// The state before this step.
    state: State,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [&'a Operation], versions: Versions) -> Self {
        Self { operations, versions, seen: HashSet::new(), best: (0, Vec::new()) }
    }

    /// Searches depth first. With an explicit stack, since histories have thousands of operations.
    fn run(&mut self, initial: State) -> Verdict {
        let answered = self.operations.iter().filter(|o| o.end.is_some()).count();
        let mut placed = vec![false; self.operations.len()];
        let mut count = 0;
        // All operations before this one are placed.
        let mut first = 0;
        let mut state = initial;
        let mut next = 0;
        let mut stack: Vec<Placement> = Vec::new();
        loop {
            if count == answered {
                return Verdict::Linearizable;
            }
            match self.candidate(&placed, first, next, &state) {
                Some((operation, after)) => {
                    placed[operation] = true;
                    let before = first;
                    while first < placed.len() && placed[first] {
                        first += 1;
                    }
                    let key = (first, bits(&placed, first), after.clone());
                    if self.seen.len() > MAX_STATES {
                        return Verdict::TooLong(self.seen.len());
                    }
                    if !self.seen.insert(key) {
                        placed[operation] = false;
                        first = before;
                        next = operation + 1;
                        continue;
                    }
                    count += usize::from(self.operations[operation].end.is_some());
                    stack.push(Placement { operation, first: before, state: std::mem::replace(&mut state, after) });
                    next = first;
                    if count > self.best.0 {
                        self.best = (count, (0..placed.len()).filter(|i| !placed[*i]).collect());
                    }
                }
                None => {
                    let Some(last) = stack.pop() else { return self.broken() };
                    placed[last.operation] = false;
                    count -= usize::from(self.operations[last.operation].end.is_some());
                    first = last.first;
                    state = last.state;
                    next = last.operation + 1;
                }
            }
        }
    }

    /// The next operation from `next` on that the order of times and the model allow.
    fn candidate(&self, placed: &[bool], first: usize, next: usize, state: &State) -> Option<(usize, State)> {
        // An operation cannot precede one that ended before it started.
        let mut horizon = u64::MAX;
        let mut found = None;
        for (index, operation) in self.operations.iter().enumerate().skip(first) {
            if operation.start > horizon {
                break;
            }
            if placed[index] {
                continue;
            }
            if let Some(after) = step(state, &operation.step, self.versions) {
                // An operation that changes nothing can be placed at once: everything else that is possible now is also
                // possible after it, so there are no alternatives to try.
                if after == *state {
                    return (index >= next).then_some((index, after));
                }
                if index >= next && found.is_none() {
                    found = Some((index, after));
                }
            }
            horizon = horizon.min(operation.end.unwrap_or(u64::MAX));
        }
        found
    }

    fn broken(&self) -> Verdict {
        let left = if self.best.0 == 0 { (0..self.operations.len()).collect() } else { self.best.1.clone() };
        Verdict::Broken(left.into_iter().map(|i| self.operations[i].clone()).collect())
    }
}

/// The placed operations from `first` on, as bits without trailing zeros.
fn bits(placed: &[bool], first: usize) -> Vec<u64> {
    let mut words: Vec<u64> =
        placed[first..].chunks(64).map(|c| c.iter().rev().fold(0, |word, is| word << 1 | u64::from(*is))).collect();
    while words.last() == Some(&0) {
        words.pop();
    }
    words
}

#[cfg(test)]
mod tests;
