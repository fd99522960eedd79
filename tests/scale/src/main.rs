//! `skep-scale [NODES [MANAGERS [TASKS]]]`, as root, with `SKEP`, `SKEP_SHIM` and `DOCKER` as `tests/scripts/scale` sets them.
//! `skep-scale placement NODES` is the comparison of `tests/scripts/bench-placement`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_scale::Settings;
use tracing_subscriber::EnvFilter;

/// The number of mesh addresses.
const MOST: u16 = 16_000;

fn main() -> anyhow::Result<ExitCode> {
    let filter = EnvFilter::from_env("SKEP_SCALE_LOG");
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    if std::env::args().nth(1).is_some_and(|word| word == "placement") {
        let nodes = std::env::args().nth(2).and_then(|text| text.parse().ok()).context("the number of nodes")?;
        skep_scale::placement::compare(nodes)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut numbers =
        std::env::args().skip(1).map(|text| text.parse::<u16>().with_context(|| format!("not a number: {text}")));
    let nodes = numbers.next().transpose()?.unwrap_or(1000);
    let managers = numbers.next().transpose()?.unwrap_or(3);
    let density = numbers.next().transpose()?.unwrap_or(10).into();
    ensure!((1..=250).contains(&density), "from 1 to 250 tasks a node, not {density}");
    ensure!((10..=MOST).contains(&nodes), "from 10 to {MOST} nodes, not {nodes}");
    ensure!((1..=7).contains(&managers), "from 1 to 7 managers, not {managers}");
    let measured =
        std::env::var("SKEP_SCALE_SECONDS").ok().map(|text| text.parse().context("SKEP_SCALE_SECONDS")).transpose()?;
    let measured = Duration::from_secs(measured.unwrap_or(60));
    let pictures = std::env::var_os("SKEP_SCALE_PICTURES").map(PathBuf::from);
    let report = skep_scale::run(&Settings { managers, nodes, density, measured, pictures })?;
    println!("| | {nodes} nodes, {managers} managers |\n|---|---|");
    for (name, value) in &report.rows {
        println!("| {name} | {value} |");
    }
    for problem in &report.problems {
        println!("\nwrong: {problem}");
    }
    Ok(if report.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
