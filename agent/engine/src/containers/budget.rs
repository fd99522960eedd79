//! Holds containers to the node's [budget], and says which of them use it.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;
use skep_proto::model::engine::ContainerConfig;
use skep_proto::model::history::Origin;
use tokio::time::Instant;

use super::entry::Entry;
use super::{Containers, Inner, blocking};
use crate::runtime::budget::{self, ALL, BUILDS, Memory, Processes, Reserve};

/// How long a kill is reported, and how many of them.
pub const KILLS_SHOWN: Duration = Duration::from_secs(600);
const MAX_KILLS: usize = 8;

#[derive(Default)]
pub(super) struct Budget {
    reserve: OnceLock<Reserve>,
    /// Held while limits are written.
    writing: Mutex<()>,
    /// The latest of each kind, oldest first.
    kills: Mutex<VecDeque<(Instant, Kill)>>,
}

/// A process that the kernel has killed for lack of memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kill {
    pub owner: Owner,
    pub is_own_limit: bool,
}

/// What users know a container by.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Service(String),
    Container(String),
    Build,
}

#[derive(Debug, Clone, Default)]
pub struct BudgetUse {
    pub memory: Memory,
    /// Of all containers.
    pub memory_limit: Option<u64>,
    pub processes: Processes,
    pub processes_of_node: Processes,
    /// Of the containers that have a limit of their own.
    pub limited: Vec<Processes>,
    pub reserve: Reserve,
    /// The latest first.
    pub kills: Vec<Kill>,
}

/// A running container.
#[derive(Debug, Clone)]
pub struct Consumer {
    pub owner: Owner,
    pub memory: u64,
    pub processes: Processes,
}

/// Where a container writes.
pub struct Folders {
    pub name: String,
    pub layer: PathBuf,
    /// It has the layer and the logs.
    pub own: PathBuf,
    pub binds: Vec<PathBuf>,
}

impl Budget {
    fn kills(&self) -> MutexGuard<'_, VecDeque<(Instant, Kill)>> {
        self.kills.lock()
    }
}

impl Inner {
    /// Gives a container that is about to start the default limit of processes. Blocks.
    pub(super) fn add_default_limits(&self, config: &mut ContainerConfig) {
        if let Some(default) = self.default_processes() {
            let limits = config.resources.limits.get_or_insert_default();
            if limits.pids <= 0 {
                limits.pids = default.cast_signed();
            }
        }
    }

    fn default_processes(&self) -> Option<u64> {
        self.budget.reserve.get()?;
        budget::processes(&self.cgroups, ALL).limit.map(budget::processes_of_one)
    }

    fn enforce_budget(&self) -> io::Result<()> {
        let Some(reserve) = self.budget.reserve.get() else { return Ok(()) };
        let _one = self.budget.writing.lock();
        budget::enforce(&self.cgroups, *reserve)
    }
}

impl Containers {
    /// Keeps a budget from now on, also for the containers that run already.
    pub async fn keep_budget(&self, reserve: Reserve) -> io::Result<()> {
        self.inner.budget.reserve.get_or_init(|| reserve);
        let this = self.clone();
        blocking(move || {
            this.inner.enforce_budget()?;
            let Some(limit) = this.inner.default_processes() else { return Ok(()) };
            this.entries()
                .iter()
                .try_for_each(|entry| budget::limit_processes(&this.cgroups_of(entry), &entry.id.to_string(), limit))
        })
        .await
    }

    /// Adapts the limits to what the host and the containers use now.
    pub async fn update_budget(&self) -> io::Result<()> {
        let inner = self.inner.clone();
        blocking(move || inner.enforce_budget()).await
    }

    /// The parent cgroup for a step of a build, with the memory that is left now; empty on a node without a budget.
    pub async fn cgroup_of_builds(&self) -> io::Result<String> {
        if self.inner.budget.reserve.get().is_none() {
            return Ok(String::new());
        }
        let inner = self.inner.clone();
        blocking(move || {
            budget::create_builds(&inner.cgroups)?;
            inner.enforce_budget()?;
            Ok(inner.cgroups.path(BUILDS))
        })
        .await
    }

