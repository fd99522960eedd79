//! Tables of whole objects (services, nodes, networks, …). Each table has at most about ten thousand objects, so it is
//! a map of `Arc`s.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use skep_proto::model::id::prefix_range;
use skep_proto::model::{Cluster, ClusterVolume, Config, Document, Meta, Network, Node, Secret, Service};
use skep_proto::model::{ClusterId, ConfigId, DocumentId, NetworkId, NodeId, SecretId, ServiceId, VolumeId};

use super::codec::{CodecError, Encode};
use super::entry::Kind;
use super::reads;
use super::refs::{
    ClusterRef, ConfigRef, DocumentRef, NetworkRef, NodeRef, Reference, SecretRef, ServiceRef, VolumeRef,
};

/// A kind of whole object.
pub trait Object: Encode + Sized {
    type Id: Copy + Into<RawId>;
    type Ref: Reference;
    /// The kind in entries of the log.
    const KIND: Kind;
    fn id(&self) -> Self::Id;
    /// The name that no other object of the kind may have. `None` for nodes, whose names need not be unique, and for an
    /// object that is being removed, so that its name can be reused at once.
    fn unique_name(&self) -> Option<&str>;
    /// Version and times, which `apply` sets.
    fn meta(&self) -> &Meta;
    fn meta_mut(&mut self) -> &mut Meta;
}

/// The 128 bits of any id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RawId(pub u128);

impl std::fmt::Display for RawId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // All kinds of ids have the same text form.
        ClusterId(self.0).fmt(f)
    }
}

macro_rules! objects {
    ($($kind:ident, $id:ident, $reference:ident, |$o:ident| $name:expr;)+) => {$(
        impl From<$id> for RawId {
            fn from(id: $id) -> Self {
                Self(id.0)
            }
        }

        impl Object for $kind {
            type Id = $id;
            type Ref = $reference;
            const KIND: Kind = Kind::$kind;
            fn id(&self) -> $id {
                self.id
            }
            fn unique_name(&self) -> Option<&str> {
                let $o = self;
                $name
            }
            fn meta(&self) -> &Meta {
                &self.meta
            }
            fn meta_mut(&mut self) -> &mut Meta {
                &mut self.meta
            }
        }
    )+};
}

objects! {
    Service, ServiceId, ServiceRef, |o| (!o.pending_delete).then_some(o.spec.annotations.name.as_str());
    Network, NetworkId, NetworkRef, |o| (!o.pending_delete).then_some(o.spec.annotations.name.as_str());
    Secret, SecretId, SecretRef, |o| Some(o.spec.annotations.name.as_str());
    Config, ConfigId, ConfigRef, |o| Some(o.spec.annotations.name.as_str());
    Document, DocumentId, DocumentRef, |o| Some(o.path.as_str());
    ClusterVolume, VolumeId, VolumeRef, |o| Some(o.path.as_str());
    Node, NodeId, NodeRef, |_o| None;
    Cluster, ClusterId, ClusterRef, |o| Some(o.spec.annotations.name.as_str());
}

#[derive(Debug)]
pub(super) struct Slot<T> {
    generation: NonZeroU32,
    hash: u64,
    value: Arc<T>,
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Self { generation: self.generation, hash: self.hash, value: self.value.clone() }
    }
}

/// Compares by pointer. Each change creates a new value, so two versions of a table can be compared without reading
/// their objects.
impl<T> PartialEq for Slot<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.value, &other.value)
    }
}

/// All objects of a kind, by handle, id and name. A clone is cheap and never changes.
#[derive(Debug)]
pub struct Table<T> {
    slots: OrdMap<u32, Slot<T>>,
    /// Freed positions, with their next generation.
    free: OrdMap<u32, NonZeroU32>,
    next: u32,
    ids: OrdMap<u128, u32>,
    names: OrdMap<Arc<str>, u32>,
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self {
            slots: self.slots.clone(),
            free: self.free.clone(),
            next: self.next,
            ids: self.ids.clone(),
            names: self.names.clone(),
        }
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { slots: OrdMap::new(), free: OrdMap::new(), next: 0, ids: OrdMap::new(), names: OrdMap::new() }
    }
}

/// The objects of a table that meet a condition. Each update checks only the objects that have changed.
#[derive(Debug)]
pub struct Matching<T> {
    seen: Table<T>,
    handles: BTreeSet<u32>,
}

impl<T> Default for Matching<T> {
    fn default() -> Self {
        Self { seen: Table::default(), handles: BTreeSet::new() }
    }
}

impl<T: Object> Matching<T> {
    /// The condition must be the same in each call.
    pub fn update(&mut self, table: &Table<T>, matches: fn(&T) -> bool) {
        for handle in table.changed_since(&self.seen) {
            if table.at(handle).is_some_and(|object| matches(object)) {
                self.handles.insert(handle);
            } else {
                self.handles.remove(&handle);
            }
        }
        self.seen = table.clone();
    }

    /// The matching objects, in the order of their handles.
    pub fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.handles.iter().filter_map(|handle| self.seen.at(*handle))
    }
}

impl<T: Object> Table<T> {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Number of handles that were ever in use: the length of a column by handle.
    pub fn handles(&self) -> usize {
        self.next as usize
    }

    pub fn get(&self, id: T::Id) -> Option<&Arc<T>> {
        self.by_raw_id(id.into().0)
    }

    /// The object with this name that is not being removed.
    pub fn named(&self, name: &str) -> Option<&Arc<T>> {
        self.at(*self.names.get(name)?)
    }

