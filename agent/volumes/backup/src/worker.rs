//! Runs a job in a process of its own, whose memory is returned when it ends and which can be killed at any moment.
//!
//! The parent writes one line of JSON to the worker's standard input and keeps that open. The worker answers with lines
//! of JSON on its standard output: progress, and at last the result.

use std::io::{self, Write};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use rustix::process::{getppid, setpriority_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStderr, ChildStdout, Command};

use crate::error::FirstError;
use crate::{Error, Job, Outcome, Progress, Repository, job};

/// Between two reports of progress.
const TICK: Duration = Duration::from_millis(250);
/// For a job that has failed or was cancelled to remove its lock.
const WIND_DOWN: Duration = Duration::from_secs(2);
/// The kernel derives the I/O priority from it: from 15, that is the lowest of the best-effort class.
const NICE: i32 = 15;
/// Bytes of the worker's standard error that are kept for a message.
const MAX_STDERR: u64 = 2000;

#[derive(Serialize, Deserialize)]
enum Report {
    Progress { bytes: u64, size: u64 },
    Ended(Result<Outcome, Error>),
}

/// Spawns `command`, which must call [`main`], and waits for the job's result.
///
/// # Cancel safety
/// Dropping the future closes the worker's input, which ends it. That never damages a repository. A `Restore` is killed
/// at once, because its caller removes the partial folder.
pub async fn run(
    mut command: Command,
    repository: &Repository,
    job: &Job,
    on_progress: impl Fn(u64, u64) + Send,
) -> Result<Outcome, Error> {
    let mut order = serde_json::to_vec(&(repository, job)).map_err(Error::worker)?;
    order.push(b'\n');
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(matches!(job, Job::Restore { .. }));
    let mut child = command.spawn().map_err(|cause| Error::worker(format!("it cannot be started: {cause}")))?;
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut stdin, stdout), stderr) = pipes.expect("all three are piped");
    // If the write fails the worker has ended, and its status says why.
    let (_, result, stderr) =
        tokio::join!(stdin.write_all(&order), read_reports(stdout, on_progress), read_start(stderr));
    let status = child.wait().await.map_err(Error::worker)?;
    result.unwrap_or_else(|| {
        let hint = if stderr.trim().is_empty() { "check whether the node ran out of memory" } else { &stderr };
        Err(Error::worker(format!("it ended without a result ({status}): {hint}")))
    })
}

/// The command `skep backup-worker`. The process must end when it returns, since the job's threads may still run.
pub fn main() -> ExitCode {
    let result = work();
    let is_ok = result.is_ok();
    if report(&Report::Ended(result)).is_ok() && is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn read_reports(stdout: ChildStdout, on_progress: impl Fn(u64, u64)) -> Option<Result<Outcome, Error>> {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(Report::Progress { bytes, size }) => on_progress(bytes, size),
            Ok(Report::Ended(result)) => return Some(result),
            // A line of a log.
            Err(_) => {}
        }
    }
    None
}

async fn read_start(mut stderr: ChildStderr) -> String {
    let mut start = Vec::new();
    _ = (&mut stderr).take(MAX_STDERR).read_to_end(&mut start).await;
    _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    String::from_utf8_lossy(&start).into()
}

fn work() -> Result<Outcome, Error> {
    let parent = getppid();
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(Error::worker)?;
    // The parser's message could quote a key.
    let (repository, job): (Repository, Job) = serde_json::from_str(&line)
        .map_err(|_| Error::worker("its input is no job of this version; restart the daemon"))?;

    let progress = Arc::new(Progress::default());
    let failure = Arc::new(FirstError::default());
    let on_panic = failure.clone();
    let on_close = failure.clone();
    // After a panic in one of a job's threads, the others may wait for ever.
    std::panic::set_hook(Box::new(move |panic| _ = on_panic.set(Error::worker(panic))));
    thread::spawn(move || {
        _ = io::copy(&mut io::stdin(), &mut io::sink());
        on_close.set(Error::worker("it was cancelled"));
    });
    let (sender, receiver) = sync_channel(1);
    let job_progress = progress.clone();
    let job_failure = failure.clone();
    thread::spawn(move || {
        // A service waits for a restore. The priority is that of this thread, and of those that it starts.
        if !matches!(job, Job::Restore { .. }) {
            _ = setpriority_process(None, NICE);
        }
        _ = sender.send(job::run_watched(&repository, &job, &job_progress, job_failure));
    });

    let watch = || loop {
        let received = receiver.recv_timeout(TICK);
        report(&Report::Progress { bytes: progress.bytes(), size: progress.size() }).map_err(Error::worker)?;
        match received {
            Ok(result) => return result,
            Err(RecvTimeoutError::Disconnected) => return Err(failure.set(Error::worker("a thread panicked"))),
            // The signal at a parent's death would also come when only the thread that spawned this process ends.
            Err(RecvTimeoutError::Timeout) if getppid() != parent => return Err(Error::worker("its parent has ended")),
            Err(RecvTimeoutError::Timeout) => failure.check()?,
        }
    };
    watch().inspect_err(|error| {
        failure.set(error.clone());
        _ = receiver.recv_timeout(WIND_DOWN);
    })
}

fn report(report: &Report) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    serde_json::to_writer(&mut stdout, report)?;
    stdout.write_all(b"\n")?;
    stdout.flush()
}
