//! One connection to the shim, with its buffers and its role.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::io::Errno;

use crate::protocol::{Answer, Reply, Request, put_frame, take_frame};

/// Unsent bytes above which the client's process is not read any further.
pub const MAX_UNSENT: usize = 256 * 1024;
/// How long an onlooker may read nothing while the container waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What a connection is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Single requests.
    Control,
    /// Receives all exits.
    Watcher,
    /// The streams of a process.
    Stream {
        /// The process's number in the shim.
        process: u32,
        /// Whether the client sends input.
        stdin: bool,
        /// Whether the client receives standard output and standard error.
        outputs: [bool; 2],
        /// Whether the process waits for the client without a limit. Other clients are onlookers.
        is_owner: bool,
    },
}

pub struct Client {
    /// Non-blocking.
    pub socket: UnixStream,
    pub role: Role,
    /// The connection is closed when everything is sent.
    pub closing: bool,
    /// The connection failed or was closed by the client.
    pub broken: bool,
    /// Since when the client has not read any of the unsent bytes.
    stalled_since: Option<Instant>,
    input: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
}

impl Client {
    pub fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            role: Role::Control,
            closing: false,
            broken: false,
            stalled_since: None,
            input: Vec::new(),
            output: Vec::new(),
            sent: 0,
        })
    }

    /// Number of unsent bytes.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// When an onlooker that holds up the container is disconnected.
    pub fn deadline(&self) -> Option<Instant> {
        let is_waited_for = self.closing || matches!(self.role, Role::Stream { is_owner: true, .. });
        if is_waited_for || self.unsent() < MAX_UNSENT {
            return None;
        }
        Some(self.stalled_since? + STALL_TIMEOUT)
    }

    /// Queues an answer and sends as much as possible.
    pub fn answer(&mut self, answer: Answer) {
        if self.broken {
            return;
        }
        put_frame(&mut self.output, &Reply::from(answer));
        self.flush();
    }

    /// Sends as much as possible.
    pub fn flush(&mut self) {
        while self.unsent() > 0 {
            match self.socket.write(&self.output[self.sent..]) {
                Ok(n) => {
                    self.sent += n;
                    self.stalled_since = None;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert_with(Instant::now);
                    break;
                }
                // The client is gone, but its last input may still be in the socket. `fill` finds the end.
                Err(_) => self.sent = self.output.len(),
            }
        }
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        } else if self.sent > MAX_UNSENT {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Reads available bytes.
    pub fn fill(&mut self) {
        self.input.reserve(if matches!(self.role, Role::Stream { stdin: true, .. }) { 128 << 10 } else { 1 << 10 });
        match rustix::io::read(&self.socket, spare_capacity(&mut self.input)) {
            Ok(0) => self.broken = true,
            Ok(_) | Err(Errno::INTR | Errno::AGAIN) => {}
            Err(_) => self.broken = true,
        }
    }

    /// The next request, if it is complete.
    pub fn next_request(&mut self) -> Option<Request> {
        take_frame(&mut self.input).unwrap_or_else(|_| {
            self.broken = true;
            None
        })
    }
}
