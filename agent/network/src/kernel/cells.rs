//! A lock for each sandbox or switch, which exists before the object is created and until it is removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A lock around an object that may not exist.
pub trait Cell: Default {
    fn is_empty(&mut self) -> bool;
}

impl<T> Cell for Mutex<Option<T>> {
    fn is_empty(&mut self) -> bool {
        self.lock().is_none()
    }
}

impl<T> Cell for tokio::sync::Mutex<Option<T>> {
    fn is_empty(&mut self) -> bool {
        self.get_mut().is_none()
    }
}

pub struct Cells<K, C>(Mutex<BTreeMap<K, Arc<C>>>);

impl<K: Ord + Clone, C: Cell> Cells<K, C> {
    pub fn new(cells: BTreeMap<K, Arc<C>>) -> Self {
        Self(Mutex::new(cells))
    }

    pub fn get(&self, key: &K) -> Option<Arc<C>> {
        self.0.lock().get(key).cloned()
    }

    /// The cell of `key`; a new one is empty.
    pub fn of(&self, key: &K) -> Arc<C> {
        self.0.lock().entry(key.clone()).or_default().clone()
    }

    /// Also forgets the empty cells that nobody uses. That cannot be done when a cell is emptied, because an earlier
    /// list may still refer to it.
    pub fn all(&self) -> Vec<(K, Arc<C>)> {
        let mut cells = self.0.lock();
        cells.retain(|_, cell| !Arc::get_mut(cell).is_some_and(C::is_empty));
        cells.iter().map(|(key, cell)| (key.clone(), cell.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_that_was_emptied_while_it_was_listed_is_forgotten() {
        let cells = Cells::<u8, Mutex<Option<()>>>::new(BTreeMap::new());
        let keys = || cells.all().into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        for key in [1, 2] {
            *cells.of(&key).lock() = Some(());
        }
        let listed = cells.all();
        *cells.of(&1).lock() = None;
        assert_eq!(keys(), [1, 2]);
        drop(listed);
        assert_eq!(keys(), [2]);
    }
}
