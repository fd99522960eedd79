//! Sets a stack's policy, waits until it is in force, and shows what a loss would cost.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use skep_core::exposure::{Exposed, Exposure, IfNodeDies, OBJECTS, Obstacle};
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupHistory, TargetSummary};
use skep_proto::model::protection::Protection;
use skep_proto::model::stack::points::{Job, Work};
use skep_proto::model::stack::policy::{OPTIONS, Policy};
use skep_proto::text::printable;
use skep_proto::units::format_duration;
use tokio::time::Instant;

use super::{route, wait};
use crate::client::{Client, encode};
use crate::commands::project::StackName;
use crate::commands::volume::status::time;
use crate::output::format::Format;
use crate::output::table::Table;

/// The managers take several steps from a policy to a standby, and nodes report between them.
const SETTLE_SHORT: Duration = Duration::from_secs(1);
const SETTLE_LONG: Duration = Duration::from_secs(5);

/// Options that are not given stay as they are; an empty value undoes one.
#[derive(Debug, Args)]
pub struct ProtectFlags {
    #[command(flatten)]
    stack: StackName,
    /// Set the default for all namespaces and all stacks of `skep apply` that have no setting of their own
    #[arg(long, conflicts_with_all = ["stack", "exclude", "live"])]
    default: bool,
    /// Turn off the protection, and the warning that data has only one copy; existing backups are kept
    #[arg(long)]
    off: bool,
    /// Copies on other nodes, up to 4 [default: 1, and with three managers a second one where a node has room]
    #[arg(long, value_name = "NUMBER")]
    standbys: Option<String>,
    /// The time between two updates of a standby, which is about what a crash loses [default: 10s]
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,
    /// auto or manual [default: auto with three nodes or more, if all data is in volumes]
    #[arg(long, value_name = "HOW")]
    failover: Option<String>,
    /// A standby that is further behind than this takes over only on your command [default: 5m]
    #[arg(long, value_name = "DURATION")]
    max_loss: Option<String>,
    /// The longest time for which containers are frozen while their data is copied [default: 5s]
    #[arg(long, value_name = "DURATION")]
    max_pause: Option<String>,
    /// When backups are made, in cron's format, or never [default: "0 3 * * *"]
    #[arg(long, value_name = "SCHEDULE")]
    backup: Option<String>,
    /// The schedule's time zone [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Where backups go [default: the one used before, or the only one]
    #[arg(long)]
    target: Option<String>,
    /// Which scheduled backups to keep, or `all` [default: daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "COUNTS")]
    keep: Option<String>,
    /// Storage that needs no copy, by its name in the file; may be repeated
    #[arg(long, value_name = "STORAGE")]
    exclude: Vec<String>,
    /// Storage that backups read while it changes, without a local copy: for media, never for a database; may be repeated
    #[arg(long, value_name = "STORAGE")]
    live: Vec<String>,
    /// Do not wait until the protection is in force
    #[arg(short, long)]
    detach: bool,
}

