//! One container in memory: its record, its subscribers, and the lock that serializes operations on it.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;
use skep_proto::model::engine::{Container, ContainerRestart, ContainerState, ContainerStatus, OverlayDirs};
use skep_proto::model::{ContainerId, Health, Timestamp};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::filesystem::Views;
use super::flushed_copy::FlushedCopy;
use super::record::Record;
use super::run::Paths;
use super::streams::ClientStreams;
use super::{ContainerError, StartOptions};
use crate::runtime::health;

/// What clients that wait for a container look at.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// A process of it runs.
    pub running: bool,
    /// Between two runs of its restart policy.
    pub restarting: bool,
    /// Number of runs that have ended.
    pub exits: u64,
    /// Exit code and error text of the last run.
    pub last: (i32, String),
    /// Some output of the last run is missing in the log.
    pub is_log_incomplete: bool,
    /// The last run failed after it had met a limit of processes.
    pub is_out_of_processes: bool,
    pub removed: bool,
}

pub struct Entry {
    pub id: ContainerId,
    pub paths: Paths,
    /// Held by every operation that changes the container's processes.
    pub run_state: tokio::sync::Mutex<RunState>,
    pub progress: watch::Sender<Progress>,
    /// Number of freezes of its volumes. The restart policy waits for their end.
    pub freezes: AtomicUsize,
    /// Held while leases are read and sent to the shim, so that they arrive in order. Locked after `run_state`.
    pub sending_leases: tokio::sync::Mutex<()>,
    /// Results of the probes.
    pub health: watch::Sender<Option<Health>>,
    /// Its file system, open for clients that copy files.
    pub views: Views,
    /// The root file system of the running container, which is mounted in the container's namespace only. Dropping the
    /// last reference to an overlay syncs its file system; this reference keeps that out of the container's exit.
    root: Mutex<Option<Arc<OwnedFd>>>,
    record: Mutex<Record>,
    pub(super) flushed_copy: Arc<FlushedCopy>,
    /// Clients that attached before the start.
    queued_clients: Mutex<Vec<ClientStreams>>,
    /// Sends the log to its receiver.
    pub(super) forwarder: Mutex<Option<JoinHandle<()>>>,
}

/// A background task that an operation started without waiting for it.
pub type Background = JoinHandle<io::Result<()>>;

/// Cleans up after the last run: its processes, then its files.
pub struct RunCleanup {
    pub processes: Background,
    pub files: Background,
}

/// State of the current run, protected by the operation lock.
#[derive(Default)]
pub struct RunState {
    pub cleanup: Option<RunCleanup>,
    /// Unmounts the running container's file systems on the node.
    pub unmounting: Option<Background>,
    /// Reads the shim's events.
    pub supervisor: Option<JoinHandle<()>>,
    /// Probes the container's health.
    pub prober: Option<JoinHandle<()>>,
    /// Options of the last start.
    pub options: StartOptions,
    /// Failures in a row, for the delay between restarts.
    pub failures: u32,
    /// The container was removed while this operation waited for the lock.
    pub removed: bool,
}

impl Entry {
    /// Creates the entry of a container whose record is on disk.
    pub fn new(record: Record, paths: Paths) -> Self {
        let progress = Progress {
            running: record.state.pid != 0,
            last: (record.state.exit_code, record.state.error.clone()),
            ..Progress::default()
        };
        Self {
            id: record.config.id,
            flushed_copy: FlushedCopy::new(paths.dir.clone()),
            paths,
            run_state: tokio::sync::Mutex::default(),
            progress: watch::Sender::new(progress),
            health: watch::Sender::new(record.health.map(health::unprobed)),
            freezes: AtomicUsize::new(0),
            sending_leases: tokio::sync::Mutex::default(),
            views: Views::default(),
            root: Mutex::default(),
            record: Mutex::new(record),
            queued_clients: Mutex::default(),
            forwarder: Mutex::default(),
        }
    }

    pub fn record(&self) -> Record {
        self.record.lock().clone()
    }

    /// Reads from the record without copying all of it.
    pub fn read<T>(&self, read: impl FnOnce(&Record) -> T) -> T {
        read(&self.record.lock())
    }

