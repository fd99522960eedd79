//! Writes a version of the state as a stream of records, and reads it.
//!
//! Indexes and sums are not written, but rebuilt from the rows. The digest is written, to detect damage. Raft encrypts
//! snapshots and splits them into chunks.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use skep_proto::model::task::PodRestart;
use skep_proto::model::{Cluster, ClusterVolume, Config, Document, Network, Node, Secret, Service, Timestamp};

use super::codec::Encode;
use super::derived::Parts;
use super::digest::{self, Domain};
use super::entry::Kind;
use super::put::{mesh_ports, object_hash};
use super::refs::Reference;
use super::row::{Attached, TaskExtra, TaskRow};
use super::spec::SharedSpec;
use super::state::{AnsweredRequest, State};
use super::status::{Codes, Explanation};
use super::table::{Object, Table};

const MAGIC: &[u8; 8] = b"skepsnap";
const FORMAT: u8 = 1;
const COMPRESSION: i32 = 1;
/// Longest record, in bytes. A record contains at most one object, whose size is limited when it is created.
const MAX_RECORD: usize = 8 << 20;

/// Variants are only appended, as for changes.
#[derive(Serialize, Deserialize)]
enum Record {
    Head {
        index: u64,
        now_ms: u64,
        node_index: u16,
        digest: u64,
    },
    Object {
        kind: Kind,
        handle: u32,
        generation: NonZeroU32,
        bytes: Vec<u8>,
    },
    Allocation {
        kind: Kind,
        next: u32,
        free: Vec<(u32, NonZeroU32)>,
    },
    /// A spec that tasks were created from, with its service at that time.
    Spec {
        service: u32,
        version: u64,
        bytes: Vec<u8>,
    },
    Row {
        row: TaskRow,
        used: bool,
    },
    Extra {
        task: u32,
        extra: TaskExtra,
    },
    Blocked {
        service: u32,
        version: u64,
        text: String,
    },
    Cursor {
        network: u32,
        address: u32,
    },
    Request {
        id: u128,
        request: AnsweredRequest,
    },
    End,
    /// A removed node, and until when it is refused.
    Removed {
        node: u128,
        until_ms: u64,
    },
    /// The latest expiry of the certificates that were issued before the cluster's certificate lifetime changed.
    CertificatesUntil {
        ms: u64,
    },
    Attached {
        task: u32,
        attached: Attached,
    },
    /// The IPv6 address of a network that was allocated last.
    Cursor6 {
        network: u32,
        address: Ipv6Addr,
    },
    /// The IPv6 address that a plain container requests.
    Asked6 {
        task: u32,
        address: Ipv6Addr,
    },
    /// A task's IPv6 address on its first network.
    Address6 {
        task: u32,
        address: Ipv6Addr,
    },
    /// The pod of a restarted task.
    Pod {
        task: u32,
        pod: PodRestart,
    },
    /// `Extra` with codes.
    CodedExtra {
        task: u32,
        extra: TaskExtra,
        codes: Codes,
    },
    /// `Blocked` with a code.
    CodedBlocked {
        service: u32,
        version: u64,
        explanation: Explanation,
    },
}

