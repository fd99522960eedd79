//! Reads the file at the start.

use std::collections::BTreeMap;
use std::sync::Arc;

use redb::{Database, ReadableDatabase, ReadableTable, TableError};
use skep_proto::model::TaskId;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::session::{AssignedSpec, AssignedTask, ManagerPeer, StatusReport};
use skep_proto::model::view::{EndpointView, NetworkView, OverlayNetwork, Peer, ServiceView};
use skep_wire::convert::{WireForm, decode};
use tracing::error;

use super::Table;
use super::write::INFRA;
use super::write::MOVABLE;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Loaded {
    /// Index of the latest assignments; 0 without any.
    pub index: u64,
    /// Data is missing: the managers must send all assignments again.
    pub incomplete: bool,
    pub managers: Vec<ManagerPeer>,
    /// Assigned tasks; `true` for those that the managers no longer assign and that are being removed.
    pub tasks: BTreeMap<TaskId, (AssignedTask, bool)>,
    pub specs: Vec<AssignedSpec>,
    /// Statuses that the managers may not have.
    pub statuses: BTreeMap<TaskId, StatusReport>,
    pub view: NetworkView,
    /// See [`super::assignment_set::AssignmentSet::movable`].
    pub movable: Vec<String>,
}

/// The format of the file; `None` for a new file.
pub(super) fn format(database: &Database) -> Result<Option<u64>, redb::Error> {
    number(database, "format")
}

/// Reads the whole file. After an unreadable row the managers must send all assignments again.
pub(super) fn load(database: &Database) -> Result<Loaded, redb::Error> {
    let mut reader = Reader { database, damaged: false };
    let specs = reader.values::<AssignedSpec>(Table::Specs)?;
    let tasks = reader
        .flagged::<AssignedTask>(Table::Tasks)?
        .into_iter()
        .map(|(gone, task)| (task.id, (task, gone != 0)))
        .collect();
    let statuses =
        reader.flagged::<StatusReport>(Table::Statuses)?.into_iter().map(|(_, report)| (report.task, report)).collect();
    let namespaces = reader.values::<Namespace>(Table::Namespaces)?;
    let view = NetworkView {
        namespaces: namespaces.into_iter().map(|namespace| (namespace.name.clone(), Arc::new(namespace))).collect(),
        infra: text(database, INFRA)?.and_then(|range| range.parse().ok()),
        peers: reader.values::<Peer>(Table::Peers)?.into_iter().map(|peer| (peer.node, peer)).collect(),
        networks: reader.values::<OverlayNetwork>(Table::Networks)?.into_iter().map(|n| (n.id, n)).collect(),
        services: reader.values::<ServiceView>(Table::Services)?.into_iter().map(|s| (s.id, s)).collect(),
        endpoints: reader.values::<EndpointView>(Table::Endpoints)?.into_iter().map(|e| (e.task, e)).collect(),
    };
    let managers = reader.values::<ManagerPeer>(Table::Managers)?;
    let index = number(database, "index")?.unwrap_or(0);
    let movable = text(database, MOVABLE)?.unwrap_or_default().lines().map(str::to_owned).collect();
    Ok(Loaded { index, incomplete: reader.damaged, managers, tasks, specs, statuses, view, movable })
}

struct Reader<'a> {
    database: &'a Database,
    damaged: bool,
}

impl Reader<'_> {
    fn values<T: WireForm>(&mut self, table: Table) -> Result<Vec<T>, redb::Error> {
        let rows = rows(self.database, table)?;
        Ok(rows.iter().filter_map(|row| self.value(table, row)).collect())
    }

    /// Rows that begin with a byte of their own.
    fn flagged<T: WireForm>(&mut self, table: Table) -> Result<Vec<(u8, T)>, redb::Error> {
        let rows = rows(self.database, table)?;
        let split = rows.iter().map(|row| row.split_first().unwrap_or((&0, &[])));
        Ok(split.filter_map(|(byte, row)| Some((*byte, self.value(table, row)?))).collect())
    }

    fn value<T: WireForm>(&mut self, table: Table, row: &[u8]) -> Option<T> {
        match decode(row) {
            Ok(value) => Some(value),
            Err(error) => {
                error!(?table, error = %skep_proto::chain(&error), "a row of the local state is damaged; the managers will send all assignments again");
                self.damaged = true;
                None
            }
        }
    }
}

fn rows(database: &Database, table: Table) -> Result<Vec<Vec<u8>>, redb::Error> {
    let transaction = database.begin_read()?;
    match transaction.open_table(table.rows()) {
        Ok(rows) => rows.iter()?.map(|row| Ok(row?.1.value().to_vec())).collect(),
        Err(TableError::TableDoesNotExist(_)) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn number(database: &Database, key: &str) -> Result<Option<u64>, redb::Error> {
    Ok(meta(database, key)?.and_then(|row| row.try_into().ok().map(u64::from_be_bytes)))
}

fn text(database: &Database, key: &str) -> Result<Option<String>, redb::Error> {
    Ok(meta(database, key)?.and_then(|row| String::from_utf8(row).ok()))
}

fn meta(database: &Database, key: &str) -> Result<Option<Vec<u8>>, redb::Error> {
    let transaction = database.begin_read()?;
    let rows = match transaction.open_table(Table::Meta.rows()) {
        Ok(rows) => rows,
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    Ok(rows.get(key.as_bytes())?.map(|row| row.value().to_vec()))
}
