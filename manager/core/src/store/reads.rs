//! Counts the objects that a thread reads from any state. A scan of a table, or of the tasks, counts as all of them.
//!
//! Tests compare this count between a small and a large cluster, which finds a scan without measuring time. A build
//! without debug assertions counts nothing.

use std::cell::Cell;

thread_local! {
    static READS: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work`, and returns how many objects it has read.
pub fn count(work: impl FnOnce()) -> usize {
    let before = READS.get();
    work();
    READS.get() - before
}

pub(super) fn note(objects: usize) {
    if cfg!(debug_assertions) {
        READS.set(READS.get() + objects);
    }
}