pub async fn protect(flags: ProtectFlags, client: &Client) -> anyhow::Result<()> {
    let stack = if flags.default { None } else { Some(flags.stack.get()?) };
    let path = format!(
        "/skep/protection/policy{}",
        stack.as_ref().map(|stack| format!("?stack={}", encode(stack))).unwrap_or_default()
    );
    let mut policy = Policy { is_on: !flags.off, ..client.get::<Option<Policy>>(&path).await?.unwrap_or_default() };
    let values = [
        flags.standbys,
        flags.every,
        flags.failover,
        flags.max_loss,
        flags.max_pause,
        flags.backup,
        flags.timezone,
        flags.target,
        flags.keep,
    ];
    policy
        .settings
        .extend(OPTIONS.iter().zip(values).filter_map(|((_, label), value)| Some(((*label).to_owned(), value?))));
    policy.settings.retain(|_, value| !value.is_empty());
    for (names, given) in [(&mut policy.exclude, flags.exclude), (&mut policy.live, flags.live)] {
        if given.contains(&String::new()) {
            names.clear();
        }
        names.extend(given.into_iter().filter(|name| !name.is_empty()));
    }
    if let Some(stack) = &stack
        && !flags.off
        && !flags.detach
    {
        check_target(client, stack, &policy).await?;
    }
    client.post(&path, &policy).await?;
    let Some(stack) = stack else {
        println!(
            "Stacks without a decision of their own are {}.",
            if flags.off { "not protected, and nothing warns of that" } else { "protected from now on" }
        );
        return Ok(());
    };
    let exposure: Exposure = client.get(&route(&stack)).await?;
    if flags.off || flags.detach {
        return show(&exposure, None);
    }
    costs(&exposure).iter().for_each(|line| eprintln!("{}", printable(line)));
    // A schedule that has begun already makes no first backup.
    let BackupHistory { scheduled_since, last, failure, .. } = &exposure.points.history;
    let lacks_backup = failure.is_some() || (last.is_none() && scheduled_since.0 > 0);
    if wants_backups(&exposure) && exposure.points.running().is_none() && lacks_backup {
        client
            .post(&format!("{}/job", route(&stack)), &Work::Backup { target: String::new(), is_scheduled: true })
            .await?;
    }
    let exposure = until_in_force(client, &stack).await?;
    show(&exposure, None)?;
    let lone: Vec<_> = exposure
        .data
        .iter()
        .filter(|one| one.has_one_copy() && !one.is_declined && !one.is_image)
        .map(|one| &*one.name)
        .collect();
    ensure!(lone.is_empty(), "the policy is stored, but this data still has one copy: {}", printable(&lone.join(", ")));
    ensure!(exposure.points.history.failure.is_none(), "the policy is stored, but the backup has failed");
    Ok(())
}

/// Refuses a policy whose first backup could not choose among the targets.
async fn check_target(client: &Client, stack: &str, policy: &Policy) -> anyhow::Result<()> {
    let targets: Vec<TargetSummary> = client.get("/skep/backup-targets").await?;
    if targets.len() < 2 || !lacks_target(policy) {
        return Ok(());
    }
    let default: Option<Policy> = client.get("/skep/protection/policy").await?;
    let exposure: Exposure = client.get(&route(stack)).await?;
    let names: Vec<_> = targets.into_iter().map(|target| target.name).collect();
    ensure!(
        names.contains(&exposure.points.history.target) || default.is_some_and(|default| !lacks_target(&default)),
        "the cluster has several backup targets ({}): choose one with --target",
        printable(&names.join(", "))
    );
    Ok(())
}

fn lacks_target(policy: &Policy) -> bool {
    let Protection { schedule, target, .. } = policy.protection();
    !schedule.is_empty() && target.is_empty()
}

async fn until_in_force(client: &Client, stack: &str) -> anyhow::Result<Exposure> {
    let began = Instant::now();
    let mut quiet_since = Instant::now();
    wait(client, &route(stack), stack, |exposure: &Exposure| {
        let copying =
            exposure.data.iter().find(|one| one.obstacle == Some(Obstacle::Copying)).and_then(Exposed::explanation);
        let is_due =
            wants_backups(exposure) && exposure.points.history.scheduled_since.0 == 0 && began.elapsed() < SETTLE_LONG;
        if let Some(text) = copying.or_else(|| exposure.points.running().map(Job::activity)) {
            quiet_since = Instant::now();
            return Some(text);
        }
        let may_change =
            exposure.data.iter().any(|one| matches!(one.obstacle, Some(Obstacle::NoNode | Obstacle::Apart)));
        (is_due || quiet_since.elapsed() < if may_change { SETTLE_LONG } else { SETTLE_SHORT })
            .then(|| "checking the copies".to_owned())
    })
    .await
}

fn wants_backups(exposure: &Exposure) -> bool {
    exposure.has_target && exposure.protection().is_some_and(|protection| !protection.schedule.is_empty())
}

