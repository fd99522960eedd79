//! Processes in memory: tasks that understand `echo`, `cat`, `sleep`, `exit` and `sh -c` with these.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;
use skep_backend::engine::Attached;
use skep_proto::model::engine::{LogLine, Output, OutputStream};
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::sync::watch;

use crate::fake::now;

/// The output of a process, and how it ended.
#[derive(Default, Clone)]
pub struct Run {
    pub pieces: Vec<LogLine>,
    pub exit_code: Option<i32>,
    /// The container of the process was removed.
    pub removed: bool,
}

pub struct Process {
    pub run: watch::Sender<Run>,
    /// Taken by the first client that attaches to it.
    stdin: Mutex<Option<DuplexStream>>,
}

impl Process {
    pub fn new() -> (Arc<Self>, DuplexStream) {
        let (client, process) = tokio::io::duplex(1 << 16);
        (Arc::new(Self { run: watch::channel(Run::default()).0, stdin: Mutex::new(Some(client)) }), process)
    }

    pub fn write(&self, stream: OutputStream, text: &[u8]) {
        let bytes = Bytes::copy_from_slice(text);
        let line = LogLine { stream, at_nanos: now().0 * 1_000_000, bytes, attributes: Default::default() };
        self.run.send_modify(|run| run.pieces.push(line));
    }

    pub fn end(&self, code: i32) {
        self.run.send_modify(|run| run.exit_code = run.exit_code.or(Some(code)));
    }

    /// The output from piece `start` on. Ends with the process, or without `follow` at the last piece so far.
    pub fn pieces(&self, start: usize, follow: bool) -> BoxStream<'static, LogLine> {
        let receiver = self.run.subscribe();
        futures_util::stream::unfold((receiver, start), move |(mut receiver, at)| async move {
            loop {
                let (piece, is_last) = {
                    let run = receiver.borrow_and_update();
                    (run.pieces.get(at).cloned(), run.exit_code.is_some() || !follow)
                };
                match piece {
                    Some(piece) => return Some((piece, (receiver, at + 1))),
                    None if is_last => return None,
                    None => receiver.changed().await.ok()?,
                }
            }
        })
        .boxed()
    }

    pub fn attach(&self, tty: bool, stdin: bool, from: usize) -> Attached {
        let input = stdin.then(|| self.stdin.lock().take()).flatten();
        Attached {
            tty,
            input: input.map(|i| Box::new(i) as _),
            output: self.pieces(from, true).map(|p| Ok(Output { stream: p.stream, bytes: p.bytes })).boxed(),
        }
    }

    /// Runs a command. `false` when there is no such program.
    pub fn spawn(self: &Arc<Self>, words: &[String], mut stdin: DuplexStream) -> bool {
        let known = ["echo", "cat", "sleep", "sh", "false", "true"];
        if !words.first().is_some_and(|w| known.contains(&w.as_str())) {
            return false;
        }
        let process = self.clone();
        let words = words.to_vec();
        tokio::spawn(async move {
            if words[0] == "cat" {
                let mut buffer = [0; 1024];
                while let Ok(n @ 1..) = stdin.read(&mut buffer).await {
                    process.write(OutputStream::Stdout, &buffer[..n]);
                }
                return process.end(0);
            }
            let line = if words[0] == "sh" { words[2].clone() } else { words.join(" ") };
            for command in line.split(';').map(str::trim) {
                match command.split_once(' ').unwrap_or((command, "")) {
                    ("echo", text) => match text.strip_suffix(" >&2") {
                        Some(text) => process.write(OutputStream::Stderr, format!("{text}\n").as_bytes()),
                        None => process.write(OutputStream::Stdout, format!("{text}\n").as_bytes()),
                    },
                    ("exit", code) => return process.end(code.parse().unwrap()),
                    ("false", _) => return process.end(1),
                    // Runs until it is killed.
                    ("sleep", _) => {
                        let mut run = process.run.subscribe();
                        let _ = run.wait_for(|run| run.exit_code.is_some()).await;
                        return;
                    }
                    _ => {}
                }
            }
            process.end(0);
        });
        true
    }
}
