//! Collects the lines of a search into batches for its client.

use std::io;
use std::time::{Duration, Instant};

use skep_proto::model::history::{Line, LogBatch, MissingNode, Origin};
use tokio::sync::mpsc;

/// The longest time without a batch, so that a long search is not mistaken for a silent node.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Each method fails once the client has left.
pub struct Sink {
    to: mpsc::Sender<io::Result<LogBatch>>,
    batch: LogBatch,
    sent_at: Instant,
    has_reported_damage: bool,
}

impl Sink {
    pub fn new(to: mpsc::Sender<io::Result<LogBatch>>) -> Self {
        Self { to, batch: LogBatch::default(), sent_at: Instant::now(), has_reported_damage: false }
    }

    pub fn push(&mut self, origin: &Origin, line: Line) -> io::Result<()> {
        self.batch.push(origin, line);
        if self.batch.is_full() { self.send() } else { Ok(()) }
    }

    /// Must be called between pieces of work.
    pub fn tick(&mut self) -> io::Result<()> {
        if self.to.is_closed() || self.sent_at.elapsed() >= KEEP_ALIVE { self.send() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> io::Result<()> {
        if self.batch.lines.is_empty() { self.tick() } else { self.send() }
    }

    pub fn catch_up(&mut self) -> io::Result<()> {
        self.batch.is_caught_up = true;
        self.send()
    }

    pub fn report_damage(&mut self) {
        if !std::mem::replace(&mut self.has_reported_damage, true) {
            let detail = "a part of its archive is damaged, and was skipped".to_owned();
            self.batch.missing.push(MissingNode { detail, ..MissingNode::default() });
        }
    }

    fn send(&mut self) -> io::Result<()> {
        self.to.blocking_send(Ok(std::mem::take(&mut self.batch))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        self.sent_at = Instant::now();
        Ok(())
    }
}
