//! Handles exits: reaps children, delivers their last output, and notifies clients.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::protocol::{Answer, EXIT, ExitRecord, Exited, FORMAT};
use prost::Message;
use rustix::process::{WaitOptions, WaitStatus, wait};

use super::client::{Client, Role};
use super::{INIT, Shim, process, program, time};

/// How long the children of an ended exec session may keep its streams open, as in Docker.
const LINGER: Duration = Duration::from_secs(2);
/// So much output starts that time again: it is the rest of a dump, not the log of a server in the background.
const BULK: usize = 64 * 1024;

#[derive(Clone, Copy)]
pub struct Linger {
    pub until: Instant,
    /// Output since `until` was set.
    pub bytes: usize,
}

impl Shim {
    /// Reaps every child that has ended: an unreaped process keeps the container's pid namespace, and so its init,
    /// alive.
    pub(super) fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let Some(code) = exit_code(status) else { continue };
            self.freezing.reaped(pid, code);
            if self.log.as_mut().is_some_and(|log| log.reaped(pid, code)) {
                continue;
            }
            match self.processes.values_mut().find(|p| p.pid == Some(pid) && p.exit.is_none()) {
                Some(process) => process.exit = Some(code),
                None => self.unclaimed_exits.push((pid, code)),
            }
        }
        if self.processes.values().all(|p| p.launching.is_none()) {
            self.unclaimed_exits.clear();
        }
    }

    /// Reports exits, and removes clients that disconnected or stopped reading.
    pub(super) fn handle_exits(&mut self) {
        let ended: Vec<u32> = self
            .processes
            .iter()
            .filter(|(_, p)| p.exit.is_some() && p.launching.is_none())
            .map(|(id, _)| *id)
            .collect();
        // Exec sessions first: they cannot outlive init, and their clients are notified before the container's.
        let now = Instant::now();
        let has_init_ended = ended.contains(&INIT);
        for id in ended.into_iter().rev() {
            if has_init_ended || !self.linger(id, now) {
                self.end_process(id);
            }
        }
        let leaving: Vec<u32> = self
            .clients
            .iter()
            .filter(|(_, c)| c.broken || (c.closing && c.unsent() == 0) || c.deadline().is_some_and(|at| now >= at))
            .map(|(id, _)| *id)
            .collect();
        for id in leaving {
            self.disconnect(id);
        }
    }

    /// Keeps the pipes of an ended exec session open for its children, such as a filter. Returns whether it still does.
    fn linger(&mut self, id: u32, now: Instant) -> bool {
        let has_client = self.streams_of(id).any(|client| !client.broken);
        let is_held_up = self.clients_are_full(id);
        let Some(process) = self.processes.get_mut(&id) else { return false };
        let has_pipes = process.terminal.is_none() && process.outputs.iter().any(Option::is_some);
        // A probe is judged by its exit code, and has a time limit.
        if !has_client || !has_pipes || process.kill_on_leave {
            return false;
        }
        // The time that a slow client takes does not count.
        process.linger.take_if(|linger| is_held_up || linger.bytes >= BULK);
        is_held_up || now < process.linger.get_or_insert(Linger { until: now + LINGER, bytes: 0 }).until
    }

    /// Removes a client. Depending on its role, this ends the process's input, or the process itself.
    pub(super) fn disconnect(&mut self, id: u32) {
        if let Some(Client { role: Role::Stream { process, .. }, .. }) = self.clients.get(&id)
            && let Some(process) = self.processes.get_mut(process).filter(|p| p.kill_on_leave)
        {
            process.abandoned = true;
            process.kill_if_abandoned();
        }
        if let Some(Client { role: Role::Stream { stdin: true, .. }, .. }) = self.clients.get(&id) {
            self.end_input(id);
        }
        self.freezing.client_left(id);
        self.clients.remove(&id);
    }

    pub(super) fn end_process(&mut self, id: u32) {
        self.drain(id);
        let Some(process) = self.processes.remove(&id) else { return };
        let code = process.exit.unwrap_or_default();
        let mut exit = ExitRecord {
            format: FORMAT,
            code,
            oom: id == INIT && self.was_oom(),
            at_nanos: time::now_nanos(),
            is_log_incomplete: false,
        };
        if id == INIT {
            self.freezing.end();
            if let Some(log) = &mut self.log {
                log.close();
                exit.is_log_incomplete = log.is_incomplete;
            }
            if !self.params.runtime.is_empty() {
                program::delete(&self.dir, &self.params);
            }
            // Without the record, a restarted daemon assumes that the shim was killed. Nothing better can be done here.
            if let Err(e) = process::write_atomically(&self.dir.join(EXIT), &exit.encode_to_vec()) {
                // `eprintln!` would panic on the same full disk, before the clients have the exit code.
                _ = writeln!(io::stderr(), "writing the exit record: {e}");
            }
        }
        let exited = Exited { exec: process.exec, exit: Some(exit) };
        for client in self.clients.values_mut() {
            match client.role {
                Role::Stream { process, .. } if process == id => {
                    client.answer(Answer::Exited(exited.clone()));
                    client.closing = true;
                }
                Role::Watcher => client.answer(Answer::Exited(exited.clone())),
                Role::Control | Role::Stream { .. } => {}
            }
            if id == INIT {
                client.closing = true;
            }
        }
        if id == INIT {
            self.listener = None;
        }
    }

    /// Reads the rest of an ended process's output, however much its clients have buffered: it is at most what the
    /// pipes hold. Does not wait for end of file, because children of the process may still hold the pipes.
    pub(super) fn drain(&mut self, id: u32) {
        let mut buffer = std::mem::take(&mut self.buffer);
        for stream in 0..2 {
            for _ in 0..64 {
                match self.processes.get_mut(&id).map(|p| p.read_output(stream, &mut buffer)) {
                    Some(Ok(len @ 1..)) => self.deliver(id, stream, &buffer[..len]),
                    Some(Err(e)) if e.kind() == io::ErrorKind::Interrupted => {}
                    _ => break,
                }
            }
        }
        self.buffer = buffer;
    }

    pub(super) fn was_oom(&self) -> bool {
        let Ok(text) = std::fs::read_to_string(&self.params.oom_file) else { return false };
        text.lines().filter_map(|l| l.strip_prefix("oom_kill ")).any(|n| n.trim() != "0")
    }
}

/// The exit code as in a shell: 128 + signal if a signal killed the process.
fn exit_code(status: WaitStatus) -> Option<i32> {
    status.exit_status().or_else(|| status.terminating_signal().map(|s| 128 + s))
}
