//! `skep stack metrics` and `skep service metrics`.

use anyhow::Context;
use clap::Args;
use skep_proto::model::history::LoadHistory;
use skep_proto::units::parse_typed_duration;

use super::{Gaps, Subject, TimeFlags, get, local_time};
use crate::client::Client;
use crate::output::human::binary_size;
use crate::output::table::Table;

#[derive(Debug, Args)]
pub struct LoadFlags {
    #[command(flatten)]
    times: TimeFlags,
    /// The time that each row sums up, a multiple of 5m
    #[arg(long, default_value = "1h")]
    step: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(subject: Subject, flags: LoadFlags, client: &Client) -> anyhow::Result<()> {
    let step = parse_typed_duration(&flags.step).map(|step| step.as_secs()).filter(|seconds| *seconds > 0);
    let step = step.with_context(|| format!("--step {}: write a multiple of 5m, like 1h or 1d", flags.step))?;
    let times = flags.times.query()?;
    let (selected, exists) = subject.find(client).await?;
    let found: LoadHistory = get(client, &format!("/skep/load?{selected}&{times}&step={step}")).await?;
    let mut gaps = Gaps::default();
    gaps.report(&found.missing);
    if found.services.is_empty() && !exists {
        return Err(subject.unknown());
    }
    if flags.json {
        println!("{}", serde_json::to_string_pretty(&found)?);
        return gaps.check();
    }
    let mut table = Table::new(&["SERVICE", "FROM", "CPU", "MEMORY", "LARGEST CONTAINER"]);
    for (service, series) in &found.services {
        for (at, load) in series {
            let from = local_time(at.saturating_mul(1000));
            let cpu = format!("{}.{}%", load.cpu / 10, load.cpu % 10);
            table.row([service.clone(), from, cpu, binary_size(load.memory), binary_size(load.peak_memory)]);
        }
    }
    table.print();
    gaps.check()
}
