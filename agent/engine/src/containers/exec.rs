//! Exec sessions: additional processes in a running container.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{ContainerStatus, ExecConfig, ExecState};
use skep_proto::model::stdio::TerminalSize;
use skep_shim::protocol::{Answer, Exec, Op};

use super::shim::{Connection, ShimError};
use super::streams::{Attached, StreamSelection, pair, pump};
use super::{ContainerError, Containers, EventKind, ExecEvent, blocking, run};
use crate::runtime::users::{Accounts, User};
use crate::runtime::{cdi, environment, rootfs, spec};

/// Sessions kept per node; the oldest ended one is removed first.
const MAX_SESSIONS: usize = 1024;

pub struct Session {
    pub container: ContainerId,
    config: ExecConfig,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Default)]
struct State {
    started: bool,
    pid: u32,
    exit_code: Option<i32>,
    order: u64,
}

impl Session {
    fn event(&self, id: &str) -> ExecEvent {
        ExecEvent { id: id.to_owned(), command: self.config.command.join(" ") }
    }

    /// Returns `false` if the end was recorded before.
    fn ended(&self, code: i32) -> bool {
        let mut state = self.state.lock();
        let is_news = state.exit_code.is_none();
        if is_news {
            state.exit_code = Some(code);
        }
        is_news
    }
}

impl Containers {
    fn end_session(&self, exec: &str, session: &Session, exit_code: i32) {
        if session.ended(exit_code) {
            self.publish(session.container, EventKind::ExecDie { exec: session.event(exec), exit_code });
        }
    }

