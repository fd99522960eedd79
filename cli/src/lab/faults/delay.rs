//! Delays frames in userspace, because not every kernel has netem.
//!
//! The bridge marks a frame with its delay in milliseconds. Each delay has a line: a process with a tap device for each
//! port. A marked frame that leaves a port is diverted to the tap, and the line writes it back later, without the mark.
//!
//! ```text
//!   br0 -- mark 150 --> egress of p-w1 --> d150-w1 --> line --> d150-w1 --> p-w1
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, Timespec};

use super::Fault;
use crate::lab::links::Links;
use crate::lab::network::{self, HOST};
use crate::lab::process::ProcessId;
use crate::lab::state::LabState;
use crate::lab::sys;

/// A line drops frames beyond this number, as a router does. With 150 ms it allows 800 Mbit/s.
const MAX_FRAMES: usize = 10_000;
/// What a line prints when its taps exist.
const READY: &str = "ready";

/// Starts the lines that are needed, replaces the rules, and ends the other lines with the frames that they hold.
pub fn apply(dir: &Path, state: &mut LabState) -> anyhow::Result<()> {
    let ends = ends(state);
    let mut marks = Vec::new();
    let mut delays = BTreeSet::new();
    for (a, b) in ends.iter().flat_map(|a| ends.iter().map(move |b| (a, b))).filter(|(a, b)| a != b) {
        let delay = state.faults.between(a, b).map(|f| if let Fault::Delay(time) = f { time } else { Duration::ZERO });
        let millis = u64::try_from(delay.sum::<Duration>().as_millis())?;
        if millis > 0 {
            marks.push(format!("\"{}\" . \"{}\" : {millis}", network::port(a), network::port(b)));
            delays.insert(millis);
        }
    }
    let lines = &mut state.faults.delay_lines;
    for &millis in &delays {
        if !lines.get(&millis).is_some_and(|line| line.is_running()) {
            lines.insert(millis, start_line(dir, millis)?);
        }
    }
    let marking = format!(
        "chain forward {{ type filter hook forward priority 0; meta mark set iifname . oifname map {{ {} }}; }}",
        marks.join(", ")
    );
    let links = network::on_bridge(dir, || Links::connect(None))?;
    let connected = ends.iter().filter(|end| links.exists(&network::port(end)));
    let diverting = connected.map(|end| diversion(end, &delays)).collect();
    let content = |text: String| (!delays.is_empty()).then_some(text);
    network::replace_tables(dir, &[("bridge delay", content(marking)), ("netdev delay", content(diverting))])?;
    for (millis, line) in lines.extract_if(.., |millis, _| !delays.contains(millis)) {
        line.kill()?;
        // The kernel would delete them a moment later, when a new line may already need their names.
        ends.iter().try_for_each(|end| links.delete(&tap(millis, end)))?;
    }
    Ok(())
}

/// Runs a line in this process, which is in the bridge's namespace. Returns only on failure.
pub fn run_line(state: &LabState, millis: u64) -> anyhow::Result<()> {
    let taps = open_taps(state, millis);
    println!("{}", taps.as_ref().map_or_else(|error| format!("{error:#}"), |_| READY.to_owned()));
    let taps = taps?;
    let mut polled: Vec<PollFd<'_>> = taps.iter().map(|tap| PollFd::new(tap, PollFlags::IN)).collect();
    let mut held: VecDeque<(Instant, &File, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        let wait = held.front().map(|(due, ..)| Timespec::try_from(due.saturating_duration_since(Instant::now())));
        let wait = wait.transpose()?;
        rustix::io::retry_on_intr(|| rustix::event::poll(&mut polled, wait.as_ref()))?;
        let now = Instant::now();
        for (mut tap, _) in taps.iter().zip(&polled).filter(|(_, polled)| !polled.revents().is_empty()) {
            let length = tap.read(&mut buffer)?;
            if held.len() < MAX_FRAMES {
                held.push_back((now + Duration::from_millis(millis), tap, buffer[..length].to_vec()));
            }
        }
        let due = held.partition_point(|(due, ..)| *due <= now);
        for (_, mut tap, frame) in held.drain(..due) {
            // A frame that the kernel refuses is lost, as on any link.
            let _ = tap.write(&frame);
        }
    }
}

/// The nodes and the host.
fn ends(state: &LabState) -> Vec<String> {
    state.nodes.iter().map(|node| node.name.clone()).chain([HOST.to_owned()]).collect()
}

fn tap(millis: u64, end: &str) -> String {
    format!("d{millis}-{end}")
}

/// The chains that lead the marked frames of one port through the lines.
fn diversion(end: &str, delays: &BTreeSet<u64>) -> String {
    let port = network::port(end);
    let mut text = format!("chain to_{end} {{ type filter hook egress device \"{port}\" priority 0; }}\n");
    for &millis in delays {
        let tap = tap(millis, end);
        text += &format!(
            "chain to_{end} {{ meta mark {millis} fwd to \"{tap}\"; }}
             chain from_{millis}_{end} {{ type filter hook ingress device \"{tap}\" priority 0; fwd to \"{port}\"; }}\n"
        );
    }
    text
}

fn start_line(dir: &Path, millis: u64) -> anyhow::Result<ProcessId> {
    let mut child = super::spawn(dir, ["delay-line", &millis.to_string()], Stdio::null(), Stdio::piped())?;
    let mut said = String::new();
    BufReader::new(child.stdout.take().context("the output is a pipe")?).read_line(&mut said)?;
    ensure!(said.trim() == READY, "the process that delays frames does not start: {}", said.trim());
    ProcessId::of(&child).context("the process that delays frames ended at once")
}

fn open_taps(state: &LabState, millis: u64) -> anyhow::Result<Vec<File>> {
    let links = Links::connect(None)?;
    let open = |end: &String| {
        let name = tap(millis, end);
        let file = sys::create_tap(&name).with_context(|| format!("creating the tap device {name}"))?;
        links.set_up(&name, true).map(|()| file)
    };
    ends(state).iter().map(open).collect()
}