pub fn write(state: &State, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(MAGIC)?;
    out.write_all(&[FORMAT])?;
    let mut out = zstd::stream::Encoder::new(out, COMPRESSION)?;
    let mut buffer = Vec::new();
    let mut put = |record: Record| -> io::Result<()> {
        buffer.clear();
        postcard::to_extend(&record, &mut buffer).map_err(io::Error::other)?;
        out.write_all(&u32::try_from(buffer.len()).map_err(io::Error::other)?.to_le_bytes())?;
        out.write_all(&buffer)
    };
    let State { index, now, node_index, digest, .. } = *state;
    put(Record::Head { index, now_ms: now.0, node_index, digest })?;
    write_table(&state.clusters, &mut put)?;
    write_table(&state.nodes, &mut put)?;
    write_table(&state.networks, &mut put)?;
    write_table(&state.services, &mut put)?;
    write_table(&state.secrets, &mut put)?;
    write_table(&state.configs, &mut put)?;
    // Write these tables only if they were ever used, so that managers that do not know documents or volumes can read
    // the snapshot.
    if state.documents.handles() > 0 {
        write_table(&state.documents, &mut put)?;
    }
    if state.volumes.handles() > 0 {
        write_table(&state.volumes, &mut put)?;
    }
    for ((service, version), spec) in &state.specs {
        put(Record::Spec { service: *service, version: *version, bytes: spec.service.encode().into() })?;
    }
    let has_free = state.rows.in_use() < state.rows.capacity();
    for (handle, row) in state.rows.iter_all() {
        put(Record::Row { row: *row, used: !has_free || state.rows.is_used(handle) })?;
    }
    for (task, extra) in &state.extras {
        let task = *task;
        let extra = (**extra).clone();
        put(match extra.codes.is_empty() {
            true => Record::Extra { task, extra },
            false => Record::CodedExtra { task, codes: extra.codes.clone(), extra },
        })?;
    }
    for (task, attached) in &state.attached {
        put(Record::Attached { task: *task, attached: (**attached).clone() })?;
    }
    for (&(service, version), explanation) in &state.blocked {
        put(match explanation.code.is_empty() {
            true => Record::Blocked { service, version, text: explanation.text.clone() },
            false => Record::CodedBlocked { service, version, explanation: (**explanation).clone() },
        })?;
    }
    for (task, address) in &state.addresses6 {
        put(Record::Address6 { task: *task, address: *address })?;
    }
    for (task, pod) in &state.pods {
        put(Record::Pod { task: *task, pod: *pod })?;
    }
    for (task, address) in &state.asked6 {
        put(Record::Asked6 { task: *task, address: *address })?;
    }
    for (network, address) in &state.cursors.v4 {
        put(Record::Cursor { network: *network, address: *address })?;
    }
    for (network, address) in &state.cursors.v6 {
        put(Record::Cursor6 { network: *network, address: *address })?;
    }
    for (id, request) in &state.requests {
        put(Record::Request { id: *id, request: (**request).clone() })?;
    }
    for (node, until_ms) in &state.removed {
        put(Record::Removed { node: *node, until_ms: *until_ms })?;
    }
    put(Record::CertificatesUntil { ms: state.certificates_until.0 })?;
    put(Record::End)?;
    out.finish()?.flush()
}

fn write_table<T: Object>(table: &Table<T>, put: &mut impl FnMut(Record) -> io::Result<()>) -> io::Result<()> {
    for (reference, object) in table.iter() {
        let handle = reference.handle();
        let generation = reference.generation();
        put(Record::Object { kind: T::KIND, handle, generation, bytes: object.encode().into() })?;
    }
    let (next, free) = table.allocation();
    put(Record::Allocation { kind: T::KIND, next, free })
}

