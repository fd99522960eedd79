//! Processes in containers of any node. Those of this node need no leader.

use skep_backend::engine::{Attached, TerminalSize};
use skep_control::RemoteError;
use skep_control::remote::Terminal;
use skep_proto::model::ContainerId;
use skep_proto::model::document::records::ActivityKind;
use skep_proto::model::engine::ExecConfig;

use crate::Backend;
use crate::locate::Location;

impl Backend {
    /// Starts a process; returns the id of its exec session, and its streams.
    ///
    /// # Errors
    /// When the container does not run, or its node cannot be reached.
    pub async fn exec(&self, container: ContainerId, config: ExecConfig) -> Result<(String, Attached), RemoteError> {
        let reference = container.to_string();
        self.record(ActivityKind::Console, &reference);
        if let Location::Node(node) = self.locate_container(&reference).await? {
            return self.remote.exec(node, container, config).await;
        }
        let tty = config.tty;
        let id = self.engine.exec_create(&reference, config).await?;
        let attached = self.engine.exec_start(&id, false, tty, None).await?;
        Ok((id, attached.ok_or_else(|| RemoteError::Failed("the process has no streams".into()))?))
    }

    /// # Errors
    /// When the process has ended, or its node cannot be reached.
    pub async fn resize_exec(&self, id: &str, size: TerminalSize) -> Result<(), RemoteError> {
        match self.locate_exec(id).await? {
            Location::Here => Ok(self.engine.exec_resize(id, size).await?),
            Location::Node(node) => self.remote.resize(node, &Terminal::Exec(id.to_owned()), size).await,
        }
    }
}