    /// The least of the limits of memory that hold for a step of a build, and whether it is the step's own.
    pub fn memory_of_step(&self, id: ContainerId) -> Option<(u64, bool)> {
        let entry = self.entry(id).ok()?;
        let own = entry.read(|record| Some(record.config.resources.limits.as_ref()?.memory.cast_unsigned()));
        let shared = budget::memory_limit(&self.cgroups_of(&entry), ALL);
        own.map(|limit| (limit, true)).into_iter().chain(shared.map(|limit| (limit, false))).min()
    }

    /// Whether its last run failed after it had met a limit of processes.
    pub fn is_out_of_processes(&self, id: ContainerId) -> bool {
        self.entry(id).is_ok_and(|entry| entry.progress.borrow().is_out_of_processes)
    }

    /// Blocks.
    pub fn budget_use(&self) -> io::Result<BudgetUse> {
        let cgroups = &self.inner.cgroups;
        self.inner.budget.kills().retain(|(at, _)| at.elapsed() < KILLS_SHOWN);
        let kills = self.inner.budget.kills().iter().rev().map(|(_, kill)| kill.clone()).collect();
        let mut limited = self.entries();
        limited.retain(|entry| {
            entry.read(|record| record.config.resources.limits.as_ref().is_some_and(|own| own.pids > 0))
        });
        Ok(BudgetUse {
            limited: limited
                .iter()
                .map(|entry| budget::processes(&self.cgroups_of(entry), &entry.id.to_string()))
                .collect(),
            reserve: self.inner.budget.reserve.get().copied().unwrap_or_default(),
            memory: budget::memory(cgroups)?,
            memory_limit: budget::memory_limit(cgroups, ALL),
            processes: budget::processes(cgroups, ALL),
            processes_of_node: budget::processes_of_node(),
            kills,
        })
    }

    /// Blocks.
    pub fn consumers(&self) -> Vec<Consumer> {
        let running = self.entries().into_iter().filter(|entry| entry.read(|record| record.state.pid != 0));
        running
            .map(|entry| {
                let cgroups = self.cgroups_of(&entry);
                let name = entry.id.to_string();
                Consumer {
                    owner: self.owner(&entry),
                    memory: budget::demand(&cgroups, &name).held,
                    processes: budget::processes(&cgroups, &name),
                }
            })
            .collect()
    }

    pub fn folders(&self) -> Vec<Folders> {
        self.entries()
            .into_iter()
            .map(|entry| {
                let container = entry.view();
                let binds = container.mounts.into_iter().filter(|mount| mount.kind == "bind" && mount.writable);
                let binds = binds.map(|mount| mount.source).collect();
                Folders { name: container.config.name, layer: entry.paths.upper(), own: entry.paths.dir.clone(), binds }
            })
            .collect()
    }

    /// Call it while the container has its cgroup.
    pub(super) fn note_kill(&self, entry: &Entry) {
        let is_own_limit = budget::has_met_own_limit(&self.cgroups_of(entry), &entry.id.to_string());
        let kill = Kill { owner: self.owner(entry), is_own_limit };
        if is_own_limit && !matches!(kill.owner, Owner::Service(_)) {
            // Its client has set that limit, and sees the result.
            return;
        }
        let mut kills = self.inner.budget.kills();
        kills.retain(|(_, earlier)| *earlier != kill);
        if kills.len() == MAX_KILLS {
            kills.pop_front();
        }
        kills.push_back((Instant::now(), kill));
    }

    fn owner(&self, entry: &Entry) -> Owner {
        entry.read(|record| match Origin::of(&record.config) {
            Some(origin) => Owner::Service(origin.service),
            None if record.config.cgroup.parent == self.inner.cgroups.path(BUILDS) => Owner::Build,
            None => Owner::Container(record.config.name.clone()),
        })
    }
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Service(name) => write!(f, "service {name}"),
            Self::Container(name) => write!(f, "container {name}"),
            Self::Build => f.write_str("a build"),
        }
    }
}
