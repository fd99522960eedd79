//! Changes to the file.

use bytes::Bytes;
use ipnet::IpNet;
use redb::{Database, ReadableTable};
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::session::{AssignedSpec, AssignedTask, ManagerPeer, SpecKey, StatusReport};
use skep_proto::model::view::{EndpointView, OverlayNetwork, Peer, ServiceView};
use skep_proto::model::{TaskId, TaskState};
use skep_wire::convert::{WireForm, encode};

use super::Rows;

/// Key of the infrastructure range: the subnet of the nodes' own addresses.
pub(super) const INFRA: &str = "infra";
pub(super) const MOVABLE: &str = "movable volumes";

/// A table of the file. Keys are ids, in [`Table::Meta`] words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Table {
    /// Format and latest index as numbers, the infrastructure range and the movable volumes as text.
    Meta,
    Managers,
    /// A byte, then the task. The byte is 1 when the task is no longer assigned and is being removed.
    Tasks,
    Specs,
    /// Statuses that the managers have not confirmed: the rank of the state as a byte, then the status.
    Statuses,
    Peers,
    Networks,
    Services,
    /// Tasks that receive traffic.
    Endpoints,
    /// Of Kubernetes, by name.
    Namespaces,
}

impl Table {
    pub(super) fn rows(self) -> Rows {
        Rows::new(match self {
            Self::Meta => "meta",
            Self::Managers => "managers",
            Self::Tasks => "tasks",
            Self::Specs => "specs",
            Self::Statuses => "statuses",
            Self::Peers => "peers",
            Self::Networks => "networks",
            Self::Services => "services",
            Self::Endpoints => "endpoints",
            Self::Namespaces => "namespaces",
        })
    }
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    Put {
        table: Table,
        key: Vec<u8>,
        value: Bytes,
    },
    Delete {
        table: Table,
        key: Vec<u8>,
    },
    /// Removes all rows.
    Clear(Table),
    /// Removes the status of a task unless its state is later than `up_to`: a newer one may have been written
    /// meanwhile.
    ForgetStatus {
        task: TaskId,
        up_to: TaskState,
    },
}

impl Write {
    pub fn number(key: &str, value: u64) -> Self {
        Self::Put { table: Table::Meta, key: key.into(), value: Bytes::copy_from_slice(&value.to_be_bytes()) }
    }

    /// Sets the infrastructure range.
    pub fn infra(range: Option<IpNet>) -> Self {
        let key = INFRA.into();
        match range {
            Some(range) => Self::Put { table: Table::Meta, key, value: range.to_string().into() },
            None => Self::Delete { table: Table::Meta, key },
        }
    }

    pub fn movable(volumes: &[String]) -> Self {
        Self::Put { table: Table::Meta, key: MOVABLE.into(), value: volumes.join("\n").into() }
    }

    pub fn status(report: &StatusReport) -> Self {
        let value = with_byte(rank(report.status.state), report);
        Self::Put { table: Table::Statuses, key: id(report.task.0), value }
    }

    /// `gone`: the managers no longer assign the task, and it is being removed.
    pub fn task(task: &AssignedTask, gone: bool) -> Self {
        Self::Put { table: Table::Tasks, key: id(task.id.0), value: with_byte(u8::from(gone), task) }
    }

    pub fn spec(spec: &AssignedSpec) -> Self {
        Self::Put { table: Table::Specs, key: spec_key(spec.key), value: encode(spec) }
    }

    pub fn manager(manager: &ManagerPeer) -> Self {
        Self::Put { table: Table::Managers, key: id(manager.node.0), value: encode(manager) }
    }

    pub fn peer(peer: &Peer) -> Self {
        Self::Put { table: Table::Peers, key: id(peer.node.0), value: encode(peer) }
    }

    pub fn network(network: &OverlayNetwork) -> Self {
        Self::Put { table: Table::Networks, key: id(network.id.0), value: encode(network) }
    }

    pub fn service(service: &ServiceView) -> Self {
        Self::Put { table: Table::Services, key: id(service.id.0), value: encode(service) }
    }

    pub fn endpoint(endpoint: &EndpointView) -> Self {
        Self::Put { table: Table::Endpoints, key: id(endpoint.task.0), value: encode(endpoint) }
    }

    pub fn namespace(namespace: &Namespace) -> Self {
        Self::Put { table: Table::Namespaces, key: namespace.name.clone().into(), value: encode(namespace) }
    }

    pub fn delete(table: Table, key: u128) -> Self {
        Self::Delete { table, key: id(key) }
    }

    pub fn delete_spec(key: SpecKey) -> Self {
        Self::Delete { table: Table::Specs, key: spec_key(key) }
    }
}

fn id(id: u128) -> Vec<u8> {
    id.to_be_bytes().to_vec()
}

fn spec_key(key: SpecKey) -> Vec<u8> {
    [&key.service.0.to_be_bytes()[..], &key.version.to_be_bytes()].concat()
}

fn with_byte<T: WireForm>(byte: u8, value: &T) -> Bytes {
    [&[byte][..], &encode(value)].concat().into()
}

/// Position of a state in the order of states. It is stored on disk, so that it must never change.
fn rank(state: TaskState) -> u8 {
    TaskState::ALL.iter().position(|other| *other == state).and_then(|at| u8::try_from(at).ok()).unwrap_or(u8::MAX)
}

/// Applies `writes` in order, in one transaction.
pub(super) fn commit(database: &Database, writes: &[Write]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    for write in writes {
        match write {
            Write::Put { table, key, value } => {
                transaction.open_table(table.rows())?.insert(&key[..], &value[..])?;
            }
            Write::Delete { table, key } => {
                transaction.open_table(table.rows())?.remove(&key[..])?;
            }
            Write::Clear(table) => {
                transaction.delete_table(table.rows())?;
            }
            Write::ForgetStatus { task, up_to } => {
                let mut rows = transaction.open_table(Table::Statuses.rows())?;
                let key = id(task.0);
                let known =
                    rows.get(&key[..])?.is_some_and(|row| row.value().first().is_none_or(|r| *r <= rank(*up_to)));
                if known {
                    rows.remove(&key[..])?;
                }
            }
        }
    }
    transaction.commit()?;
    Ok(())
}
