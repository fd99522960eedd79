//! Sends rounds of a folder that is being written, with both sides in one process, and prints the times of each.
//!
//!     cargo run --release -p skep-mirror --example rounds -- SOURCE SCRATCH ROUNDS SECONDS FREEZE THAW [STANDBY]
//!
//! SCRATCH is a new folder on the file system of SOURCE, and SECONDS pass between two rounds. FREEZE and THAW are shell
//! commands, and count as part of the pause. Without the folder STANDBY, what is sent is discarded. With
//! the variable UNTRACED, the rounds are those of a kernel without the tracepoints.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use skep_mirror::{Primary, Progress, Standby, Tracing};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [source, scratch, rounds, seconds, freeze, thaw, standby @ ..] = arguments.as_slice() else {
        return Err("usage: rounds SOURCE SCRATCH ROUNDS SECONDS FREEZE THAW [STANDBY]".into());
    };
    let rounds: u32 = rounds.parse()?;
    let interval = Duration::from_secs(seconds.parse()?);
    std::fs::create_dir(scratch)?;
    let (mut stream, far) = UnixStream::pair()?;
    let progress = Progress::default();
    let (dir, kept) = standby.first().map_or((Path::new(scratch).join("empty"), 0), |dir| (PathBuf::from(dir), rounds));
    let receiver = std::thread::spawn(move || receive(&dir, kept, far).inspect_err(|error| eprintln!("{error}")));
    let tracing = std::env::var_os("UNTRACED").is_none().then(Tracing::default);
    let mut primary = Primary::open(&[source.into()], scratch.as_ref(), tracing.as_ref(), &mut stream, &progress)?;
    primary.untraced().inspect(|why| eprintln!("{why}"));
    for round in 1..=rounds {
        std::thread::sleep(interval);
        let began = Instant::now();
        let before = progress.bytes();
        primary.prepare(&mut stream, &progress)?;
        let frozen = Instant::now();
        shell(freeze)?;
        let captured = primary.capture(&progress);
        shell(thaw)?;
        let thawed = Instant::now();
        captured?;
        primary.send(&mut stream, &progress)?;
        let [live, pause, sending] = [frozen - began, thawed - frozen, thawed.elapsed()].map(|time| time.as_secs_f32());
        let sent = (progress.bytes() - before) >> 20;
        println!("round {round}: prepared in {live:.2} s, pause {pause:.3} s, sent {sent} MiB in {sending:.2} s");
    }
    drop(stream);
    receiver.join().expect("the receiver does not panic")?;
    Ok(std::fs::remove_dir_all(scratch)?)
}

/// Applies `rounds` rounds, and discards the rest.
fn receive(dir: &Path, rounds: u32, mut stream: UnixStream) -> Outcome {
    let progress = Progress::default();
    let mut standby = Standby::open(dir, &["copy".to_owned()], &progress)?;
    standby.describe(&mut stream)?;
    (0..rounds).try_for_each(|_| standby.receive(&mut stream, b"", &progress))?;
    std::io::copy(&mut std::io::BufReader::with_capacity(1 << 20, stream), &mut std::io::sink())?;
    Ok(())
}

fn shell(command: &str) -> Outcome {
    let status = Command::new("sh").args(["-c", command]).status()?;
    if status.success() { Ok(()) } else { Err(format!("{command}: {status}").into()) }
}
