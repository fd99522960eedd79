//! Attaches to a container's streams, and sets the size of its terminal.

use skep_proto::model::ContainerId;
use skep_proto::model::engine::ContainerStatus;
use skep_shim::protocol::{Op, Resize};

use super::shim::{Connection, ShimError};
use super::streams::{Attached, StreamSelection, pair, pump};
use super::{ContainerError, Containers};

impl Containers {
    /// Connects to a container's streams. A client that attaches before the start receives the first output.
    /// The container waits for that client, and for one that provides its only input. Others are onlookers.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] for a paused container, as in Docker.
    pub async fn attach(&self, id: ContainerId, wanted: StreamSelection) -> Result<Attached, ContainerError> {
        let entry = self.entry(id)?;
        let run_state = entry.run_state.lock().await;
        let record = entry.record();
        let is_before_start = matches!(record.state.status, ContainerStatus::Created | ContainerStatus::Exited);
        let is_owner = is_before_start || (wanted.stdin && record.config.stdin_once);
        let (attached, client) = pair(wanted, record.config.spec.tty, is_owner);
        match record.state.status {
            ContainerStatus::Paused => {
                let text = format!("container {id} is paused, unpause the container before attach");
                return Err(ContainerError::Conflict(text));
            }
            ContainerStatus::Running => {}
            _ if run_state.removed => return Err(entry.not_found()),
            _ => {
                entry.queue_client(client);
                return Ok(attached);
            }
        }
        match Connection::open(&entry.paths.run()).await {
            Ok(mut connection) => match connection.ask(client.attach()).await {
                Ok(_) => drop(skep_io::task::spawn(pump(connection, client, |_| ()))),
                Err(ShimError::Disconnected(_)) => drop(client),
                Err(e) => return Err(ContainerError::internal("attaching to the container", std::io::Error::other(e))),
            },
            // The container has just ended: its streams end at once.
            Err(_) => drop(client),
        }
        Ok(attached)
    }

    /// Whether a client has attached, and waits for the start.
    pub fn has_waiting_client(&self, id: ContainerId) -> bool {
        self.entry(id).is_ok_and(|entry| entry.has_queued_client())
    }

    /// Sets the size of a container's terminal, in characters.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] when the container does not run.
    pub async fn resize(&self, id: ContainerId, rows: u16, columns: u16) -> Result<(), ContainerError> {
        self.resize_terminal(id, "", rows, columns).await
    }

    pub(super) async fn resize_terminal(
        &self,
        id: ContainerId,
        exec: &str,
        rows: u16,
        columns: u16,
    ) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let stopped = || ContainerError::Conflict(format!("Container {id} is not running"));
        let resize = Resize { exec: exec.to_owned(), rows: rows.into(), columns: columns.into() };
        let mut shim = Connection::open(&entry.paths.run()).await.map_err(|_| stopped())?;
        match shim.ask(Op::Resize(resize)).await {
            Ok(_) => Ok(()),
            Err(ShimError::Disconnected(_)) => Err(stopped()),
            Err(e) => Err(ContainerError::Conflict(format!("cannot resize the terminal: {e}"))),
        }
    }
}
