//! Requests of clients to a container's shim.

use std::io;
use std::os::fd::AsFd;

use crate::protocol::{
    Answer, Attach, Done, Exec, Kill, Op, Refused, Request, Resize, Started, Status, UNSUPPORTED, VERSION,
};

use super::client::Role;
use super::process::Process;
use super::{INIT, Shim, create, exec, pid_number, program, time};

impl Shim {
    pub(super) fn request(&mut self, id: u32, request: Request) {
        let answer = match request.op {
            _ if request.version > VERSION => {
                refused(&format!("the request has version {}, but this shim only supports {VERSION}", request.version))
            }
            None => refused(UNSUPPORTED),
            Some(Op::Stdin(bytes)) => return self.take_input(id, &bytes.bytes),
            Some(Op::CloseStdin(_)) => return self.end_input(id),
            Some(Op::Start(_)) => self.start(),
            Some(Op::Watch(_)) => self.watch(id),
            Some(Op::Kill(kill)) => self.kill(&kill),
            Some(Op::Attach(attach)) => self.attach(id, &attach),
            Some(Op::Resize(resize)) => self.resize(&resize),
            Some(Op::Exec(exec)) if !self.freezing.may_run() => return self.freezing.defer(id, exec),
            Some(Op::Exec(exec)) => match self.exec(id, &exec) {
                Ok(()) => return,
                Err(text) => refused(&text),
            },
            Some(Op::Shutdown(_)) => return self.shut_down(),
            Some(Op::Pause(pause)) => match self.pause(id, &pause) {
                Ok(Some(answer)) => answer,
                Ok(None) => return,
                Err(text) => refused(&text),
            },
            Some(Op::Freeze(freeze)) => match self.freeze(id, &freeze) {
                Ok(()) => return,
                Err(text) => refused(&text),
            },
            Some(Op::Thaw(_)) => self.freezing.thaw(id),
            Some(Op::Leases(leases)) => match self.set_leases(leases) {
                Ok(()) => Answer::Done(Done {}),
                Err(text) => refused(&text),
            },
            Some(Op::FrozenSince(since)) => self.freezing.frozen_for(&since),
        };
        if let Some(client) = self.clients.get_mut(&id) {
            client.answer(answer);
        }
    }

    pub(super) fn start(&mut self) -> Answer {
        if let Some(text) = &self.create_error {
            return refused(text);
        }
        let Some(pid) = self.processes.get(&INIT).and_then(|p| p.pid) else {
            return refused("the container has ended");
        };
        if self.started_at.is_none() {
            if !self.freezing.may_run() {
                return refused("the lease of a volume has expired");
            }
            let started = match &self.waiting {
                Some(init) => create::proceed(init, pid),
                None => program::start(&self.dir, &self.params),
            };
            if let Err(text) = started {
                return refused(&text);
            }
            self.waiting = None;
            self.started_at = Some(time::now_nanos());
        }
        Answer::Started(Started { pid: pid_number(pid), at_nanos: self.started_at.unwrap_or_default() })
    }

    pub(super) fn watch(&mut self, id: u32) -> Answer {
        if let Some(client) = self.clients.get_mut(&id) {
            client.role = Role::Watcher;
        }
        let init = self.processes.get(&INIT).and_then(|p| p.pid);
        Answer::Status(Status {
            pid: init.map_or(0, pid_number),
            started: self.started_at.is_some(),
            started_at_nanos: self.started_at.unwrap_or_default(),
            execs: self.processes.values().filter(|p| !p.exec.is_empty()).map(|p| p.exec.clone()).collect(),
        })
    }

    pub(super) fn by_exec(&mut self, exec: &str) -> Option<&mut Process> {
        self.processes.values_mut().find(|p| p.exec == exec)
    }

    pub(super) fn kill(&mut self, kill: &Kill) -> Answer {
        let is_init = kill.exec.is_empty();
        let signal = if is_init { self.freezing.signal_for(kill) } else { kill.signal };
        match self.by_exec(&kill.exec).map(|p| p.kill(signal)) {
            Some(Ok(())) => {
                if is_init {
                    self.freezing.signalled(signal, kill.is_stop);
                }
                Answer::Done(Done {})
            }
            Some(Err(e)) => refused(&e.to_string()),
            None => refused("process already finished"),
        }
    }

    pub(super) fn resize(&mut self, resize: &Resize) -> Answer {
        let Some(process) = self.by_exec(&resize.exec) else { return refused("process already finished") };
        match process.terminal.as_ref().map(|t| exec::set_size(t, resize.rows, resize.columns)) {
            Some(Ok(())) => Answer::Done(Done {}),
            Some(Err(e)) => refused(&format!("resizing the terminal: {e}")),
            None => refused("the process has no terminal"),
        }
    }

    pub(super) fn attach(&mut self, id: u32, attach: &Attach) -> Answer {
        if let Some(client) = self.clients.get_mut(&id) {
            let outputs = [attach.stdout, attach.stderr];
            client.role = Role::Stream { process: INIT, stdin: attach.stdin, outputs, is_owner: attach.is_owner };
        }
        Answer::Done(Done {})
    }

    pub(super) fn exec(&mut self, id: u32, exec: &Exec) -> Result<(), String> {
        let text = |e: io::Error| format!("starting a process: {e}");
        if exec.id.is_empty() || self.by_exec(&exec.id).is_some() {
            return Err("the exec session needs an id of its own".to_owned());
        }
        let init = if self.started_at.is_some() { self.processes.get(&INIT) } else { None };
        let Some(init) = init.and_then(|p| p.pidfd.as_ref()) else {
            return Err("cannot exec in a stopped container".to_owned());
        };
        let (mut process, ends) = if exec.tty {
            (Process::with_terminal(&exec.id), None)
        } else {
            let (process, ends) =
                Process::with_pipes(&exec.id, exec.stdin, rustix::process::Uid::from_raw(exec.uid)).map_err(text)?;
            (process, Some(ends))
        };
        process.kill_on_leave = exec.kill_on_leave;
        process.launching = Some(exec::start(init.as_fd(), &self.params, exec, ends).map_err(text)?);
        let number = self.next_id;
        self.next_id = self.next_id.wrapping_add(1).max(1);
        self.processes.insert(number, process);
        if let Some(client) = self.clients.get_mut(&id) {
            let outputs = [exec.attach, exec.attach];
            client.role = Role::Stream { process: number, stdin: exec.attach && exec.stdin, outputs, is_owner: true };
        }
        Ok(())
    }

    /// Kills the container. The shim then ends as usual.
    pub(super) fn shut_down(&mut self) {
        match self.processes.get(&INIT) {
            // Fails if the init has ended.
            Some(init) => drop(init.kill(libc::SIGKILL)),
            None => self.listener = None,
        }
        self.freezing.signalled(libc::SIGKILL, true);
        let nothing_runs = self.listener.is_none();
        for client in self.clients.values_mut().filter(|c| nothing_runs || c.role == Role::Control) {
            client.closing = true;
        }
    }
}

pub(super) fn refused(text: &str) -> Answer {
    Answer::Refused(Refused { text: text.to_owned() })
}
