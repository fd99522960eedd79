//! A process of the container: its pid, its streams and its exit code.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, PidfdFlags, Signal, Uid, kill_process_group, pidfd_open};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer};

/// Limit on buffered input in bytes. Further input waits in the client's socket.
pub const MAX_INPUT: usize = 64 * 1024;

/// A process with the shim's ends of its streams.
pub struct Process {
    /// Exec session; empty for the container's init.
    pub exec: String,
    /// Set from the launch until the process is reaped.
    pub pid: Option<Pid>,
    /// Open as long as `pid` is set.
    pub pidfd: Option<OwnedFd>,
    /// The master side of its terminal.
    pub terminal: Option<OwnedFd>,
    /// The other side of init's terminal. While it is open the master has no end of file, so the container may close
    /// its terminal and open it again, as systemd does.
    console: Option<OwnedFd>,
    /// Writing end of its standard input, without a terminal.
    pub stdin: Option<File>,
    /// Reading ends of its output and error, without a terminal.
    pub outputs: [Option<File>; 2],
    /// Input that it has not read yet.
    pub input: VecDeque<u8>,
    pub input_ended: bool,
    /// The socket with its reports during the launch.
    pub launching: Option<OwnedFd>,
    /// Set when the process is reaped.
    pub exit: Option<i32>,
    /// Whether the process is killed when the connection that requested it ends.
    pub kill_on_leave: bool,
    /// Whether that connection has ended.
    pub abandoned: bool,
    /// Set while the children of an ended exec session may write to its streams.
    pub linger: Option<super::exits::Linger>,
}

/// The process's ends of standard input, output and error.
pub type ChildEnds = [OwnedFd; 3];

/// Makes `user` the owner of a stream that the shim has created.
pub fn give(stream: &OwnedFd, user: Uid) -> io::Result<()> {
    if user.is_root() { Ok(()) } else { Ok(rustix::fs::fchown(stream, Some(user), None)?) }
}

impl Process {
    /// Creates a process with pipes instead of a terminal. Without `stdin` it reads `/dev/null`. The pipes belong to its
    /// `user`, who could not open `/dev/stdout` otherwise.
    pub fn with_pipes(exec: &str, stdin: bool, user: Uid) -> io::Result<(Self, ChildEnds)> {
        let (in_read, in_write) = if stdin {
            let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
            rustix::io::ioctl_fionbio(&write, true)?;
            (read, Some(File::from(write)))
        } else {
            (File::open("/dev/null")?.into(), None)
        };
        let (out_read, out_write) = pipe_with(PipeFlags::CLOEXEC)?;
        let (err_read, err_write) = pipe_with(PipeFlags::CLOEXEC)?;
        for end in [&out_read, &err_read] {
            rustix::io::ioctl_fionbio(end, true)?;
        }
        for end in [&out_write, &err_write].into_iter().chain(stdin.then_some(&in_read)) {
            give(end, user)?;
        }
        let mut process = Self::with_terminal(exec);
        process.stdin = in_write;
        process.outputs = [Some(out_read.into()), Some(err_read.into())];
        Ok((process, [in_read, out_write, err_write]))
    }

    /// Creates a process whose terminal is set later.
    pub fn with_terminal(exec: &str) -> Self {
        Self {
            exec: exec.to_owned(),
            pid: None,
            pidfd: None,
            terminal: None,
            console: None,
            stdin: None,
            outputs: [None, None],
            input: VecDeque::new(),
            input_ended: false,
            launching: None,
            exit: None,
            kill_on_leave: false,
            abandoned: false,
            linger: None,
        }
    }

    pub fn set_pid(&mut self, pid: Pid) -> io::Result<()> {
        self.pidfd = Some(pidfd_open(pid, PidfdFlags::empty())?);
        self.pid = Some(pid);
        Ok(())
    }

