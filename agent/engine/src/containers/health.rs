//! Probes the health of running containers, with one task for each container that has a health check.
//!
//! A probe is an exec session that ends with its connection to the shim: if it times out or the daemon ends, the shim
//! kills the whole process group.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use skep_proto::model::engine::{ContainerStatus, ExecConfig};
use skep_proto::model::{ContainerId, HealthStatus, ProbeResult};
use skep_shim::protocol::{Answer, Exec, Op};
use tokio::task::JoinHandle;

use super::entry::Entry;
use super::exec::refusal;
use super::shim::{Connection, ShimError};
use super::streams::StreamSelection;
use super::{ContainerError, Containers, boot_time};
use crate::runtime::health::{Check, Output, timed_out, unprobed};

impl Containers {
    /// Starts probing a container that has just been started, if it has a health check.
    pub(super) fn start_probes(&self, entry: &Arc<Entry>) -> Option<JoinHandle<()>> {
        let check = Check::of(&entry.record().process)?;
        let first = check.pause(HealthStatus::Starting, Duration::ZERO);
        Some(skep_io::task::spawn(self.clone().run_probes(entry.clone(), check, first)))
    }

    /// Continues to probe a container that an earlier daemon process started.
    pub(super) fn resume_probes(&self, entry: &Arc<Entry>) -> Option<JoinHandle<()>> {
        let check = Check::of(&entry.record().process)?;
        let pause = check.pause(entry.health_status(), self.running_time(entry));
        // A random first delay spreads the probes of the node's containers.
        let first = pause.mul_f64(rand::rng().random::<f64>());
        Some(skep_io::task::spawn(self.clone().run_probes(entry.clone(), check, first)))
    }

    /// Runs until aborted: the code that records the container's end aborts it.
    async fn run_probes(self, entry: Arc<Entry>, check: Check, first: Duration) {
        let mut pause = first;
        loop {
            tokio::time::sleep(pause).await;
            // A paused container cannot answer, which does not make it unhealthy.
            if is_running(&entry) {
                let ran = self.running_time(&entry);
                let began = boot_time();
                let result = self.probe_with(&entry, &check.command, check.timeout).await;
                let is_excused = result.exit_code != 0 && self.was_frozen_since(entry.id, began).await;
                if is_running(&entry) && !is_excused {
                    entry.record_probe(|health| check.judge(health, ran, result));
                }
            }
            pause = check.pause(entry.health_status(), self.running_time(&entry));
        }
    }

    /// How long a container has been running; zero if it does not run.
    pub fn running_for(&self, id: ContainerId) -> Duration {
        self.entry(id).map_or(Duration::ZERO, |entry| {
            if entry.state().pid == 0 { Duration::ZERO } else { self.running_time(&entry) }
        })
    }

    fn running_time(&self, entry: &Entry) -> Duration {
        let now = (self.inner.config.clock)();
        entry.state().started_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// Runs a program in a container and returns its result. It publishes no event and changes no health status.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`]. A program that cannot be run is a result with exit code -1.
    ///
    /// # Cancel safety
    /// The program is killed.
    pub async fn probe(
        &self,
        id: ContainerId,
        command: Vec<String>,
        timeout: Duration,
    ) -> Result<ProbeResult, ContainerError> {
        let entry = self.entry(id)?;
        Ok(self.probe_with(&entry, &command, timeout).await)
    }

    async fn probe_with(&self, entry: &Entry, command: &[String], timeout: Duration) -> ProbeResult {
        let clock = self.inner.config.clock;
        let start = clock();
        let mut output = Output::default();
        let probed = tokio::time::timeout(timeout, self.run_probe(entry, command, &mut output)).await;
        let (exit_code, output) = match probed {
            Ok(Ok(code)) => (code, output.text()),
            Ok(Err(error)) => (-1, error.to_string()),
            Err(_) => (-1, timed_out(timeout, &output)),
        };
        ProbeResult { start, end: clock(), exit_code, output }
    }

    /// Runs the probe; returns its exit code.
    ///
    /// # Cancel safety
    /// The shim kills a probe whose connection ends.
    async fn run_probe(&self, entry: &Entry, command: &[String], output: &mut Output) -> Result<i32, ContainerError> {
        let id = hex::encode(rand::rng().random::<[u8; 32]>());
        let config = ExecConfig { command: command.to_vec(), ..ExecConfig::default() };
        let wanted = StreamSelection { stdin: false, stdout: true, stderr: true };
        let request = self.exec_request(&id, &config, entry, false, wanted, false, None).await?;
        let failed = |error: ShimError| refusal(entry.id, error);
        let mut connection = Connection::open(&entry.paths.run()).await.map_err(failed)?;
        let probe = Exec { kill_on_leave: true, ..request };
        let Answer::Started(_) = connection.ask(Op::Exec(probe)).await.map_err(failed)? else {
            return Err(failed(ShimError::Unexpected));
        };
        while let Some(answer) = connection.reader.next().await.map_err(failed)? {
            match answer {
                Answer::Output(piece) => output.push(&piece.bytes),
                Answer::Exited(exited) => return Ok(exited.exit.map_or(-1, |exit| exit.code)),
                Answer::Done(_)
                | Answer::Refused(_)
                | Answer::Started(_)
                | Answer::Status(_)
                | Answer::FrozenFor(_) => {}
            }
        }
        Err(failed(ShimError::Disconnected(std::io::ErrorKind::UnexpectedEof.into())))
    }
}

fn is_running(entry: &Entry) -> bool {
    entry.state().status == ContainerStatus::Running
}

impl Entry {
    /// Sets the health for a run that has begun, or was found running.
    pub(super) fn reset_health(&self) {
        self.health.send_replace(self.record().health.map(unprobed));
    }

    fn health_status(&self) -> HealthStatus {
        self.health.borrow().as_ref().map_or(HealthStatus::Starting, |health| health.status)
    }

    /// Records a result. The record is written only when the status changes.
    fn record_probe(&self, judge: impl FnOnce(&mut skep_proto::model::Health)) {
        let before = self.health_status();
        self.health.send_modify(|health| judge(health.get_or_insert_with(|| unprobed(before))));
        let after = self.health_status();
        if after != before {
            self.update(|record| record.health = Some(after));
        }
    }
}
