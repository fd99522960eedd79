//! The access log: a line of JSON for each request, on standard output.

use std::io::Write;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// Lines that wait for the disk. Further ones are dropped, so that no request waits for it.
const QUEUE: usize = 16_384;

/// Its thread starts with the first line.
#[derive(Default)]
pub struct AccessLog(OnceLock<SyncSender<serde_json::Value>>);

impl AccessLog {
    pub fn write(&self, line: serde_json::Value) {
        let lines = self.0.get_or_init(|| {
            let (sender, receiver) = sync_channel(QUEUE);
            std::thread::spawn(move || copy(&receiver));
            sender
        });
        _ = lines.try_send(line);
    }
}

fn copy(lines: &Receiver<serde_json::Value>) {
    while let Ok(first) = lines.recv() {
        // In one write, since a retiring process appends to the same file.
        let text: String =
            [first].into_iter().chain(lines.try_iter().take(256)).map(|line| format!("{line}\n")).collect();
        _ = std::io::stdout().lock().write_all(text.as_bytes());
    }
}
