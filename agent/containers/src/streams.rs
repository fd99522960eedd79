//! Attach and exec: the streams of processes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use futures_util::StreamExt;
use skep_backend::BoxDuplex;
use skep_backend::engine::{AttachStreams, Attached, EngineError, TerminalSize};
use skep_engine::containers::{self as engine, StreamSelection};
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{LogQuery, Output};

use super::{NodeEngine, errors};
use skep_runner::sandbox_socket;

impl NodeEngine {
    pub(super) async fn attach(&self, id: ContainerId, request: AttachStreams) -> Result<Attached, EngineError> {
        // Earlier output is read from the log, later output from the process.
        let now = (self.inner.clock)();
        let attached = match request.stream {
            true => {
                let wanted = StreamSelection { stdin: request.stdin, stdout: request.stdout, stderr: request.stderr };
                convert(self.runner.containers.attach(id, wanted).await.map_err(errors::container)?)
            }
            false => {
                let tty = self.runner.containers.inspect(id).map_err(errors::container)?.config.spec.tty;
                Attached { tty, input: None, output: futures_util::stream::empty().boxed() }
            }
        };
        if !request.logs {
            return Ok(attached);
        }
        let query = LogQuery {
            stdout: request.stdout,
            stderr: request.stderr,
            follow: false,
            tail: None,
            since_nanos: None,
            until_nanos: Some(now.0.saturating_mul(1_000_000)),
        };
        let earlier = self.runner.containers.logs(id, query).map_err(errors::container)?;
        let earlier = earlier.map(|line| line.map(|line| Output { stream: line.stream, bytes: line.bytes }));
        Ok(Attached { output: earlier.chain(attached.output).boxed(), ..attached })
    }

    /// As from inside the container, so that ports are reached that it opens on its loopback address only.
    pub(super) async fn dial(&self, id: ContainerId, port: u16) -> Result<BoxDuplex, EngineError> {
        let pid = self.runner.containers.inspect(id).map_err(errors::container)?.state.pid;
        if pid == 0 {
            return Err(EngineError::Conflict(format!("container {id} is not running")));
        }
        let netns = PathBuf::from(format!("/proc/{pid}/ns/net"));
        let mut refused = None;
        for address in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let connected = async {
                let socket = sandbox_socket::open_in(&netns, address.is_ipv4()).await?;
                socket.connect((address, port).into()).await
            };
            match connected.await {
                Ok(stream) => return Ok(Box::new(stream)),
                Err(error) => drop(refused.get_or_insert(error)),
            }
        }
        let reason = refused.map(|error| error.to_string()).unwrap_or_default();
        Err(EngineError::Invalid(format!("port {port} of the container: {reason}")))
    }

    pub(super) async fn exec_start(
        &self,
        id: &str,
        detach: bool,
        tty: bool,
        size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, EngineError> {
        let attached = self.runner.containers.exec_start(id, detach, tty, size).await.map_err(errors::container)?;
        Ok(attached.map(convert))
    }
}

fn convert(attached: engine::Attached) -> Attached {
    let engine::Attached { tty, input, output } = attached;
    Attached { tty, input, output }
}
