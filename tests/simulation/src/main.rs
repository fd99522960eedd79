//! A whole cluster in one thread, with faults that a seed decides. The manual is `docs/internals/simulation.md`.

mod batch;
mod faults;
mod invariants;
mod machine;
mod observed;
mod run;
mod scenario;
mod situation;
mod sys;
mod trace;
mod work;
mod world;

use std::num::NonZero;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;

use batch::Batch;
use scenario::{Scenario, Size};

/// Unoptimised futures are large.
const STACK: usize = 64 << 20;

/// Simulates clusters under faults, and checks their invariants
#[derive(Parser)]
struct Flags {
    /// The first seed
    seed: u64,
    /// The number of seeds
    #[arg(default_value_t = 1)]
    count: u64,
    /// The numbers of managers and workers [default: the seed draws them]
    #[arg(long, value_name = "M+W")]
    size: Option<Size>,
    /// Keep only the events with these numbers
    #[arg(long, require_equals = true, num_args = 0.., value_delimiter = ',', value_name = "N,…")]
    only: Option<Vec<usize>>,
    /// Print the whole trace, with the logs that the filter selects
    #[arg(long, require_equals = true, num_args = 0..=1, default_missing_value = "skep=info", value_name = "FILTER")]
    log: Option<String>,
    /// Runs to spend on shortening the timeline of a failure [default: 100; none with --log]
    #[arg(long, value_name = "RUNS")]
    shrink: Option<usize>,
    /// Seeds at a time [default: the number of processors]
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Run the seed in this process, and print its report as JSON
    #[arg(long, hide = true)]
    child: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let Flags { seed, count, size, only, log, shrink, jobs, child } = Flags::parse();
    let filter = log.as_deref().map(str::parse).transpose().context("--log takes a filter such as skep=debug")?;
    if !child {
        let jobs = jobs.map_or_else(std::thread::available_parallelism, Ok)?.get();
        let shrink = shrink.unwrap_or(if log.is_some() { 0 } else { 100 });
        let batch = Batch { seeds: seed..seed.saturating_add(count), size, only, shrink, jobs, log };
        return Ok(if batch.run()? { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let mut scenario = Scenario::draw(seed, size);
    if let Some(only) = only {
        scenario.events = only.iter().filter_map(|number| scenario.events.get(*number).copied()).collect();
    }
    // In memory, if possible. Paths are relative, so that no trace contains the folder's name.
    let memory = Path::new("/dev/shm");
    let folder = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }?;
    std::env::set_current_dir(folder.path())?;
    // A new thread has not drawn any random numbers yet.
    let thread = std::thread::Builder::new().stack_size(STACK).spawn(move || {
        sys::take_over(seed);
        trace::begin(filter);
        // A panic is recorded in the trace.
        std::panic::catch_unwind(|| run::run(seed, &scenario)).unwrap_or(Ok(())).map(|()| trace::finish())
    });
    let report = thread?.join().expect("panics are caught")?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(ExitCode::SUCCESS)
}