    /// Objects whose name starts with `prefix`, in the order of their names.
    pub fn named_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<T>> + 'a {
        let from = (std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded);
        let found = self.names.range::<_, str>(from).take_while(move |(name, _)| name.starts_with(prefix));
        found.filter_map(|(_, handle)| self.at(*handle))
    }

    /// Objects whose id starts with `prefix`, in the order of their ids.
    pub fn by_prefix(&self, prefix: &str) -> impl Iterator<Item = &Arc<T>> + '_ {
        let range = prefix_range(prefix);
        let found = range.into_iter().flat_map(|range| self.ids.range(range));
        found.filter_map(|(_, handle)| self.at(*handle))
    }

    pub fn reference(&self, id: T::Id) -> Option<T::Ref> {
        let handle = *self.ids.get(&id.into().0)?;
        Some(T::Ref::new(handle, self.slots.get(&handle)?.generation))
    }

    /// The object of a reference, unless it was deleted.
    pub fn lookup(&self, reference: T::Ref) -> Option<&Arc<T>> {
        reads::note(1);
        let slot = self.slots.get(&reference.handle())?;
        (slot.generation == reference.generation()).then_some(&slot.value)
    }

    pub fn at(&self, handle: u32) -> Option<&Arc<T>> {
        reads::note(1);
        self.slots.get(&handle).map(|slot| &slot.value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (T::Ref, &Arc<T>)> + '_ {
        reads::note(self.len());
        self.slots.iter().map(|(handle, slot)| (T::Ref::new(*handle, slot.generation), &slot.value))
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<T>> + '_ {
        reads::note(self.len());
        self.slots.iter().map(|(_, slot)| &slot.value)
    }

    /// The handles whose objects were created, changed or deleted since an earlier version of this table. The cost
    /// depends only on the number of changes, because the versions share everything else.
    pub fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = u32> + 'a {
        earlier.slots.diff(&self.slots).map(|item| match item {
            DiffItem::Add(handle, _) | DiffItem::Remove(handle, _) | DiffItem::Update { new: (handle, _), .. } => {
                *handle
            }
        })
    }

    pub fn by_raw_id(&self, id: u128) -> Option<&Arc<T>> {
        self.at(*self.ids.get(&id)?)
    }

    pub(super) fn raw_reference(&self, id: u128) -> Option<T::Ref> {
        let handle = *self.ids.get(&id)?;
        Some(T::Ref::new(handle, self.slots.get(&handle)?.generation))
    }

    /// Stores a new or changed object. Returns its reference, and the value by which the digest changes (XOR).
    pub(super) fn put(&mut self, value: T, hash: impl FnOnce(u32, NonZeroU32, &Bytes) -> u64) -> (T::Ref, u64) {
        let id = value.id().into().0;
        let (handle, generation, old) = match self.ids.get(&id).copied() {
            Some(handle) => {
                let slot = self.slots.get(&handle).expect("an indexed id has a slot");
                (handle, slot.generation, Some((slot.hash, slot.value.clone())))
            }
            None => {
                let (handle, generation) = self.take_free();
                (handle, generation, None)
            }
        };
        let mut xor = 0;
        if let Some((old_hash, old)) = old {
            xor ^= old_hash;
            self.drop_name(&old, handle);
        }
        let hash = hash(handle, generation, &value.encode());
        if let Some(name) = value.unique_name() {
            self.names.insert(name.into(), handle);
        }
        self.ids.insert(id, handle);
        self.slots.insert(handle, Slot { generation, hash, value: Arc::new(value) });
        (T::Ref::new(handle, generation), xor ^ hash)
    }

    /// Deletes an object. Returns its reference, and the value by which the digest changes (XOR).
    pub(super) fn remove(&mut self, id: u128) -> Option<(T::Ref, u64)> {
        let handle = self.ids.remove(&id)?;
        let slot = self.slots.remove(&handle).expect("an indexed id has a slot");
        self.drop_name(&slot.value, handle);
        self.free.insert(handle, slot.generation.saturating_add(1));
        Some((T::Ref::new(handle, slot.generation), slot.hash))
    }

    fn drop_name(&mut self, old: &T, handle: u32) {
        if let Some(name) = old.unique_name()
            && self.names.get(name) == Some(&handle)
        {
            self.names.remove(name);
        }
    }

    fn take_free(&mut self) -> (u32, NonZeroU32) {
        if let Some((handle, generation)) = self.free.get_min().copied() {
            self.free.remove(&handle);
            (handle, generation)
        } else {
            let handle = self.next;
            self.next += 1;
            (handle, NonZeroU32::MIN)
        }
    }

    /// The objects' part of the digest.
    pub(super) fn hash(&self) -> u64 {
        self.slots.values().fold(0, |sum, slot| sum ^ slot.hash)
    }

    /// What a snapshot contains besides the objects: the next handle and the freed ones.
    pub(super) fn allocation(&self) -> (u32, Vec<(u32, NonZeroU32)>) {
        (self.next, self.free.iter().map(|(handle, generation)| (*handle, *generation)).collect())
    }

    pub(super) fn restore_allocation(&mut self, next: u32, free: Vec<(u32, NonZeroU32)>) {
        self.next = next;
        self.free = free.into_iter().collect();
    }

    pub(super) fn restore(
        &mut self,
        handle: u32,
        generation: NonZeroU32,
        bytes: &[u8],
        hash: impl FnOnce(u32, NonZeroU32, &Bytes) -> u64,
    ) -> Result<u64, CodecError> {
        let value = T::decode(bytes)?;
        let hash = hash(handle, generation, &value.encode());
        if let Some(name) = value.unique_name() {
            self.names.insert(name.into(), handle);
        }
        self.ids.insert(value.id().into().0, handle);
        self.slots.insert(handle, Slot { generation, hash, value: Arc::new(value) });
        Ok(hash)
    }
}
