//! What each entry changed, so that readers need not read everything again. One ring of recent changes serves all
//! watchers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::entry::Kind;

/// A task that an entry changed. Its present value is read from a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TouchedTask {
    pub handle: u32,
    pub service: Option<u32>,
    /// Handle of its node before the change.
    pub old_node: Option<u32>,
    /// Handle of its node after the change.
    pub new_node: Option<u32>,
}

/// A whole object that an entry changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TouchedObject {
    pub kind: Kind,
    pub id: u128,
    /// Also set after the object was deleted.
    pub handle: u32,
}

/// The author of a change to an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedAuthor {
    pub kind: Kind,
    pub id: u128,
    pub name: String,
}

/// Everything that one call of `apply` changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    /// Index of the last entry of the call.
    pub index: u64,
    /// A task may appear several times.
    pub tasks: Vec<TouchedTask>,
    /// An object may appear several times.
    pub objects: Vec<TouchedObject>,
    /// The author of each change that a client has made to an object. If an object has several entries, the last one
    /// counts.
    pub authors: Vec<TouchedAuthor>,
}

impl Touched {
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.objects.is_empty()
    }

    pub(super) fn mark(&self) -> [usize; 3] {
        [self.tasks.len(), self.objects.len(), self.authors.len()]
    }

    pub(super) fn rewind(&mut self, [tasks, objects, authors]: [usize; 3]) {
        self.tasks.truncate(tasks);
        self.objects.truncate(objects);
        self.authors.truncate(authors);
    }

    /// The memory that it takes, in bytes; the allocator adds some to each part.
    pub(super) fn size(&self) -> usize {
        const ADDED: usize = 16;
        let part = |bytes: usize| if bytes == 0 { 0 } else { bytes + ADDED };
        let names = self.authors.iter().map(|author| part(author.name.len())).sum::<usize>();
        size_of::<Self>()
            + ADDED
            + part(size_of_val(&*self.tasks))
            + part(size_of_val(&*self.objects))
            + part(size_of_val(&*self.authors))
            + names
    }

    /// Frees the spare capacity of its lists.
    fn shrink(&mut self) {
        self.tasks.shrink_to_fit();
        self.objects.shrink_to_fit();
        self.authors.shrink_to_fit();
    }
}

/// What has changed since a reader's last view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    /// Exactly these changes, oldest first.
    Some(Vec<Arc<Touched>>),
    /// The reader is too far behind: everything may have changed.
    All,
}

/// The changes that some watcher has not read yet, limited by the memory that they take.
#[derive(Debug)]
pub struct Ring {
    past: VecDeque<Arc<Touched>>,
    /// `past` contains every change after this index.
    complete_after: u64,
    /// The number of watchers by the index up to which they have read.
    watchers: BTreeMap<u64, usize>,
    size: usize,
    limit: usize,
}

impl Ring {
    pub fn new(limit: usize) -> Self {
        Self { past: VecDeque::new(), complete_after: 0, watchers: BTreeMap::new(), size: 0, limit }
    }

    /// Keeps the changes after `index` for one more watcher.
    pub fn hold(&mut self, index: u64) {
        *self.watchers.entry(index).or_default() += 1;
    }

    /// Undoes [`Self::hold`].
    pub fn release(&mut self, index: u64) {
        match self.watchers.get_mut(&index) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.watchers.remove(&index)),
        }
        self.trim();
    }

    /// Forgets all changes: it is unknown what changed up to `index`.
    pub fn reset(&mut self, index: u64) {
        self.past.clear();
        self.size = 0;
        self.complete_after = index;
    }

    pub fn push(&mut self, mut touched: Touched) {
        if touched.is_empty() {
            return;
        }
        touched.shrink();
        self.size += touched.size();
        self.past.push_back(Arc::new(touched));
        self.trim();
    }

    fn trim(&mut self) {
        let read_by_all = self.watchers.keys().next().copied().unwrap_or(u64::MAX);
        while self.size > self.limit || self.past.front().is_some_and(|oldest| oldest.index <= read_by_all) {
            let Some(oldest) = self.past.pop_front() else { break };
            self.size -= oldest.size();
            self.complete_after = oldest.index;
        }
    }

    pub fn since(&self, index: u64) -> Changes {
        if index < self.complete_after {
            return Changes::All;
        }
        let start = self.past.partition_point(|touched| touched.index <= index);
        Changes::Some(self.past.range(start..).cloned().collect())
    }
}
