//! Reads json-file logs across rotated files, while they are being written.
//!
//! The shim writes and rotates (`log`, `log.1`, …, highest number oldest), and may compress old files (`log.1.gz`). The
//! reader keeps unread files open, so that
//! a rotation loses nothing. An incomplete last line is either still being written or was cut off by a crash: it is
//! awaited when following, and skipped otherwise.

mod files;
mod line;
mod log_file;

use std::future::ready;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use skep_io::backoff::Backoff;
use skep_proto::model::engine::{LogLine, LogQuery, OutputStream};
use tokio::sync::mpsc;

pub(crate) use self::files::{Files, Position};

/// Lines buffered for a slow client before reading pauses.
const LINES: usize = 256;
/// Shortest and longest delay between checks for new lines; it doubles while none arrive.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Lines of the log at `path`, oldest first. When following, the stream ends after `ended` has resolved and the
/// remaining lines were read, with its error if it has one. A missing log is empty.
pub fn read(
    path: PathBuf,
    query: LogQuery,
    ended: impl Future<Output = io::Result<()>> + Send + 'static,
) -> BoxStream<'static, io::Result<LogLine>> {
    let (sender, mut lines) = mpsc::channel(LINES);
    let reading = skep_io::task::spawn(async move { send_lines(path, query, ended, &sender).await });
    let failure = stream::once(reading).filter_map(|read| ready(read.map_err(io::Error::other).flatten().err()));
    stream::poll_fn(move |context| lines.poll_recv(context)).map(Ok).chain(failure.map(Err)).boxed()
}

async fn send_lines(
    path: PathBuf,
    query: LogQuery,
    ended: impl Future<Output = io::Result<()>> + Send + 'static,
    to: &mpsc::Sender<LogLine>,
) -> io::Result<()> {
    let mut ended = std::pin::pin!(ended);
    let mut end = (!query.follow).then_some(Ok(()));
    let tail = query.tail;
    let mut files = on_disk(move || Files::open(path, tail)).await?;
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    // The log grows while it is read.
    let mut left = if query.follow { None } else { tail };
    loop {
        let lines;
        (files, lines) = on_disk(move || files.next_lines().map(|lines| (files, lines))).await?;
        if files.has_missed_a_file() {
            // The files that existed at the request were all read.
            if !query.follow {
                return Ok(());
            }
            return Err(io::Error::other("the log was rotated faster than it was read: raise max-size or max-file"));
        }
        if lines.is_empty() {
            if let Some(end) = end {
                return end;
            }
            tokio::select! {
                result = &mut ended => end = Some(result),
                () = to.closed() => return Ok(()),
                () = tokio::time::sleep(backoff.next_pause()) => {}
            }
            continue;
        }
        backoff.reset();
        for line in lines {
            if left == Some(0) || query.until_nanos.is_some_and(|until| line.at_nanos > until) {
                return Ok(());
            }
            left = left.map(|lines| lines - 1);
            if is_wanted(&query, &line) && to.send(line).await.is_err() {
                return Ok(());
            }
        }
    }
}

fn is_wanted(query: &LogQuery, line: &LogLine) -> bool {
    let stream = match line.stream {
        OutputStream::Stdout => query.stdout,
        OutputStream::Stderr => query.stderr,
    };
    stream && query.since_nanos.is_none_or(|since| line.at_nanos >= since)
}

/// Runs file operations on a thread of its own.
pub(crate) async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    skep_io::thread::blocking(work).await
}

#[cfg(test)]
mod tests;
