//! Starts containers, and handles their end.

use std::sync::Arc;
use std::time::Duration;

use skep_io::task::boxed;
use skep_proto::model::engine::ContainerStatus;
use skep_proto::model::{ContainerId, HealthStatus, Timestamp};
use skep_shim::protocol::{Answer, ExitRecord, Op, Start, Watch};

use super::entry::{Entry, RunState};
use super::etc::write_etc;
use super::lifecycle::{finish_cleanup, unmount_on_node};
use super::run;
use super::shim::{Connection, Reader, ShimError};
use super::streams::pump;
use super::{ContainerError, ContainerFile, Containers, EventKind, Intent, StartOptions, blocking, restart};
use crate::runtime::budget::has_refused_fork;
use crate::runtime::health;
use crate::runtime::namespaces::Joined;

/// A container that removes itself exists for so long after its start. Clients such as docker-py inspect it and ask for
/// its log only after the start, and count on the time that Docker needs for a short run.
const LINGER: Duration = Duration::from_millis(300);

impl Containers {
    /// Starts a container. `Ok(false)`: it is already running.
    ///
    /// # Errors
    /// [`ContainerError::StartFailed`] with the OCI runtime's message when the process cannot be started.
    #[boxed]
    pub async fn start(&self, id: ContainerId, options: StartOptions) -> Result<bool, ContainerError> {
        let entry = self.entry(id)?;
        let mut run_state = entry.run_state.lock().await;
        if self.intent(id) == Some(Intent::Stop) {
            return Ok(false);
        }
        let mut checked = Ok(());
        // Before the start, because the container may end at once.
        if matches!(entry.state().status, ContainerStatus::Created | ContainerStatus::Exited) {
            run_state.failures = 0;
            entry.update(|r| {
                r.restart_count = if options.again { r.restart_count.saturating_add(1) } else { 0 };
                r.stopped_by_hand = false;
                r.was_stopped = false;
                r.network.clone_from(&options.network);
                r.linked_env.clone_from(&options.linked_env);
            });
            checked = self.check_log_receiver(&entry).await;
        }
        let started = match checked {
            Ok(()) => self.start_locked(&entry, &mut run_state, options).await,
            Err(error) => {
                self.start_failed(&entry, &mut run_state, &error);
                Err(error)
            }
        };
        drop(run_state);
        if let Err(ContainerError::StartFailed(_) | ContainerError::Internal { .. }) = &started
            && entry.record().config.auto_remove
            && let Err(error) = self.remove(id, true).await
        {
            tracing::warn!(container.id = %id, %error, "removing a container that could not be started");
        }
        started
    }

    /// Prepares the kernel for a start within the next few milliseconds, in the background (`runtime/warmup.rs`).
    pub fn warm_up(&self) {
        if self.inner.cgroups.version() == 2 {
            let inner = self.inner.clone();
            drop(skep_io::task::spawn_blocking(move || inner.warmup.run(&inner.cgroups)));
        }
    }

    pub(super) async fn start_locked(
        &self,
        entry: &Arc<Entry>,
        run_state: &mut RunState,
        options: StartOptions,
    ) -> Result<bool, ContainerError> {
        if run_state.removed {
            return Err(entry.not_found());
        }
        match entry.state().status {
            ContainerStatus::Running => return Ok(false),
            ContainerStatus::Paused => {
                let text = "cannot start a paused container, try unpause instead".to_owned();
                return Err(ContainerError::Conflict(text));
            }
            ContainerStatus::Removing | ContainerStatus::Dead => {
                let text = "container is marked for removal and cannot be started".to_owned();
                return Err(ContainerError::Conflict(text));
            }
            ContainerStatus::Created | ContainerStatus::Exited | ContainerStatus::Restarting => {}
        }
        self.warm_up();
        let (joined, _pinned) = self.joined(entry, &options)?;
        let files = options.files;
        run_state.options = StartOptions { files: Vec::new(), ..options };
        if let Err(error) = finish_cleanup(run_state).await {
            tracing::warn!(container.id = %entry.id, %error, "cleaning up after the last run");
        }
        entry.views.close().await;
        entry.forward_log();
        let begun = self.begin(entry, run_state, joined, files).await;
        if let Err(e) = &begun {
            self.start_failed(entry, run_state, e);
        }
        begun.map(|()| true)
    }