fn broken(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads a state.
///
/// # Errors
/// When the bytes are no snapshot, were written by a newer release, or are damaged.
pub fn read(from: &mut dyn Read) -> io::Result<State> {
    let mut head = [0; MAGIC.len() + 1];
    from.read_exact(&mut head)?;
    if head[..MAGIC.len()] != *MAGIC {
        return Err(broken("not a snapshot of skep"));
    }
    if head[MAGIC.len()] != FORMAT {
        return Err(broken(format!(
            "the snapshot has format {}, this release reads {FORMAT}: upgrade this manager",
            head[MAGIC.len()]
        )));
    }
    let mut input = BufReader::new(zstd::stream::Decoder::new(from)?);
    let mut reader = Restore::default();
    while reader.take(next(&mut input)?)? {}
    reader.finish()
}

fn next(input: &mut impl BufRead) -> io::Result<Record> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_RECORD {
        return Err(broken(format!("a record of the snapshot claims {length} bytes")));
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    postcard::from_bytes(&bytes).map_err(broken)
}

#[derive(Default)]
struct Restore {
    state: State,
    expected: u64,
}

impl Restore {
    /// Processes one record. Returns false after the last one.
    fn take(&mut self, record: Record) -> io::Result<bool> {
        let state = &mut self.state;
        match record {
            Record::Head { index, now_ms, node_index, digest } => {
                state.index = index;
                state.now = Timestamp(now_ms);
                state.node_index = node_index;
                self.expected = digest;
            }
            Record::Object { kind, handle, generation, bytes } => {
                let xor = self.restore_object(kind, handle, generation, &bytes)?;
                self.state.digest ^= xor;
            }
            Record::Allocation { kind, next, free } => match kind {
                Kind::Cluster => state.clusters.restore_allocation(next, free),
                Kind::Node => state.nodes.restore_allocation(next, free),
                Kind::Service => state.services.restore_allocation(next, free),
                Kind::Network => state.networks.restore_allocation(next, free),
                Kind::Secret => state.secrets.restore_allocation(next, free),
                Kind::Config => state.configs.restore_allocation(next, free),
                Kind::Document => state.documents.restore_allocation(next, free),
                Kind::ClusterVolume => state.volumes.restore_allocation(next, free),
            },
            Record::Spec { service, version, bytes } => {
                let object = Arc::new(Service::decode(&bytes).map_err(broken)?);
                state.specs.insert((service, version), SharedSpec::of(&object));
            }
            Record::Row { row, used } => {
                let handle = state.rows.restore(row, used);
                if used {
                    state.digest ^= digest::of(Domain::Row, handle, row);
                }
            }
            Record::Extra { task, extra } => {
                state.digest ^= digest::of(Domain::Extra, task, &extra);
                state.extras.insert(task, Arc::new(extra));
            }
            Record::CodedExtra { task, extra, codes } => {
                return self.take(Record::Extra { task, extra: TaskExtra { codes, ..extra } });
            }
            Record::Attached { task, attached } => {
                state.digest ^= digest::of(Domain::Attached, task, &attached);
                state.attached.insert(task, Arc::new(attached));
            }
            Record::Blocked { service, version, text } => {
                state.set_blocked((service, version), Some(Explanation::without_code(&text)));
            }
            Record::CodedBlocked { service, version, explanation } => {
                state.set_blocked((service, version), Some(explanation));
            }
            Record::Cursor { network, address } => {
                state.restore_cursor(network, IpAddr::V4(address.into()));
            }
            Record::Cursor6 { network, address } => state.restore_cursor(network, IpAddr::V6(address)),
            Record::Asked6 { task, address } => state.ask_address6(task, address),
            Record::Address6 { task, address } => state.put_address6(task, address),
            Record::Pod { task, pod } => state.put_pod(task, pod),
            Record::Request { id, request } => {
                state.digest ^= digest::of(Domain::Request, id, request.at_ms);
                state.request_times.insert((request.at_ms, id));
                state.requests.insert(id, Arc::new(request));
            }
            Record::Removed { node, until_ms } => state.restore_removed(node, until_ms),
            Record::CertificatesUntil { ms } => state.certificates_until = Timestamp(ms),
            Record::End => return Ok(false),
        }
        Ok(true)
    }

    fn restore_object(&mut self, kind: Kind, handle: u32, generation: NonZeroU32, bytes: &[u8]) -> io::Result<u64> {
        fn into<T: Object>(table: &mut Table<T>, handle: u32, generation: NonZeroU32, bytes: &[u8]) -> io::Result<u64> {
            let hash = |h: u32, g: NonZeroU32, b: &Bytes| object_hash(T::KIND)(h, g, b);
            table.restore(handle, generation, bytes, hash).map_err(broken)
        }
        let state = &mut self.state;
        match kind {
            Kind::Cluster => into::<Cluster>(&mut state.clusters, handle, generation, bytes),
            Kind::Node => into::<Node>(&mut state.nodes, handle, generation, bytes),
            Kind::Service => into::<Service>(&mut state.services, handle, generation, bytes),
            Kind::Network => into::<Network>(&mut state.networks, handle, generation, bytes),
            Kind::Secret => into::<Secret>(&mut state.secrets, handle, generation, bytes),
            Kind::Config => into::<Config>(&mut state.configs, handle, generation, bytes),
            Kind::Document => into::<Document>(&mut state.documents, handle, generation, bytes),
            Kind::ClusterVolume => into::<ClusterVolume>(&mut state.volumes, handle, generation, bytes),
        }
    }

    fn finish(self) -> io::Result<State> {
        let mut state = self.state;
        state.rebuild_derived();
        if state.digest != self.expected {
            return Err(broken("the snapshot's digest is not that of its contents: it is damaged"));
        }
        Ok(state)
    }
}

impl State {
    /// Writes the state as a snapshot.
    ///
    /// # Errors
    /// The errors of `out`.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        write(self, out)
    }

    /// Rebuilds all indexes and sums from the rows and objects.
    pub(super) fn rebuild_derived(&mut self) {
        self.document_log = super::document_log::DocumentLog::after(self.index);
        self.derived = super::derived::Derived::default();
        let mut counts = std::collections::BTreeMap::<(u32, u64), u32>::new();
        for (handle, row) in self.rows.iter() {
            let extra = self.extras.get(&handle).cloned();
            let key = row.service.map(|s| (s.handle(), row.spec_version));
            let spec = key.and_then(|key| self.specs.get(&key));
            let address6 = self.addresses6.get(&handle).copied();
            self.derived.task(handle, None, Some(Parts { row, address6, extra: extra.as_deref() }), spec);
            if let Some(key) = key {
                *counts.entry(key).or_default() += 1;
            }
        }
        let keys: Vec<_> = self.specs.keys().copied().collect();
        for key in keys {
            if let Some(spec) = self.specs.get_mut(&key) {
                spec.tasks = counts.get(&key).copied().unwrap_or_default();
            }
        }
        self.derive_from_objects();
    }

    fn derive_from_objects(&mut self) {
        for (reference, node) in self.nodes.iter() {
            self.derived.node(reference.handle(), None, Some(node));
        }
        for network in self.networks.values() {
            self.derived.network(None, Some(network));
        }
        for (reference, service) in self.services.iter() {
            for vip in &service.endpoint.virtual_ips {
                if let Some(network) = self.networks.reference(vip.network) {
                    self.derived.addresses.insert(network, vip.address.addr());
                }
            }
            self.derived.add_routes(service, reference.handle());
            for port in mesh_ports(service) {
                self.derived.ingress_ports.insert(port, reference.handle());
            }
        }
    }

    /// Recomputes indexes, sums, counts of specs and the digest, and compares them. For tests and the simulation.
    ///
    /// # Errors
    /// Says what differs.
    pub fn check(&self) -> Result<(), String> {
        let mut again = self.clone();
        again.rebuild_derived();
        if again.derived != self.derived {
            return Err(format!(
                "indexes or sums differ from a recount: {:?} against {:?}",
                self.derived, again.derived
            ));
        }
        let tasks = |state: &Self| state.specs.values().map(|spec| spec.tasks).collect::<Vec<_>>();
        if tasks(&again) != tasks(self) {
            return Err("counts of tasks by spec differ from a recount".into());
        }
        let mut digest = 0;
        digest ^= self.rows.iter().fold(0, |sum, (h, row)| sum ^ digest::of(Domain::Row, h, row));
        digest ^= self.extras.iter().fold(0, |sum, (h, extra)| sum ^ digest::of(Domain::Extra, *h, &**extra));
        digest ^= self.attached.iter().fold(0, |sum, (h, one)| sum ^ digest::of(Domain::Attached, *h, &**one));
        digest ^= self.blocked.iter().fold(0, |sum, (key, text)| sum ^ digest::of(Domain::Blocked, *key, &**text));
        digest ^= self.asked6.iter().fold(0, |sum, (h, asked)| sum ^ digest::of(Domain::Asked6, *h, *asked));
        digest ^= self.addresses6.iter().fold(0, |sum, (h, own)| sum ^ digest::of(Domain::Address6, *h, *own));
        digest ^= self.pods.iter().fold(0, |sum, (h, pod)| sum ^ digest::of(Domain::Pod, *h, *pod));
        digest ^= self.cursors.digest();
        digest ^= self.requests.iter().fold(0, |sum, (id, r)| sum ^ digest::of(Domain::Request, *id, r.at_ms));
        digest ^= self.removed_digest();
        digest ^= self.clusters.hash() ^ self.nodes.hash() ^ self.services.hash();
        digest ^= self.networks.hash() ^ self.secrets.hash() ^ self.configs.hash() ^ self.documents.hash();
        digest ^= self.volumes.hash();
        if digest == self.digest { Ok(()) } else { Err("the rolling digest differs from a recount".into()) }
    }
}