    pub fn set_terminal(&mut self, master: OwnedFd) -> io::Result<()> {
        rustix::io::ioctl_fionbio(&master, true)?;
        self.outputs[0] = Some(File::from(master.try_clone()?));
        if self.exec.is_empty() {
            self.console =
                Some(ioctl_tiocgptpeer(&master, OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
        }
        self.terminal = Some(master);
        Ok(())
    }

    /// Sends a signal.
    pub fn kill(&self, signal: i32) -> io::Result<()> {
        if !(1..=libc::SIGRTMAX()).contains(&signal) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid signal: {signal}")));
        }
        match &self.pidfd {
            Some(pidfd) if self.exit.is_none() => crate::sys::send_signal(pidfd, signal),
            _ => Err(io::Error::new(io::ErrorKind::NotFound, "process already finished")),
        }
    }

    /// Kills the process group if the process is abandoned.
    pub fn kill_if_abandoned(&self) {
        // During the launch the process may not lead a group yet, and after its end the number may belong to another
        // process.
        if let (true, None, None, Some(pid)) = (self.abandoned, &self.launching, self.exit, self.pid) {
            // Fails if the process has just ended.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }

    /// The descriptor to which its input is written.
    pub fn input_fd(&self) -> Option<BorrowedFd<'_>> {
        self.terminal.as_ref().map(AsFd::as_fd).or_else(|| self.stdin.as_ref().map(AsFd::as_fd))
    }

    /// Writes as much buffered input as the process accepts.
    pub fn write_input(&mut self) {
        while !self.input.is_empty() {
            let Some(fd) = self.input_fd() else { return self.input.clear() };
            match rustix::io::write(fd, self.input.as_slices().0) {
                Ok(n) => drop(self.input.drain(..n)),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => return,
                Err(_) => {
                    // The process closed its input, so nothing reads the rest.
                    self.input.clear();
                    self.stdin = None;
                }
            }
        }
        if self.input_ended {
            self.stdin = None;
        }
    }

    /// Reads from one of its streams; 0 at the end, when the stream is closed.
    pub fn read_output(&mut self, stream: usize, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(file) = &mut self.outputs[stream] else { return Ok(0) };
        let read = match file.read(buffer) {
            // The terminal's other side is closed.
            Err(e) if e.raw_os_error() == Some(libc::EIO) => Ok(0),
            other => other,
        };
        if let Ok(0) = read {
            self.outputs[stream] = None;
        }
        read
    }
}

/// A report of a process during its launch.
pub enum Report {
    Pid(Pid),
    /// The master side of its terminal.
    Terminal(OwnedFd),
    /// The container's first process waits for the shim.
    Waiting,
    /// Why the launch failed.
    Failed(String),
    /// The program runs, or the helper process died.
    End,
}

/// Reads the next report; `None` if there is none yet.
pub fn read_report(from: impl AsFd) -> Option<Report> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1), ScmCredentials(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffer = vec![0; 8 * 1024];
    let mut parts = [io::IoSliceMut::new(&mut buffer)];
    let len = match rustix::net::recvmsg(&from, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC) {
        Ok(message) => message.bytes,
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => return None,
        Err(_) => 0,
    };
    let mut terminal = None;
    let mut sender = None;
    for message in control.drain() {
        match message {
            RecvAncillaryMessage::ScmRights(mut fds) => terminal = fds.next(),
            RecvAncillaryMessage::ScmCredentials(credentials) => sender = Some(credentials.pid),
            _ => {}
        }
    }
    let body = buffer.get(..len)?;
    Some(match (body.split_first(), terminal) {
        (Some((&super::exec::TERMINAL, _)), Some(master)) => Report::Terminal(master),
        (Some((&super::exec::PID, _)), _) => Report::Pid(sender?),
        (Some((&super::exec::ERROR, text)), _) => Report::Failed(String::from_utf8_lossy(text).into_owned()),
        (Some((&super::exec::WAITING, _)), _) => Report::Waiting,
        _ => Report::End,
    })
}

/// Receives the descriptor of a terminal's master side.
pub fn receive_terminal(listener: &std::os::unix::net::UnixListener) -> io::Result<OwnedFd> {
    let (stream, _) = listener.accept()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffer = [0; 256];
    let mut parts = [io::IoSliceMut::new(&mut buffer)];
    rustix::net::recvmsg(&stream, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let master = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut fds) => fds.next(),
        _ => None,
    });
    master.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the runtime sent no terminal"))
}

/// Replaces a file atomically.
pub fn write_atomically(path: &std::path::Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    File::create(&temporary)?.write_all(bytes)?;
    std::fs::rename(temporary, path)
}
