//! The only writer of the state, driven by Raft.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;

use super::Entry;
use super::State;
use super::Touched;
use super::snapshot;
use super::view::Store;
use crate::raft::machine::{Halt, Machine, SnapshotSource};

/// Applies entries to the state and publishes versions of it.
#[derive(Default)]
pub struct Replica {
    state: State,
    touched: Touched,
    /// The index of an entry that has raised the cluster version, until it is published.
    version_risen_at: Option<u64>,
    store: Arc<Store>,
}

impl Replica {
    /// Creates an empty state, and the store that publishes it.
    pub fn new() -> (Self, Arc<Store>) {
        let replica = Self::default();
        let store = Arc::clone(&replica.store);
        (replica, store)
    }
}

impl Machine for Replica {
    fn apply(&mut self, index: u64, payload: &[u8]) -> Result<Bytes, Halt> {
        let entry = Entry::decode(payload).map_err(|error| Halt(error.to_string()))?;
        self.touched.index = index;
        let version = self.state.cluster_version();
        let outcomes = self.state.apply(index, &entry, &mut self.touched);
        if version.is_some() && self.state.cluster_version() > version {
            self.version_risen_at = Some(index);
        }
        let reply =
            postcard::to_vec(&outcomes).expect("writing to memory cannot fail and every type has a known length");
        Ok(reply.into())
    }

    fn publish(&mut self) {
        let touched = std::mem::take(&mut self.touched);
        self.store.publish(self.state.clone(), Some(touched));
        if let Some(index) = self.version_risen_at.take() {
            self.store.publish_version_rise(index);
        }
    }

    fn snapshot(&self) -> Box<dyn SnapshotSource> {
        Box::new(Version(self.state.clone()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.state = snapshot::read(from)?;
        self.touched = Touched::default();
        self.store.publish(self.state.clone(), None);
        Ok(())
    }
}

struct Version(State);

impl SnapshotSource for Version {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        snapshot::write(&self.0, out)
    }
}
