//! The shim of one container: creates it, connects its streams, writes its log, reaps it, and records its exit.
//!
//! It has one thread and one poll loop, which never waits for a client. While a client's buffer is full, the output of
//! its process is not read. The shim exits when the container's exit is on disk and every client has received the rest
//! of its output.

mod client;
mod create;
mod exec;
mod exits;
mod freeze;
mod log;
mod process;
mod program;
mod requests;
mod time;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::protocol::{Answer, FORMAT, Output, PARAMS, Params, SOCKET, Started};
use prost::Message;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;
use rustix::process::Uid;

use self::client::{Client, MAX_UNSENT, Role};
use self::create::{Created, Spec};
use self::freeze::Freezing;
pub use self::freeze::guard;
use self::log::Log;
pub use self::log::compress;
use self::process::{MAX_INPUT, Process, Report, read_report};
use self::requests::refused;
use crate::sys::{self, Fork};

/// How long the shim waits for a daemon to ask why the container could not be created.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// Score adjustment of shims: killed last when memory runs out.
const SHIM_SCORE: &str = "-999";
/// Number of the container's init in `Shim::processes`.
const INIT: u32 = 0;

/// Runs the shim of the container whose run directory is `dir`. Returns once the socket exists; a child process in its
/// own session continues.
///
/// # Errors
/// When the shim cannot start. Later errors are reported to clients.
pub fn run(dir: &Path) -> io::Result<()> {
    std::env::set_current_dir(dir)?;
    let dir = std::env::current_dir()?;
    let invalid = |e| io::Error::new(io::ErrorKind::InvalidData, format!("{PARAMS}: {e}"));
    let params = Params::decode(std::fs::read(PARAMS)?.as_slice()).map_err(invalid)?;
    if params.format != FORMAT {
        let text = format!("{PARAMS} has format {}; this shim reads format {FORMAT}", params.format);
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    // The daemon disables huge pages for itself, and its children inherit that. A container uses the machine's setting.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    // Relative, because a socket's address is limited to 108 bytes.
    let listener = UnixListener::bind(SOCKET)?;
    listener.set_nonblocking(true)?;
    if let Fork::Parent(_) = sys::fork()? {
        return Ok(());
    }
    // Errors returned from here on are not reported anywhere.
    let empty_mounts = params.empty_mounts.then(|| io::stdin().as_fd().try_clone_to_owned()).transpose()?;
    detach()?;
    if !params.own_cgroup.is_empty() {
        // If this fails, the shim still works, but counts as part of the daemon's service.
        let _ = crate::cgroup::join(&params.own_cgroup);
    }
    let mut shim = Shim::new(dir, params, listener)?;
    shim.create(empty_mounts);
    shim.serve()
}

/// Leaves the caller's session and streams, and becomes the subreaper of orphans.
fn detach() -> io::Result<()> {
    rustix::process::setsid()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    // The text of a panic goes to a file.
    let errors = std::fs::File::create("shim.err")?;
    rustix::stdio::dup2_stderr(&errors)?;
    // A nested engine may not be allowed to lower the score.
    let _ = std::fs::write("/proc/self/oom_score_adj", SHIM_SCORE);
    Ok(())
}

struct Shim {
    dir: PathBuf,
    params: Params,
    /// Closed at the container's end. From then on the shim only serves the clients that it has.
    listener: Option<UnixListener>,
    signals: OwnedFd,
    log: Option<Log>,
    clients: BTreeMap<u32, Client>,
    processes: BTreeMap<u32, Process>,
    next_id: u32,
    create_error: Option<String>,
    /// The socket on which the container's first process waits for its start.
    waiting: Option<OwnedFd>,
    /// When the shim exits after a failed creation, even if no daemon asked for the reason.
    give_up_at: Option<Instant>,
    started_at: Option<u64>,
    /// Exit codes of children whose pids are still unknown: a process may end before its pid is read.
    unclaimed_exits: Vec<(Pid, i32)>,
    freezing: Freezing,
    buffer: Vec<u8>,
}

/// The owner of a descriptor in the poll set.
enum Source {
    Signals,
    Timer,
    Listener,
    Client(u32),
    Output(u32, usize),
    Input(u32),
    Launch(u32),
}

impl Shim {
    fn new(dir: PathBuf, params: Params, listener: UnixListener) -> io::Result<Self> {
        let log = Log::open(&params)?;
        Ok(Self {
            dir,
            params,
            listener: Some(listener),
            signals: sys::signal_fd()?,
            log,
            clients: BTreeMap::new(),
            processes: BTreeMap::new(),
            next_id: 1,
            create_error: None,
            waiting: None,
            give_up_at: None,
            started_at: None,
            unclaimed_exits: Vec::new(),
            freezing: Freezing::default(),
            buffer: vec![0; 64 * 1024],
        })
    }

    fn create(&mut self, empty_mounts: Option<OwnedFd>) {
        match self.try_create(empty_mounts) {
            Ok(init) => drop(self.processes.insert(INIT, init)),
            Err(text) => {
                self.create_error = Some(text);
                self.give_up_at = Some(Instant::now() + FAILURE_TIMEOUT);
            }
        }
    }

    fn try_create(&mut self, empty_mounts: Option<OwnedFd>) -> Result<Process, String> {
        let text = |e: io::Error| format!("preparing the container's streams: {e}");
        let spec = Spec::read(&self.dir)?;
        let user = Uid::from_raw(spec.process.user.uid);
        let (mut init, streams) = if self.params.tty {
            (Process::with_terminal(""), None)
        } else {
            let (init, ends) = Process::with_pipes("", self.params.open_stdin, user).map_err(text)?;
            (init, Some(ends))
        };
        let Created { pid, terminal, waiting } = match self.params.runtime.is_empty() {
            true => create::create(&self.dir, &self.params, &spec, streams, empty_mounts)?,
            false => program::create(&self.dir, &self.params, streams, user)?,
        };
        init.set_pid(pid).map_err(text)?;
        terminal.map(|terminal| init.set_terminal(terminal)).transpose().map_err(text)?;
        self.waiting = waiting;
        Ok(init)
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            self.wait()?;
            self.reap();
            self.handle_exits();
            self.enforce();
            let is_over = self.listener.is_none() || self.give_up_at.is_some_and(|at| Instant::now() >= at);
            if is_over && self.clients.is_empty() {
                return Ok(());
            }
        }
    }

    /// Waits for events and handles them.
    fn wait(&mut self) -> io::Result<()> {
        let (sources, ready) = {
            let (sources, mut fds) = self.sources();
            let timeout = self.timeout();
            match poll(&mut fds, timeout.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
            (sources, fds.iter().map(PollFd::revents).collect::<Vec<_>>())
        };
        for (source, ready) in sources.into_iter().zip(ready) {
            if ready.is_empty() {
                continue;
            }
            match source {
                Source::Signals => drop(rustix::io::read(&self.signals, &mut [0; 128])),
                // Every turn of the loop enforces the deadlines.
                Source::Timer => {}
                Source::Listener => self.accept(),
                Source::Client(id) => self.serve_client(id, ready),
                Source::Output(id, stream) => self.read_output(id, stream),
                Source::Input(id) => {
                    if let Some(process) = self.processes.get_mut(&id) {
                        process.write_input();
                    }
                }
                Source::Launch(id) => self.read_reports(id),
            }
        }
        Ok(())
    }

    fn sources<'a>(&'a self) -> (Vec<Source>, Vec<PollFd<'a>>) {
        let mut sources = Vec::new();
        let mut fds = Vec::new();
        let mut add = |source, fd: BorrowedFd<'a>, flags| {
            sources.push(source);
            fds.push(PollFd::from_borrowed_fd(fd, flags));
        };
        add(Source::Signals, self.signals.as_fd(), PollFlags::IN);
        if let Some(timer) = self.freezing.timer() {
            add(Source::Timer, timer, PollFlags::IN);
        }
        if let Some(listener) = &self.listener {
            add(Source::Listener, listener.as_fd(), PollFlags::IN);
        }
        for (id, client) in &self.clients {
            let mut flags = PollFlags::empty();
            if client.unsent() > 0 {
                flags |= PollFlags::OUT;
            }
            if !self.input_is_full(client) {
                flags |= PollFlags::IN;
            }
            add(Source::Client(*id), client.socket.as_fd(), flags);
        }
        for (id, process) in &self.processes {
            if let Some(launching) = &process.launching {
                add(Source::Launch(*id), launching.as_fd(), PollFlags::IN);
                continue;
            }
            if !self.clients_are_full(*id) {
                for (stream, output) in process.outputs.iter().enumerate() {
                    if let Some(output) = output {
                        add(Source::Output(*id, stream), output.as_fd(), PollFlags::IN);
                    }
                }
            }
            if let Some(fd) = process.input_fd()
                && !process.input.is_empty()
            {
                add(Source::Input(*id), fd, PollFlags::OUT);
            }
        }
        (sources, fds)
    }

    fn timeout(&self) -> Option<Timespec> {
        let now = Instant::now();
        let stalled = self.clients.values().filter_map(Client::deadline);
        let lingering = self.processes.values().filter_map(|process| Some(process.linger?.until));
        let give_up = self.give_up_at.map(|at| at.max(now + Duration::from_millis(100)));
        let next = stalled.chain(lingering).chain(give_up).min()?;
        let wait = next.saturating_duration_since(now) + Duration::from_millis(1);
        Timespec::try_from(wait).ok()
    }

    fn input_is_full(&self, client: &Client) -> bool {
        match client.role {
            Role::Stream { process, .. } => self.processes.get(&process).is_some_and(|p| p.input.len() >= MAX_INPUT),
            Role::Control | Role::Watcher => false,
        }
    }

    fn clients_are_full(&self, id: u32) -> bool {
        self.clients.values().any(|c| {
            matches!(c.role, Role::Stream { process, .. } if process == id) && !c.broken && c.unsent() >= MAX_UNSENT
        })
    }

    fn accept(&mut self) {
        while let Some(Ok((socket, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if let Ok(client) = Client::new(socket) {
                self.clients.insert(self.next_id, client);
                self.next_id = self.next_id.wrapping_add(1).max(1);
            }
        }
    }

    fn serve_client(&mut self, id: u32, ready: PollFlags) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        if ready.contains(PollFlags::OUT) {
            client.flush();
        }
        if ready.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR) {
            client.fill();
            while let Some(request) = self.clients.get_mut(&id).and_then(Client::next_request) {
                self.request(id, request);
            }
        }
    }

    fn read_reports(&mut self, id: u32) {
        while let Some(process) = self.processes.get_mut(&id) {
            let Some(report) = process.launching.as_ref().and_then(read_report) else { return };
            match report {
                Report::Pid(pid) => {
                    let claimed = self.unclaimed_exits.iter().position(|(p, _)| *p == pid);
                    // Without a pidfd the process cannot be signalled: it has ended, or there are too many open
                    // descriptors.
                    if process.set_pid(pid).is_err() {
                        process.pid = Some(pid);
                    }
                    process.exit = claimed.map(|at| self.unclaimed_exits.swap_remove(at).1);
                }
                Report::Terminal(master) => drop(process.set_terminal(master)),
                Report::Waiting => {}
                Report::Failed(text) => return self.launch_failed(id, &text),
                Report::End => {
                    process.launching = None;
                    return match process.pid {
                        Some(pid) => self.launched(id, pid),
                        None => self.launch_failed(id, "the helper process that starts the program died"),
                    };
                }
            }
        }
    }

    fn launched(&mut self, id: u32, pid: Pid) {
        let answer = Answer::Started(Started { pid: pid_number(pid), at_nanos: time::now_nanos() });
        for client in self.streams_of(id) {
            client.answer(answer.clone());
            if let Role::Stream { outputs: [false, false], stdin: false, .. } = client.role {
                client.role = Role::Control;
            }
        }
        if let Some(process) = self.processes.get(&id) {
            process.kill_if_abandoned();
        }
    }

    fn launch_failed(&mut self, id: u32, text: &str) {
        for client in self.streams_of(id) {
            client.answer(refused(text));
            client.role = Role::Control;
        }
        self.processes.remove(&id);
    }

    fn streams_of(&mut self, id: u32) -> impl Iterator<Item = &mut Client> {
        self.clients.values_mut().filter(move |c| matches!(c.role, Role::Stream { process, .. } if process == id))
    }

    fn take_input(&mut self, id: u32, bytes: &[u8]) {
        let Some(Role::Stream { process, stdin: true, .. }) = self.clients.get(&id).map(|c| c.role) else { return };
        if let Some(process) =
            self.processes.get_mut(&process).filter(|p| p.input_fd().is_some() || p.launching.is_some())
        {
            process.input.extend(bytes);
            if process.launching.is_none() {
                process.write_input();
            }
        }
    }

    /// Handles the end of a client's input. A terminal stays open, because its input cannot be closed separately.
    fn end_input(&mut self, id: u32) {
        let Some(Role::Stream { process, stdin: true, .. }) = self.clients.get(&id).map(|c| c.role) else { return };
        if process == INIT && !self.params.stdin_once {
            return;
        }
        if let Some(process) = self.processes.get_mut(&process).filter(|p| p.terminal.is_none()) {
            process.input_ended = true;
            if process.launching.is_none() {
                process.write_input();
            }
        }
    }

    fn read_output(&mut self, id: u32, stream: usize) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let read = self.processes.get_mut(&id).map_or(Ok(0), |p| p.read_output(stream, &mut buffer));
        if let Ok(len @ 1..) = read {
            if let Some(linger) = self.processes.get_mut(&id).and_then(|p| p.linger.as_mut()) {
                linger.bytes += len;
            }
            self.deliver(id, stream, &buffer[..len]);
        }
        self.buffer = buffer;
    }

    fn deliver(&mut self, id: u32, stream: usize, bytes: &[u8]) {
        if id == INIT
            && let Some(log) = &mut self.log
        {
            log.write(stream, bytes);
        }
        for client in self.streams_of(id) {
            if matches!(client.role, Role::Stream { outputs, .. } if outputs[stream]) {
                client.answer(Answer::Output(Output { stderr: stream == 1, bytes: bytes.to_vec().into() }));
            }
        }
    }
}

fn pid_number(pid: Pid) -> u32 {
    pid.as_raw_nonzero().get().unsigned_abs()
}
