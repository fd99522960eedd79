//! Runs scenarios: text files with Compose files, commands, faults and the expected output. `README.md` has the format.

mod apply;
mod backups;
mod cluster;
mod containers;
mod disk_backups;
mod disks;
mod duties;
mod journal;
mod machine;
mod previews;
mod program;
mod removal;
mod routes;
mod script;
mod secrets;
mod sent_files;
mod shell;
mod show;
mod target;
mod teams;
mod weeks;

// For the features of its libraries: see Cargo.toml.
use skep_features as _;
use std::collections::BTreeMap;
use std::num::NonZero;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Parser;
use parking_lot::Mutex;
use skep_proto::text::decode;

use self::script::Script;

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cases");
/// Unoptimised futures are large.
const STACK_BYTES: usize = 16 << 20;

/// Runs scenarios, and compares their output with the recorded one
#[derive(Parser)]
struct Flags {
    /// Files or folders [default: all scenarios]
    paths: Vec<PathBuf>,
    /// Write the output into the files, for review
    #[arg(long)]
    record: bool,
    /// Play generated weeks instead, and print a short scenario for each kind of fault
    #[arg(long, value_name = "FIRST-LAST", value_parser = seeds, conflicts_with_all = ["paths", "record"])]
    weeks: Option<RangeInclusive<u64>>,
    /// The same for generated teams, which apply one project in several environments
    #[arg(long, value_name = "FIRST-LAST", value_parser = seeds, conflicts_with_all = ["paths", "record", "weeks"])]
    teams: Option<RangeInclusive<u64>>,
}

fn main() -> anyhow::Result<ExitCode> {
    let Flags { paths, record, weeks, teams } = Flags::parse();
    if let Some(seeds) = teams {
        return Ok(if teams::run(seeds)? { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    if let Some(seeds) = weeks {
        return Ok(if weeks::run(seeds)? { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let mut files = Vec::new();
    for path in if paths.is_empty() { vec![CASES.into()] } else { paths } {
        find(&path, &mut files).with_context(|| path.display().to_string())?;
    }
    ensure!(!files.is_empty(), "there is no scenario in that folder");
    let failures = run_all(&files, record);
    failures.iter().for_each(|failure| eprintln!("{failure}\n"));
    println!("{} scenarios, {} failed", files.len(), failures.len());
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn seeds(text: &str) -> anyhow::Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let seeds = first.parse()?..=last.parse()?;
    ensure!(!seeds.is_empty(), "the first seed is larger than the last");
    Ok(seeds)
}

fn find(path: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if !path.is_dir() {
        ensure!(path.is_file(), "there is no such scenario");
        files.push(path.to_owned());
        return Ok(());
    }
    path.read_dir()?.try_for_each(|entry| find(&entry?.path(), files))
}

/// Returns the failures, by the names of their files.
fn run_all(files: &[PathBuf], record: bool) -> Vec<String> {
    let failures = in_parallel(files, |path| run(path, record));
    failures.iter().map(|(path, error)| format!("{}: {error:#}", path.display())).collect()
}

/// Runs `work` for each item, on all processors. Returns its errors and panics, by item.
fn in_parallel<T: Ord + Sync>(
    items: &[T],
    work: impl Fn(&T) -> anyhow::Result<()> + Sync,
) -> BTreeMap<&T, anyhow::Error> {
    let waiting = Mutex::new(items.iter());
    let failures = Mutex::new(BTreeMap::new());
    let next = || waiting.lock().next();
    let worker = || {
        while let Some(item) = next() {
            let outcome = catch_unwind(AssertUnwindSafe(|| work(item))).unwrap_or_else(|_| Err(anyhow!("it panicked")));
            if let Err(error) = outcome {
                failures.lock().insert(item, error);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, worker).expect("a thread can start");
        }
    });
    failures.into_inner()
}

fn run(path: &Path, record: bool) -> anyhow::Result<()> {
    let expected = Script::parse(&decode(&std::fs::read(path)?)?)?;
    let actual = shell::play(&expected)?;
    match expected.difference(&actual) {
        None => Ok(()),
        Some(_) if record => Ok(std::fs::write(path, actual.to_string())?),
        Some(difference) => bail!("{difference}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scenario_prints_what_is_recorded() {
        let mut files = Vec::new();
        find(Path::new(CASES), &mut files).unwrap();
        let failures = run_all(&files, false).join("\n\n");
        assert!(files.len() >= 100, "only {} scenarios were found", files.len());
        assert!(failures.is_empty(), "{failures}\n\n`cargo run -p skep-scenarios -- --record` accepts the new output");
    }
}
