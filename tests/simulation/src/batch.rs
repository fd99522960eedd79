//! Runs many seeds, each in a process of its own, and shortens the timeline of one that fails.
//!
//! Libraries count tasks and seed hash tables in static variables, so a seed repeats only in a new process.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::Context;
use clap::ValueEnum;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::scenario::{Scenario, Size};
use crate::situation::Situation;
use crate::trace::{Failure, Report};

/// From this many seeds on, every situation must have occurred.
const LONG_RUN: usize = 200;

pub struct Batch {
    pub seeds: Range<u64>,
    pub size: Option<Size>,
    /// The numbers of the events to keep; `None` for all.
    pub only: Option<Vec<usize>>,
    /// Runs that may be spent on shortening the first failure.
    pub shrink: usize,
    pub jobs: usize,
    pub log: Option<String>,
}

impl Batch {
    /// Prints the failures and a summary; true if all is well.
    pub fn run(&self) -> anyhow::Result<bool> {
        let began = Instant::now();
        let reports = self.run_all()?;
        let elapsed = began.elapsed();
        let failed: Vec<_> = reports.iter().filter(|(_, report)| report.failure.is_some()).collect();
        if let Some((seed, report)) = failed.first() {
            self.explain(**seed, report)?;
        }
        let mut is_well = failed.is_empty();
        for situation in Situation::value_variants() {
            let count: u64 = reports.values().filter_map(|report| report.reached.get(situation)).sum();
            let is_missed = count == 0 && reports.len() >= LONG_RUN;
            println!("{count:8} {situation:?}{}", if is_missed { ": NEVER REACHED" } else { "" });
            is_well &= !is_missed;
        }
        let simulated = reports.values().map(|report| report.simulated_ms).sum::<u64>() / 1000;
        let faults: u64 = reports.values().map(|report| report.faults).sum();
        let digest = reports.values().fold(Sha256::new(), |all, report| all.chain_update(&report.digest)).finalize();
        println!("{elapsed:.1?} in {} processes", self.jobs.min(reports.len()));
        let seeds = reports.len();
        let digest = hex::encode(&digest[..8]);
        println!("{seeds} seeds, {} failed, {simulated} s simulated, {faults} faults, digest {digest}", failed.len());
        Ok(is_well)
    }

    fn run_all(&self) -> anyhow::Result<BTreeMap<u64, Report>> {
        let seeds = Mutex::new(self.seeds.clone());
        let reports = Mutex::new(BTreeMap::new());
        let next = || seeds.lock().next();
        let work = || -> anyhow::Result<()> {
            while let Some(seed) = next() {
                let report = run_child(seed, self.size, self.only.as_deref(), self.log.as_deref())?;
                if let Some(Failure { invariant, text }) = &report.failure {
                    println!("seed {seed} violates \"{invariant}\": {text}");
                }
                reports.lock().insert(seed, report);
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.jobs).map(|_| scope.spawn(work)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })?;
        Ok(std::mem::take(&mut *reports.lock()))
    }

    /// Leaves out ever smaller groups of events, as long as the same invariant fails.
    fn explain(&self, seed: u64, report: &Report) -> anyhow::Result<()> {
        let invariant = |report: &Report| report.failure.as_ref().map(|failure| failure.invariant.clone());
        let mut kept = self.only.clone().unwrap_or_else(|| (0..Scenario::draw(seed, self.size).events.len()).collect());
        let mut timeline = report.timeline.clone();
        let mut is_shorter = self.only.is_some();
        let mut group = kept.len().div_ceil(2);
        let mut at = 0;
        for _ in 0..self.shrink {
            if at >= kept.len() {
                group /= 2;
                at = 0;
            }
            if group == 0 || kept.is_empty() {
                break;
            }
            let fewer = [&kept[..at], &kept[kept.len().min(at + group)..]].concat();
            let again = run_child(seed, self.size, Some(&fewer), None)?;
            if invariant(&again) == invariant(report) {
                kept = fewer;
                timeline = again.timeline;
                is_shorter = true;
            } else {
                at += group;
            }
        }
        let flags = self.size.map(size_flag).into_iter().chain(is_shorter.then(|| only_flag(&kept)));
        let flags = flags.fold(String::new(), |all, flag| all + " " + &flag);
        println!("\n{}\n\nrepeat it: tests/scripts/simulate {seed}{flags} --log\n", timeline.join("\n"));
        Ok(())
    }
}

fn size_flag(size: Size) -> String {
    format!("--size={}+{}", size.managers, size.workers)
}

fn only_flag(events: &[usize]) -> String {
    let numbers: Vec<String> = events.iter().map(usize::to_string).collect();
    if numbers.is_empty() { "--only".into() } else { format!("--only={}", numbers.join(",")) }
}

fn run_child(seed: u64, size: Option<Size>, only: Option<&[usize]>, log: Option<&str>) -> anyhow::Result<Report> {
    // The name stays valid when a build replaces the program.
    let mut command = Command::new("/proc/self/exe");
    command.args([&seed.to_string(), "--child"]).args(only.map(only_flag)).args(log.map(|log| format!("--log={log}")));
    command.args(size.map(size_flag));
    let output = command.stderr(Stdio::inherit()).output().context("starting a simulation")?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let failure = Failure { invariant: "no crash".into(), text: output.status.to_string() };
        Report { failure: Some(failure), ..Report::default() }
    }))
}
