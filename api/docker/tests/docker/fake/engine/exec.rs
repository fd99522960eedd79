//! Exec sessions of the engine in memory.

use std::sync::Arc;

use skep_backend::EngineError;
use skep_backend::engine::Attached;
use skep_proto::model::engine::{ExecConfig, ExecState};
use tokio::io::DuplexStream;

use super::FakeEngine;
use super::process::Process;

pub struct Exec {
    state: ExecState,
    process: Arc<Process>,
    stdin: Option<DuplexStream>,
}

impl FakeEngine {
    pub(super) async fn exec_create(&self, reference: &str, config: ExecConfig) -> Result<String, EngineError> {
        let container = self.with(reference, |e| e.container.config.id)?;
        let mut state = self.state.lock();
        let id = format!("{}{}", &Self::new_id(&mut state)[32..], &container.to_string()[..32]);
        let (process, stdin) = Process::new();
        let exec = ExecState { id: id.clone(), container, config, running: false, exit_code: None, pid: 0 };
        state.execs.insert(id.clone(), Exec { state: exec, process, stdin: Some(stdin) });
        Ok(id)
    }

    pub(super) async fn exec_start(&self, id: &str, detach: bool) -> Result<Option<Attached>, EngineError> {
        let mut state = self.state.lock();
        let exec = state.execs.get_mut(id).ok_or_else(|| EngineError::NoSuchExec(id.to_owned()))?;
        let config = &exec.state.config;
        let attached = exec.process.attach(config.tty, config.attach_stdin, 0);
        let stdin =
            exec.stdin.take().ok_or_else(|| EngineError::Conflict("the exec session has already run".into()))?;
        if !exec.process.spawn(&config.command, stdin) {
            exec.process.end(127);
            return Err(EngineError::StartFailed(format!(
                "OCI runtime exec failed: exec: \"{}\": executable file not found in $PATH",
                config.command[0]
            )));
        }
        Ok((!detach).then_some(attached))
    }

    pub(super) async fn exec(&self, id: &str) -> Result<ExecState, EngineError> {
        let state = self.state.lock();
        let exec = state.execs.get(id).ok_or_else(|| EngineError::NoSuchExec(id.to_owned()))?;
        let exit_code = exec.process.run.borrow().exit_code;
        Ok(ExecState { exit_code, running: exit_code.is_none() && exec.stdin.is_none(), ..exec.state.clone() })
    }
}