    /// Checks that a running container has a user.
    ///
    /// # Errors
    /// [`ContainerError::Invalid`] when it does not, [`ContainerError::Conflict`] when it does not run.
    pub async fn check_user(&self, id: ContainerId, user: &str) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        running(id, entry.state().status)?;
        user_of(&entry, user, ContainerError::Invalid).await.map(drop)
    }

    /// Ids of the container's sessions that have not ended, oldest first.
    pub fn open_execs(&self, id: ContainerId) -> Vec<String> {
        let execs = self.inner.execs.lock();
        let open = |(exec, session): (&String, &Arc<Session>)| {
            let state = session.state.lock();
            state.exit_code.is_none().then(|| (state.order, exec.clone()))
        };
        let open: BTreeMap<u64, String> = execs.iter().filter(|(_, s)| s.container == id).filter_map(open).collect();
        open.into_values().collect()
    }

    /// Creates an exec session; returns its id, 64 hexadecimal digits.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] when the container does not run, [`ContainerError::Invalid`] without a command.
    pub fn exec_create(&self, id: ContainerId, config: ExecConfig) -> Result<String, ContainerError> {
        let entry = self.entry(id)?;
        running(id, entry.state().status)?;
        if config.command.first().is_none_or(String::is_empty) {
            return Err(ContainerError::Invalid("No exec command specified".to_owned()));
        }
        let exec = id.exec(rand::rng().random());
        let mut execs = self.inner.execs.lock();
        let order = execs.values().map(|s| s.state.lock().order).max();
        let ended = |s: &Arc<Session>| s.state.lock().clone();
        if execs.len() >= MAX_SESSIONS {
            let oldest = execs.iter().map(|(id, s)| (ended(s), id)).filter(|(s, _)| s.exit_code.is_some());
            if let Some(oldest) = oldest.min_by_key(|(s, _)| s.order).map(|(_, id)| id.clone()) {
                execs.remove(&oldest);
            }
        }
        let state = State { order: order.map_or(0, |o| o + 1), ..State::default() };
        let event = EventKind::ExecCreate(ExecEvent { id: exec.clone(), command: config.command.join(" ") });
        execs.insert(exec.clone(), Arc::new(Session { container: id, config, state: Mutex::new(state) }));
        drop(execs);
        self.publish(id, event);
        Ok(exec)
    }

    /// Starts the session's process. Returns `None` with `detach`. `size`: rows and columns of the terminal.
    ///
    /// # Errors
    /// [`ContainerError::StartFailed`] with the OCI runtime's message.
    pub async fn exec_start(
        &self,
        exec: &str,
        detach: bool,
        tty: bool,
        size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, ContainerError> {
        let session = self.session(exec)?;
        let entry = self.entry(session.container)?;
        running(entry.id, entry.state().status)?;
        {
            let mut state = session.state.lock();
            if state.started {
                return Err(ContainerError::Conflict(format!("Error: Exec command {exec} has already run")));
            }
            state.started = true;
        }
        self.publish(entry.id, EventKind::ExecStart(session.event(exec)));
        let begun = self.exec_begin(exec, &session, &entry, detach, tty, size).await;
        if let Err(e) = &begun {
            self.end_session(exec, &session, super::start::exit_code_for_failure(&e.to_string().to_lowercase(), 126));
        }
        begun
    }

    async fn exec_begin(
        &self,
        exec: &str,
        session: &Arc<Session>,
        entry: &super::entry::Entry,
        detach: bool,
        tty: bool,
        size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, ContainerError> {
        let config = &session.config;
        let tty = tty || config.tty;
        let wanted = StreamSelection {
            stdin: config.attach_stdin && !detach,
            stdout: config.attach_stdout || tty,
            stderr: config.attach_stderr,
        };
        let request = self.exec_request(exec, config, entry, tty, wanted, detach, size.or(config.console_size)).await?;
        let failed = |error: ShimError| refusal(entry.id, error);
        let mut connection = Connection::open(&entry.paths.run()).await.map_err(failed)?;
        let Answer::Started(started) = connection.ask(Op::Exec(request)).await.map_err(failed)? else {
            return Err(failed(ShimError::Unexpected));
        };
        session.state.lock().pid = started.pid;
        if detach {
            return Ok(None);
        }
        let (attached, client) = pair(wanted, tty, true);
        let session = session.clone();
        let containers = self.clone();
        let exec = exec.to_owned();
        skep_io::task::spawn(pump(connection, client, move |code| containers.end_session(&exec, &session, code)));
        Ok(Some(attached))
    }

    #[allow(clippy::too_many_arguments)] // One call; a struct would only repeat the names.
    pub(super) async fn exec_request(
        &self,
        exec: &str,
        config: &ExecConfig,
        entry: &super::entry::Entry,
        tty: bool,
        wanted: StreamSelection,
        detach: bool,
        size: Option<TerminalSize>,
    ) -> Result<Exec, ContainerError> {
        let record = entry.record();
        let name = if config.user.is_empty() { &record.process.user } else { &config.user };
        let user = user_of(entry, name, ContainerError::StartFailed).await?;
        let device_env = self.device_env(&record.config.isolation.cdi_devices).await;
        let removed = environment::removed(&record.config.spec, &record.process);
        let extra: Vec<String> = removed.chain(&device_env).chain(&config.env).cloned().collect();
        let invalid = |e: spec::SpecError| ContainerError::Invalid(e.to_string());
        let dir = if config.dir.is_empty() { record.process.dir.clone() } else { config.dir.clone() };
        let all = config.privileged || record.config.privileged;
        let size = size.unwrap_or_default();
        Ok(Exec {
            id: exec.to_owned(),
            args: config.command.clone(),
            env: spec::process_env(&record.process, tty, &user.home, &record.linked_env, &extra),
            has_default_home: environment::has_default_home(&record.process, &extra),
            dir,
            uid: user.uid,
            gid: user.gid,
            groups: user.groups,
            capabilities: spec::capabilities(&record.config.spec, all).map_err(invalid)?,
            limits: run::rlimits(spec::limits(&record.config.spec.ulimits).map_err(invalid)?),
            tty,
            stdin: wanted.stdin,
            attach: !detach,
            rows: size.height.into(),
            columns: size.width.into(),
            kill_on_leave: false,
        })
    }

    /// The variables of CDI devices. A description that was removed since the start must not fail health checks.
    async fn device_env(&self, devices: &[String]) -> Vec<String> {
        if devices.is_empty() {
            return Vec::new();
        }
        let parse = self.inner.config.parse_cdi;
        let devices = devices.to_vec();
        let read = move || cdi::inject(parse, &devices).unwrap_or_default().env;
        skep_io::task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Sets the size of the session's terminal, in characters.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] when the container does not run.
    pub async fn exec_resize(&self, exec: &str, rows: u16, columns: u16) -> Result<(), ContainerError> {
        let session = self.session(exec)?;
        self.resize_terminal(session.container, exec, rows, columns).await
    }

    pub fn exec_inspect(&self, exec: &str) -> Result<ExecState, ContainerError> {
        let session = self.session(exec)?;
        let state = session.state.lock().clone();
        Ok(ExecState {
            id: exec.to_owned(),
            container: session.container,
            config: session.config.clone(),
            running: state.pid != 0 && state.exit_code.is_none(),
            exit_code: state.exit_code,
            pid: state.pid,
        })
    }

    fn session(&self, exec: &str) -> Result<Arc<Session>, ContainerError> {
        let execs = self.inner.execs.lock();
        execs.get(exec).cloned().ok_or_else(|| ContainerError::NoSuchExec(exec.to_owned()))
    }

    pub(super) fn exec_ended(&self, exec: &str, code: i32) {
        if let Ok(session) = self.session(exec) {
            self.end_session(exec, &session, code);
        }
    }

    /// Marks the sessions of a container that ended: their processes ended with it. Those that were never started are
    /// removed.
    pub(super) fn end_execs(&self, id: ContainerId) {
        let mut execs = self.inner.execs.lock();
        execs.retain(|_, s| s.container != id || s.state.lock().started);
        for (exec, session) in execs.iter().filter(|(_, s)| s.container == id) {
            self.end_session(exec, session, 137);
        }
    }

    pub(super) fn remove_execs(&self, id: ContainerId) {
        let mut execs = self.inner.execs.lock();
        execs.retain(|_, s| s.container != id);
    }
}

/// Finds a user in a running container. `unknown` makes the error for a name that it does not have.
async fn user_of(
    entry: &super::entry::Entry,
    name: &str,
    unknown: fn(String) -> ContainerError,
) -> Result<User, ContainerError> {
    let name = name.to_owned();
    let groups = entry.read(|record| record.config.spec.groups.clone());
    let root =
        entry.root().ok_or_else(|| ContainerError::Conflict(format!("container {} is not running", entry.id)))?;
    blocking(move || {
        let accounts = Accounts::read(&rootfs::path_of(&root))
            .map_err(|e| ContainerError::internal("reading the container's users", e))?;
        accounts.resolve(&name, &groups).map_err(|e| unknown(e.to_string()))
    })
    .await
}

/// Converts a shim's error to Docker's message.
pub(super) fn refusal(container: ContainerId, error: ShimError) -> ContainerError {
    match error {
        ShimError::Refused(text) => ContainerError::StartFailed(format!(
            "OCI runtime exec failed: exec failed: unable to start container process: {text}: unknown"
        )),
        ShimError::Disconnected(_) => ContainerError::Conflict(format!("Container {container} is not running")),
        e @ ShimError::Unexpected => ContainerError::internal("starting a process", std::io::Error::other(e)),
    }
}

fn running(id: ContainerId, status: ContainerStatus) -> Result<(), ContainerError> {
    match status {
        ContainerStatus::Running => Ok(()),
        ContainerStatus::Paused => {
            Err(ContainerError::Conflict(format!("Container {id} is paused, unpause the container before exec")))
        }
        _ => Err(ContainerError::Conflict(format!("container {id} is not running"))),
    }
}
