//! Objects as clients have read them.
//!
//! An update names the version that it is based on. The cluster's own writes (addresses, ports, progress of an update)
//! also raise that version, a few milliseconds after an object was created. They are no conflict: only another spec is.
//!
//! The manager that answered the read remembers a hash of the spec, in memory. An update through another manager is
//! checked by its version alone; if it is refused, the client reads the object again.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use skep_proto::model::Version;

use crate::store::{Object, RawId};

/// Readings that are remembered of each kind.
const MAX_REMEMBERED: usize = 4096;

type Key = (u128, Version);

/// What clients have read of one kind of object.
pub struct Readings<T> {
    encode_spec: fn(&T) -> Bytes,
    /// Has a secret key, so a client cannot choose two specs with the same hash.
    hasher: RandomState,
    remembered: Mutex<Remembered>,
}

#[derive(Default)]
struct Remembered {
    hashes: HashMap<Key, u64>,
    /// Oldest first.
    order: VecDeque<Key>,
}

fn key<T: Object>(object: &T, version: Version) -> Key {
    let RawId(id) = object.id().into();
    (id, version)
}

impl<T: Object> Readings<T> {
    /// `encode_spec` must return equal bytes for equal specs.
    pub fn new(encode_spec: fn(&T) -> Bytes) -> Self {
        Self { encode_spec, hasher: RandomState::new(), remembered: Mutex::default() }
    }

    /// Remembers objects that a client is shown.
    pub fn note<'a>(&self, objects: impl IntoIterator<Item = &'a Arc<T>>)
    where
        T: 'a,
    {
        let mut remembered = self.remembered.lock();
        // The end of a longer list would evict its beginning, and each list would be hashed again.
        for object in objects.into_iter().take(MAX_REMEMBERED) {
            let key = key(&**object, object.meta().version);
            if remembered.hashes.contains_key(&key) {
                continue;
            }
            if remembered.order.len() == MAX_REMEMBERED
                && let Some(oldest) = remembered.order.pop_front()
            {
                remembered.hashes.remove(&oldest);
            }
            remembered.hashes.insert(key, self.hash(object));
            remembered.order.push_back(key);
        }
    }

    /// Whether the spec that a client read at version `at` is still in force.
    pub fn is_in_force(&self, current: &T, at: Version) -> bool {
        let remembered = self.remembered.lock();
        current.meta().version == at || remembered.hashes.get(&key(current, at)) == Some(&self.hash(current))
    }

    fn hash(&self, object: &T) -> u64 {
        self.hasher.hash_one((self.encode_spec)(object))
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::service::Endpoint;
    use skep_proto::model::{Annotations, Meta, Service, ServiceId, ServiceMode, ServiceSpec, TaskSpec};

    use super::*;

    fn service(version: u64, replicas: u64) -> Arc<Service> {
        let spec = ServiceSpec {
            annotations: Annotations::default(),
            task: TaskSpec::default(),
            mode: ServiceMode::Replicated { replicas },
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: None,
        };
        Arc::new(Service {
            id: ServiceId(7),
            meta: Meta { version: Version(version), ..Meta::default() },
            spec,
            spec_version: 0,
            previous: None,
            endpoint: Endpoint::default(),
            update_status: None,
            pending_delete: false,
            runs: None,
            canary: None,
            decision: None,
            clearance: None,
        })
    }

    fn readings() -> Readings<Service> {
        Readings::new(|service| skep_wire::convert::encode(&service.spec))
    }

    #[test]
    fn a_reading_does_not_keep_its_object_in_memory() {
        let readings = readings();
        let read = service(4, 1);
        readings.note([&read]);
        assert_eq!(Arc::strong_count(&read), 1);
    }

    #[test]
    fn only_another_spec_is_a_conflict() {
        let readings = readings();
        readings.note([&service(4, 1)]);
        assert!(readings.is_in_force(&service(5, 1), Version(4)), "the allocator wrote it");
        assert!(!readings.is_in_force(&service(5, 2), Version(4)), "it was scaled");
        assert!(!readings.is_in_force(&service(5, 1), Version(3)), "no client read that version here");
        assert!(readings.is_in_force(&service(5, 1), Version(5)));
    }

    #[test]
    fn the_oldest_readings_are_forgotten() {
        let readings = readings();
        (1..=MAX_REMEMBERED as u64 + 1).for_each(|version| readings.note([&service(version, 1)]));
        let is_known = |version| readings.is_in_force(&service(0, 1), Version(version));
        assert!(!is_known(1) && is_known(2));
    }
}