fn costs(exposure: &Exposure) -> Vec<String> {
    let Protection { standbys, interval, capture, .. } = exposure.protection().unwrap_or_default();
    let data = exposure.data.iter().filter(|one| !one.is_image && !one.is_declined && !one.node.is_empty());
    let nodes = data.map(|one| &one.node).collect::<BTreeSet<_>>().len();
    let mut lines = Vec::new();
    let has_claims = exposure.data.iter().any(|one| one.name == OBJECTS);
    if standbys > 0 && nodes > 1 && !has_claims {
        lines.push(format!(
            "The data is on {nodes} nodes. Where it can be brought together, the services that move restart once."
        ));
    }
    if standbys > 0 && nodes > 0 {
        let every = format_duration(interval);
        let limit = format_duration(capture.max_pause);
        lines.push(format!("Each standby needs the data's size on its node. Every {every} the services with data are frozen for a moment, {limit} at most."));
    }
    if wants_backups(exposure) && nodes > 0 {
        lines.push("Backups need the data's size once more on its own node, except on XFS.".to_owned());
    }
    lines
}

pub fn show(exposure: &Exposure, format: Option<&str>) -> anyhow::Result<()> {
    let now = Timestamp(jiff::Timestamp::now().as_millisecond().unsigned_abs());
    let mut table = Table::new(&["DATA", "NODE", "LOST WITH ITS NODE", "LOST WITH ALL NODES", "VERIFIED"]);
    for one in &exposure.data {
        table.row([
            one.name.clone(),
            one.node.clone(),
            one.loss_with_node(now),
            one.loss_with_cluster(now),
            one.verifications(now),
        ]);
    }
    table.print_as(format.map(Format::parse).transpose()?.as_ref())?;
    if format.is_none() {
        remarks(exposure).iter().for_each(|line| println!("{}", printable(line)));
    }
    Ok(())
}

fn remarks(exposure: &Exposure) -> Vec<String> {
    let Exposure { stack, points, .. } = exposure;
    let mut lines: Vec<_> =
        exposure.data.iter().filter_map(Exposed::explanation).map(|text| format!("{text}.")).collect();
    if exposure.data.iter().any(|one| matches!(one.if_node_dies, IfNodeDies::Standby { is_automatic: false, .. })) {
        lines.push("A manual failover is `skep volume failover`. Automatic failover needs three nodes, a leader after the loss, all data in volumes, and a copy within --max-loss.".into());
    }
    lines.push(match exposure.protection() {
        None => format!("The stack is not protected: `skep stack protect {stack}` adds a standby and backups."),
        Some(protection) if protection.schedule.is_empty() => "No backups are scheduled.".into(),
        Some(_) if !exposure.has_target => {
            "There are no backups until the cluster has a target: see `skep backup-target add`.".into()
        }
        Some(Protection { schedule, time_zone, keep, .. }) => {
            format!("Backups: {schedule} ({}), keeping {keep}.", if time_zone.is_empty() { "UTC" } else { &time_zone })
        }
    });
    lines.extend(
        points
            .history
            .last
            .iter()
            .map(|last| format!("The last backup is {:.8} of {}, in {}.", last.id, time(last.at), last.target)),
    );
    lines.extend(
        points
            .history
            .failure
            .iter()
            .map(|failure| format!("The backup of {} has FAILED: {}", time(failure.at), failure.reason)),
    );
    lines.extend(points.running().map(|job| format!("In progress: {}.", job.activity())));
    let restore = points.job.iter().filter(|job| matches!(job.work, Work::Restore(_)));
    lines.extend(restore.filter_map(|job| Some(format!("The last restore has FAILED: {}", job.error.as_ref()?))));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_schedule_needs_a_target() {
        for (key, value, lacks) in
            [("skep.standby", "2", true), ("skep.backup", "never", false), ("skep.backup.target", "far", false)]
        {
            let policy = Policy { settings: [(key.to_owned(), value.to_owned())].into(), ..Policy::default() };
            assert_eq!(lacks_target(&policy), lacks, "{key}");
        }
    }
}
