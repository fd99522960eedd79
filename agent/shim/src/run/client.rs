//! One connection to the shim, with its buffers and its role.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use crate::protocol::{Answer, Reply, Request, put_frame, take_frame};

/// Unsent bytes above which the client's process is not read any further.
pub const MAX_UNSENT: usize = 256 * 1024;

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
    pub stalled_since: Option<Instant>,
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
                Err(_) => {
                    self.broken = true;
                    break;
                }
            }
        }
        if self.sent == self.output.len() {
            self.output.clear();
            self.output.shrink_to(4096);
            self.sent = 0;
        } else if self.sent > MAX_UNSENT {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Reads available bytes.
    pub fn fill(&mut self) {
        let mut buffer = [0; 16 * 1024];
        match self.socket.read(&mut buffer) {
            Ok(0) => self.broken = true,
            Ok(n) => self.input.extend_from_slice(&buffer[..n]),
            Err(e) if matches!(e.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {}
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