    pub fn state(&self) -> ContainerState {
        self.record.lock().state.clone()
    }

    /// The root file system while the container runs.
    pub fn root(&self) -> Option<Arc<OwnedFd>> {
        self.root.lock().clone()
    }

    /// Stores the root file system of a new run. Returns that of the last run, which is unmounted when dropped.
    pub fn replace_root(&self, root: Option<OwnedFd>) -> Option<Arc<OwnedFd>> {
        std::mem::replace(&mut *self.root.lock(), root.map(Arc::new))
    }

    /// Changes the record, in memory and on disk. A failed write is only logged: the shim and the kernel have the true
    /// state. A change that matters after a boot is flushed in the background.
    pub fn update(&self, change: impl FnOnce(&mut Record)) {
        let mut record = self.record.lock();
        let before = record.clone();
        change(&mut record);
        if *record == before {
            return;
        }
        if let Err(error) = record.save(&self.paths.dir) {
            tracing::error!(container.id = %self.id, %error, "writing the container's record");
        }
        if (before.is_lasting() || record.is_lasting()) && !record.boots_like(&before) {
            self.flushed_copy.renew(record.clone());
        }
    }

    /// Keeps the restart policy from restarting the container.
    pub fn mark_stopped(&self) {
        let mut record = self.record.lock();
        // The end of the run writes the record.
        record.was_stopped |= record.state.pid != 0;
        if record.config.restart == ContainerRestart::No {
            // It matters only once the container gets a policy, and that change writes the record.
            record.stopped_by_hand = true;
        } else {
            drop(record);
            self.update(|r| r.stopped_by_hand = true);
        }
    }

    /// Records the end of a run and notifies subscribers.
    pub fn ended(&self, code: i32, oom: bool, error: &str, at: Timestamp, restarting: bool) {
        self.update(|r| {
            r.state.status = if restarting { ContainerStatus::Restarting } else { ContainerStatus::Exited };
            r.state.pid = 0;
            r.state.exit_code = code;
            r.state.oom_killed = oom;
            error.clone_into(&mut r.state.error);
            r.state.finished_at = Some(at);
        });
        self.progress.send_modify(|p| {
            p.running = false;
            p.restarting = restarting;
            p.exits += 1;
            p.last = (code, error.to_owned());
        });
    }

    /// The container as `inspect` shows it.
    pub fn view(&self) -> Container {
        let record = self.record();
        let has_file = record.log_settings().is_ok_and(|log| log.files.is_some() && log.receiver.is_none());
        Container {
            created_at: record.created_at,
            image_id: record.image_id.clone(),
            process: record.process.clone(),
            state: record.state.clone(),
            lacks_lease: false,
            linked_as: Vec::new(),
            execs: Vec::new(),
            health: self.health.borrow().clone(),
            restart_count: record.restart_count,
            mounts: record.mounts(),
            networks: Vec::new(),
            ports: Vec::new(),
            netns: None,
            exposed: record.exposed.clone(),
            log_path: if has_file { self.log_path() } else { std::path::PathBuf::new() },
            etc: self.paths.etc(),
            overlay: OverlayDirs {
                layers: record.layers.clone(),
                upper: self.paths.upper(),
                work: self.paths.work(),
                merged: self.paths.rootfs(),
            },
            config: record.config,
        }
    }

    /// Keeps a client's streams until the start.
    pub fn queue_client(&self, client: ClientStreams) {
        let mut queued_clients = self.queued_clients.lock();
        queued_clients.retain(|other| !other.is_abandoned());
        queued_clients.push(client);
    }

    pub fn has_queued_client(&self) -> bool {
        let queued_clients = self.queued_clients.lock();
        queued_clients.iter().any(|client| !client.is_abandoned())
    }

    /// Streams of clients that attached before the start.
    pub fn take_queued_clients(&self) -> Vec<ClientStreams> {
        std::mem::take(&mut self.queued_clients.lock())
    }

    /// The error for operations on a container that was removed while they waited.
    pub fn not_found(&self) -> ContainerError {
        ContainerError::NotFound(self.id.to_string())
    }
}