    async fn begin(
        &self,
        entry: &Arc<Entry>,
        run_state: &mut RunState,
        joined: Joined,
        files: Vec<ContainerFile>,
    ) -> Result<(), ContainerError> {
        let inner = self.inner.clone();
        let mut record = entry.record();
        let paths = entry.paths.clone();
        let etc = run_state.options.etc.clone();
        let again = run_state.options.again && record.intent.is_none();
        let root = blocking(move || {
            if again {
                paths.clear_upper().map_err(|e| ContainerError::internal("emptying the container's layer", e))?;
            }
            if let Some(etc) = etc {
                write_etc(&paths, &etc).map_err(|e| ContainerError::internal("writing the container's files", e))?;
            }
            let cgroups = inner.cgroups.below(&record.config.cgroup.parent);
            inner.add_default_limits(&mut record.config);
            run::begin(&inner.config, &cgroups, &inner.shims, &record, &paths, &joined, &files)
        })
        .await?;
        entry.replace_root(Some(root));
        let failed = |e: ShimError| match e {
            ShimError::Refused(text) => ContainerError::StartFailed(format!(
                "failed to create task for container: failed to create shim task: OCI runtime create failed: unable to \
                 start container process: {text}: unknown"
            )),
            e => ContainerError::internal("starting the container", std::io::Error::other(e)),
        };
        let run = entry.paths.run();
        let mut watch = Connection::open(&run).await.map_err(failed)?;
        watch.ask(Op::Watch(Watch {})).await.map_err(failed)?;
        let mut clients = Vec::new();
        for client in entry.take_queued_clients() {
            let mut connection = Connection::open(&run).await.map_err(failed)?;
            connection.ask(client.attach()).await.map_err(failed)?;
            clients.push((connection, client));
        }
        let mut shim = Connection::open(&run).await.map_err(failed)?;
        // Until the container is recorded as running, so that it misses no change of its leases.
        let _sending = entry.sending_leases.lock().await;
        let leases = self.leases_of(entry);
        if !leases.until_nanos.is_empty() {
            shim.ask(Op::Leases(leases)).await.map_err(failed)?;
        }
        let answer = shim.ask(Op::Start(Start {})).await.map_err(failed)?;
        let Answer::Started(started) = answer else { return Err(failed(ShimError::Unexpected)) };
        // Only now, because the streams of a container that cannot start are empty, not broken.
        for (connection, client) in clients {
            skep_io::task::spawn(pump(connection, client, |_| ()));
        }
        unmount_on_node(entry, run_state);
        self.record_running(entry, started.pid, started.at_nanos);
        self.publish(entry.id, EventKind::Start);
        run_state.supervisor = Some(self.supervise(entry.clone(), watch));
        run_state.prober = self.start_probes(entry);
        Ok(())
    }

    pub(super) fn record_running(&self, entry: &Entry, pid: u32, at_nanos: u64) {
        entry.update(|r| {
            r.state.status = ContainerStatus::Running;
            r.state.pid = pid;
            r.state.exit_code = 0;
            r.state.error.clear();
            r.state.oom_killed = false;
            r.oom_kills = 0;
            r.state.started_at = Some(Timestamp(at_nanos / 1_000_000));
            r.boot = super::adopt::boot_id();
            r.health = health::Check::of(&r.process).map(|_| HealthStatus::Starting);
        });
        entry.reset_health();
        entry.progress.send_modify(|p| {
            p.running = true;
            p.restarting = false;
        });
    }

    fn start_failed(&self, entry: &Arc<Entry>, run_state: &mut RunState, error: &ContainerError) {
        let text = error.to_string();
        let code = exit_code_for_failure(&text, 128);
        drop(entry.take_queued_clients());
        entry.update(|r| {
            r.state.status = ContainerStatus::Created;
            r.state.exit_code = code;
            r.state.error.clone_from(&text);
        });
        entry.progress.send_modify(|p| {
            p.running = false;
            p.restarting = false;
            p.exits += 1;
            p.last = (code, text);
        });
        self.clean_up(entry, run_state, true);
    }

