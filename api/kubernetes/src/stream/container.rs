//! A container of a pod, on whichever node it runs.

use std::sync::Arc;

use skep_backend::BoxDuplex;
use skep_backend::engine::Attached;
use skep_control::RemoteEngines;
use skep_control::remote::Terminal;
use skep_proto::model::engine::ExecConfig;
use skep_proto::model::{ContainerId, NodeId};

use crate::options::ProcessOptions;
use crate::refusal::Refusal;

#[derive(Clone)]
pub struct Container {
    pub remote: Arc<dyn RemoteEngines>,
    pub node: NodeId,
    pub id: ContainerId,
    pub is_tty: bool,
}

/// A process in a container: its own, or that of an exec session.
pub struct Process {
    pub container: Container,
    pub terminal: Terminal,
    /// Which streams the client opens, in the order of their channels.
    pub streams: [bool; 3],
    pub attached: Attached,
}

impl Container {
    /// Starts a program in the container (`PodExecOptions`).
    pub async fn exec(self, command: &[String], options: ProcessOptions) -> Result<Process, Refusal> {
        if command.is_empty() {
            return Err(Refusal::bad("you must specify at least 1 command for the container"));
        }
        let ProcessOptions { is_tty: tty, streams } = options;
        let command = command.to_vec();
        let [attach_stdin, attach_stdout, attach_stderr] = streams;
        let config = ExecConfig { command, tty, attach_stdin, attach_stdout, attach_stderr, ..ExecConfig::default() };
        let (id, attached) = self.remote.exec(self.node, self.id, config).await?;
        Ok(Process { container: self, terminal: Terminal::Exec(id), streams, attached })
    }

    /// Connects to the container's own process (`PodAttachOptions`).
    pub async fn attach(self, options: ProcessOptions) -> Result<Process, Refusal> {
        // Whether there is a terminal was decided when the container started.
        let ProcessOptions { is_tty: _, streams } = options;
        let attached = self.remote.attach(self.node, self.id, self.is_tty, streams).await?;
        // The engine would wait for its next start. After an error kubectl prints the log.
        if !self.remote.is_running(self.node, self.id).await? {
            return Err(Refusal::bad("the container is not running"));
        }
        Ok(Process { terminal: Terminal::Container(self.id), container: self, streams, attached })
    }

    pub async fn dial(&self, port: u16) -> Result<BoxDuplex, Refusal> {
        Ok(self.remote.dial(self.node, self.id, port).await?)
    }
}
