//! A connection to a task, which notices when the task's host no longer acknowledges anything.
//!
//! | the host has been silent | effect |
//! |---|---|
//! | for [`SILENT_AFTER`] | the task is avoided, and a repeatable request moves to another one |
//! | as long, and the task is withdrawn | the task is lost: the connection fails |
//! | for [`LOST_AFTER`] | the connection fails, also without managers |
//!
//! `TCP_USER_TIMEOUT` cannot do this. It has one limit for all three cases, and it also ends a connection whose
//! receiver acknowledges but keeps its window closed, like a task that reads an upload slowly.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

use super::task::Task;
use crate::sys::{TcpCounters, tcp_counters};

/// Between two checks of a connection that expects an acknowledgement, and between two keepalive probes.
pub const CHECK: Duration = Duration::from_secs(1);
/// The same for a quiet connection.
const QUIET: Duration = Duration::from_secs(5);
/// In checks. A segment has been sent four times by then.
const SILENT_AFTER: u32 = 3;
/// In checks. Requests that cannot be repeated, and streams, survive a shorter outage of the network.
const LOST_AFTER: u32 = 30;

pub struct Socket {
    stream: TcpStream,
    task: Weak<Task>,
    is_silent: Arc<AtomicBool>,
    timer: Pin<Box<Sleep>>,
    /// The timer is set to [`QUIET`].
    is_quiet: bool,
    silence: Silence,
}

#[derive(Default)]
struct Silence {
    segments_in: u32,
    /// Consecutive checks that found an acknowledgement missing, and nothing received.
    checks: u32,
}

impl Socket {
    pub fn new(stream: TcpStream, task: Weak<Task>, is_silent: Arc<AtomicBool>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, QUIET)?;
        sockopt::set_tcp_keepintvl(&stream, CHECK)?;
        sockopt::set_tcp_keepcnt(&stream, LOST_AFTER)?;
        let timer = Box::pin(tokio::time::sleep(CHECK));
        Ok(Self { stream, task, is_silent, timer, is_quiet: false, silence: Silence::default() })
    }

    /// Turns an operation that has to wait into an error once the task is lost.
    fn watch<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        while polled.is_pending() && self.timer.as_mut().poll(cx).is_ready() {
            self.check()?;
        }
        polled
    }

    fn check(&mut self) -> io::Result<()> {
        let counters = tcp_counters(&self.stream).unwrap_or_default();
        self.silence.observe(counters);
        let is_silent = self.silence.checks >= SILENT_AFTER;
        let was_silent = self.is_silent.swap(is_silent, Relaxed);
        if is_silent {
            let task = self.task.upgrade().filter(|task| !task.is_withdrawn());
            if !was_silent && let Some(task) = task.as_ref() {
                task.avoid_silent();
            }
            if task.is_none() || self.silence.checks >= LOST_AFTER {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        self.is_quiet = counters.unacked == 0 && counters.probes == 0;
        self.timer.as_mut().reset(Instant::now() + if self.is_quiet { QUIET } else { CHECK });
        Ok(())
    }

    fn watch_write(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.is_quiet) {
            self.timer.as_mut().reset(Instant::now() + CHECK);
        }
        self.watch(cx, polled)
    }
}

impl Silence {
    fn observe(&mut self, counters: TcpCounters) {
        let has_received = std::mem::replace(&mut self.segments_in, counters.segments_in) != counters.segments_in;
        // Probes of a closed window are up to two minutes apart, so a single one without an answer means nothing.
        let is_overdue = counters.unacked > 0 || counters.probes > 1;
        self.checks = match (is_overdue, has_received) {
            (false, _) => 0,
            (true, true) => 1,
            (true, false) => self.checks + 1,
        };
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Otherwise the kernel keeps sending a request that has failed, and a host that returns would execute it.
        if self.is_silent.load(Relaxed) {
            _ = sockopt::set_socket_linger(&self.stream, Some(Duration::ZERO));
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.watch(cx, polled)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch_write(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.watch_write(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_owes_an_acknowledgement_and_sends_nothing_is_silent() {
        let is_silent = |counters: fn(u32) -> (u8, u32, u32)| {
            let mut silence = Silence::default();
            for (probes, unacked, segments_in) in (0..SILENT_AFTER).map(counters) {
                silence.observe(TcpCounters { probes, unacked, segments_in, bytes_acked: 0 });
            }
            silence.checks >= SILENT_AFTER
        };
        assert!(is_silent(|_| (0, 1, 7)), "a request is not acknowledged");
        assert!(is_silent(|_| (2, 0, 7)), "keepalive probes are not answered");
        assert!(!is_silent(|_| (0, 0, 7)), "a long request");
        assert!(!is_silent(|_| (1, 0, 7)), "a closed window, and one lost probe");
        assert!(!is_silent(|check| (0, 10, check)), "an upload");
    }
}