    /// Records why a container was not started, where the reason lies outside of the engine: a port that is taken.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn note_refused_start(&self, id: ContainerId, reason: &str) -> Result<(), ContainerError> {
        self.entry(id)?.update(|r| {
            r.state.exit_code = exit_code_for_failure(reason, 128);
            reason.clone_into(&mut r.state.error);
        });
        Ok(())
    }

    /// Reads the shim's events until the container ends, then handles the end.
    pub(super) fn supervise(&self, entry: Arc<Entry>, watch: Connection) -> tokio::task::JoinHandle<()> {
        let containers = self.clone();
        skep_io::task::spawn(async move {
            // The write half stays open: the shim takes its end for a disconnected daemon.
            let Connection { mut reader, writer: _writer } = watch;
            let exit = tokio::select! {
                exit = containers.follow(&mut reader) => exit,
                never = containers.watch_memory(&entry) => match never {},
            };
            let exit = exit.or_else(|| entry.paths.exit_record());
            // In a task of its own, because the next start replaces the supervisor.
            skep_io::task::spawn(async move { containers.ended(entry, exit, true).await });
        })
    }

    async fn follow(&self, reader: &mut Reader) -> Option<ExitRecord> {
        while let Ok(Some(answer)) = reader.next().await {
            match answer {
                Answer::Exited(exited) if exited.exec.is_empty() => return exited.exit,
                Answer::Exited(exited) => self.exec_ended(&exited.exec, exited.exit.map_or(-1, |e| e.code)),
                _ => {}
            }
        }
        None
    }

    /// Handles a container's end. `exit` is `None` if the shim died without a report. `restarts`: apply the restart
    /// policy here, which needs the options of the last start.
    pub(super) async fn ended(&self, entry: Arc<Entry>, exit: Option<ExitRecord>, restarts: bool) {
        if exit.is_none() {
            let cgroups = self.cgroups_of(&entry);
            let id = entry.id.to_string();
            // First of all, because processes that survived the shim have lost their streams.
            let _ = skep_io::task::spawn_blocking(move || cgroups.kill_all(&id)).await;
        }
        let mut run_state = entry.run_state.lock().await;
        let state = entry.state();
        if run_state.removed || state.pid == 0 {
            return;
        }
        let now = (self.inner.config.clock)();
        let (code, oom, error, at) = match &exit {
            Some(e) => (e.code, e.oom, "", Timestamp(e.at_nanos / 1_000_000)),
            None => (137, state.oom_killed, "shim died", now),
        };
        // Before the cgroup is removed. If it is gone already, the shim's word is all there is.
        if oom && !self.publish_kills(&entry) && !state.oom_killed {
            self.publish(entry.id, EventKind::Oom);
        }
        self.end_execs(entry.id);
        let is_out_of_processes = code != 0 && has_refused_fork(&self.cgroups_of(&entry), &entry.id.to_string());
        entry.progress.send_modify(|p| {
            p.is_log_incomplete = exit.is_some_and(|exit| exit.is_log_incomplete);
            p.is_out_of_processes = is_out_of_processes;
        });
        if let Some(prober) = run_state.prober.take() {
            prober.abort();
        }
        self.clean_up(&entry, &mut run_state, false);
        let record = entry.record();
        let ran = state.started_at.map_or(Duration::ZERO, |s| at.since(s));
        let next = if restarts { restart::decide(&record, code, ran, run_state.failures) } else { None };
        run_state.failures = next.as_ref().map_or(0, |n| n.failures);
        entry.ended(code, oom, error, at, next.is_some());
        self.publish(entry.id, EventKind::Die { exit_code: code });
        let remove = record.config.auto_remove && next.is_none();
        drop(run_state);
        if let Some(next) = next {
            self.restart_later(entry, next.delay);
        } else if remove {
            self.remove_after_end(&entry, state.started_at.map_or(LINGER, |started| now.since(started))).await;
        }
    }

    /// `age` is the time since its start. A client that waits for it, or stops it, has no further request for it.
    async fn remove_after_end(&self, entry: &Entry, age: Duration) {
        if entry.progress.receiver_count() == 0 && age < LINGER {
            let exits = entry.progress.borrow().exits;
            let mut progress = entry.progress.subscribe();
            let changed = progress.wait_for(|now| now.removed || now.running || now.exits > exits);
            let has_changed = tokio::time::timeout(LINGER - age, changed).await.is_ok();
            if has_changed || !entry.read(|record| record.config.auto_remove) {
                return;
            }
        }
        match self.remove(entry.id, true).await {
            Ok(()) | Err(ContainerError::NotFound(_)) => {}
            Err(error) => tracing::error!(container.id = %entry.id, %error, "removing a container after its end"),
        }
    }
}

/// Docker's exit codes: 127 if the program does not exist, 126 if it cannot be executed.
pub(super) fn exit_code_for_failure(text: &str, other: i32) -> i32 {
    match () {
        () if text.contains("executable file not found") || text.contains("no such file or directory") => 127,
        () if text.contains("not a directory") => 127,
        () if text.contains("permission denied") || text.contains("is a directory") => 126,
        () => other,
    }
}
