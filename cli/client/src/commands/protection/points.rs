//! Makes, lists and restores the recovery points of a stack.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use http::Method;
use serde_json::Value;
use skep_core::exposure::Exposure;
use skep_proto::labels::{DOCUMENT_LABEL, STACK_LABEL};
use skep_proto::model::backup::BackupList;
use skep_proto::model::repository::is_backup_id;
use skep_proto::model::stack::points::{Job, Restore, Stage, Summary, Work};
use skep_proto::model::stack::release::Release;
use skep_proto::quantity::bytes;
use skep_proto::text::printable;
use skep_stack::release::ReleaseStatus;
use skep_stack::restore_plan::{RestoreChoice, RestorePlan, points_of};
use tokio::time::Instant;

use super::{route, wait};
use crate::client::{Client, encode, is_not_found};
use crate::commands::apply::cluster::earlier_manager;
use crate::commands::confirm;
use crate::commands::project::StackName;
use crate::commands::volume::backup::{lineage, parse_time};
use crate::commands::volume::status::time;
use crate::output::format::Format;
use crate::output::table::Table;

/// As `helm install --wait`.
const PODS_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub struct BackupFlags {
    #[command(flatten)]
    stack: StackName,
    #[command(flatten)]
    job: JobFlags,
}

#[derive(Debug, Args)]
pub struct ListFlags {
    /// The stack [default: all]
    stack: Option<String>,
    /// The target [default: the stack's, or the only one]
    #[arg(long)]
    target: Option<String>,
    /// Remove this backup with all its parts
    #[arg(long, value_name = "ID", requires = "stack")]
    rm: Option<String>,
    /// json, or a text with fields such as {{.ID}}
    #[arg(long)]
    format: Option<String>,
}

#[derive(Debug, Args)]
pub struct RestoreFlags {
    #[command(flatten)]
    stack: StackName,
    /// A backup's id. With `--as`, also a snapshot's name, or `diverged` for the data that the last failover lost
    /// [default: the latest backup]
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    from: Option<String>,
    /// Take the latest backup up to this time, like "2026-03-01 04:00"
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Restore as a copy with this name, without routes, ports and schedules; replaces any stack of this name
    #[arg(long = "as", value_name = "STACK")]
    into: Option<String>,
    /// Let the copy's containers reach the internet and the nodes; they have the original's passwords
    #[arg(long, requires = "into")]
    way_out: bool,
    /// Restore only this storage, by its name in the file, and keep the release; may be repeated
    #[arg(long, value_name = "STORAGE", conflicts_with = "into")]
    path: Vec<String>,
    /// Confirm that the lost node with the stack's data is powered off, and not just unreachable
    #[arg(long)]
    node_is_off: bool,
    /// Accept the loss that a refusal lists under this name: a variable, a host or a port
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// Do not ask before replacing data
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    job: JobFlags,
}

#[derive(Debug, Args)]
struct JobFlags {
    /// The target [default: the stack's, or the only one]
    #[arg(long, alias = "to")]
    target: Option<String>,
    /// Cancel the operation in progress; the stack stays as it is
    #[arg(long)]
    cancel: bool,
    /// Do not wait for the operation to finish
    #[arg(short, long)]
    detach: bool,
}

pub async fn back_up(BackupFlags { stack, job }: BackupFlags, client: &Client) -> anyhow::Result<()> {
    let stack = stack.get()?;
    if job.cancel {
        return cancel(client, &stack).await;
    }
    if !job.detach && client.get::<Exposure>(&route(&stack)).await?.points.running().is_some() {
        wait(client, &route(&stack), &stack, |exposure: &Exposure| exposure.points.running().map(Job::activity))
            .await?;
    }
    let work = Work::Backup { target: job.target.unwrap_or_default(), is_scheduled: false };
    let ended =
        run(client, &stack, &work, job.detach).await.with_context(|| format!("the backup of {stack} has failed"))?;
    if let Some(last) = ended.and_then(|exposure| exposure.points.history.last) {
        eprintln!(
            "Saved {} as of {} to {}; {} were new.",
            bytes(last.size),
            time(last.at),
            printable(&last.target),
            bytes(last.added)
        );
        println!("{:.8}", last.id);
    }
    Ok(())
}

pub async fn list(flags: ListFlags, client: &Client) -> anyhow::Result<()> {
    let stack = flags.stack.unwrap_or_default();
    let BackupList { target, backups, damaged, .. } = fetch(client, &stack, flags.target.as_deref()).await?;
    if let Some(id) = flags.rm {
        let all = backups.iter().map(|one| &one.id).chain(damaged.iter().map(|one| &one.id));
        let [point] = all.filter(|whole| is_backup_id(&id) && whole.starts_with(&id)).collect::<Vec<_>>()[..] else {
            bail!("{id} is not the id of one backup: see `skep stack backups {stack}`");
        };
        run(client, &stack, &Work::Remove { target, point: point.clone() }, false).await?;
        println!("{id}");
        return Ok(());
    }
    let mut table = Table::new(&["ID", "STACK", "TIME", "REVISION", "SIZE", "ADDED", "LINEAGE"]);
    for backup in &backups {
        let Summary { stack, revision, .. } = Summary::of(backup).unwrap_or_default();
        let own: Vec<_> = backups
            .iter()
            .filter(|other| other.lineage.rsplit_once('.').is_some_and(|(of, _)| of == stack))
            .cloned()
            .collect();
        table.row([
            format!("{:.8}", backup.id),
            stack,
            time(backup.at),
            revision.to_string(),
            bytes(backup.size),
            bytes(backup.added),
            lineage(&own, backup),
        ]);
    }
    damaged
        .iter()
        .for_each(|one| eprintln!("WARNING: the backup {:.8} is damaged, and may be of any stack", printable(&one.id)));
    table.print_as(flags.format.as_deref().map(Format::parse).transpose()?.as_ref())
}

pub async fn restore(flags: RestoreFlags, client: &Client) -> anyhow::Result<()> {
    let stack = flags.stack.clone().get()?;
    let into = flags.into.as_ref().unwrap_or(&stack);
    if flags.job.cancel {
        return cancel(client, into).await;
    }
    let plan = plan_restore(client, &stack, &flags).await?;
    if let (Some(backup), Some(larger)) = (&plan.backup, &plan.larger_backup) {
        eprintln!(
            "The earlier backup of {} has {}, and this one {}. If the stack has started empty since, add --from {:.8}.",
            time(larger.at),
            bytes(larger.size),
            bytes(backup.size),
            larger.id
        );
    }
    let what = describe(&plan);
    let is_whole = flags.path.is_empty();
    if !flags.yes && plan.is_replacing {
        let replaced = if is_whole { format!("The services and the data of {into}") } else { flags.path.join(", ") };
        let mut warning = format!("{replaced} will be replaced by {what}. The present data will be kept on its node.");
        if is_whole && plan.has_objects {
            warning += &format!(
                " The present objects of kubectl will not be kept, unless you run `skep stack backup {into}` first."
            );
        }
        ensure!(confirm(&printable(&warning))?, "nothing was restored; --yes skips the question");
    } else {
        eprintln!("Restoring {what}.");
    }
    let work = Work::Restore(Restore {
        paths: flags.path.into_iter().collect(),
        node_is_off: flags.node_is_off,
        has_way_out: flags.way_out,
        accepted_losses: flags.accept_loss.into_iter().collect(),
        ..plan.restore
    });
    let ended = run(client, into, &work, flags.job.detach)
        .await
        .with_context(|| format!("the restore of {into} has failed"))?;
    if is_whole && let Some(exposure) = ended {
        until_serving(client, into).await?;
        until_pods_run(client, into).await?;
        if exposure.protection().is_some() {
            eprintln!("Its protection continues: `skep stack protection {into}` shows the progress.");
        }
    }
    println!("{into}");
    Ok(())
}

async fn plan_restore(client: &Client, stack: &str, flags: &RestoreFlags) -> anyhow::Result<RestorePlan> {
    let choice = RestoreChoice {
        target: flags.job.target.clone().unwrap_or_default(),
        from: flags.from.clone(),
        at: flags.at.as_deref().map(parse_time).transpose()?,
        into: flags.into.clone(),
    };
    match client.post(&format!("{}/restore-plan", route(stack)), &choice).await {
        Err(error) if is_not_found(&error) => Err(earlier_manager("restore a stack")),
        answer => serde_json::from_slice(&answer?).context("the daemon's plan has an unexpected form"),
    }
}

fn describe(plan: &RestorePlan) -> String {
    let point = &plan.restore.point;
    let text = match (&plan.backup, &plan.restore.snapshots) {
        (Some(backup), _) => format!("the backup {point:.8} of {}", time(backup.at)),
        (None, Some(snapshots)) => format!("the snapshots {point} on node {}", snapshots.node),
        (None, None) => point.clone(),
    };
    printable(&text).into_owned()
}

/// The points of a stack, or of all for an empty name, each with the size of all its parts.
async fn fetch(client: &Client, stack: &str, target: Option<&str>) -> anyhow::Result<BackupList> {
    let mut list: BackupList = client
        .get(&format!("/skep/protection/points?stack={}&target={}", encode(stack), encode(target.unwrap_or_default())))
        .await?;
    list.backups = points_of(list.backups, stack);
    Ok(list)
}

fn services_route(labels: &[String]) -> String {
    format!("/services?status=true&filters={}", encode(&serde_json::json!({"label": labels}).to_string()))
}

/// Returns the stack as it is after the job; `None` with `detach`.
async fn run(client: &Client, stack: &str, work: &Work, detach: bool) -> anyhow::Result<Option<Exposure>> {
    let number: u64 = serde_json::from_slice(&client.post(&format!("{}/job", route(stack)), work).await?)?;
    if detach {
        return Ok(None);
    }
    let exposure = wait(client, &route(stack), stack, |exposure: &Exposure| {
        exposure.points.running().filter(|job| job.number == number).map(Job::activity)
    })
    .await?;
    let job = exposure
        .points
        .job
        .iter()
        .chain(&exposure.points.previous)
        .find(|job| job.number == number)
        .context("later jobs have replaced its result")?;
    job.notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    if let Some(error) = &job.error {
        bail!("{}", printable(error));
    }
    Ok(Some(exposure))
}

async fn cancel(client: &Client, stack: &str) -> anyhow::Result<()> {
    client.call(Method::DELETE, &format!("{}/job", route(stack)), None).await?;
    wait(client, &route(stack), stack, |exposure: &Exposure| {
        exposure.points.running().filter(|job| job.stage == Stage::Ending).map(Job::activity)
    })
    .await?;
    println!("{stack}");
    Ok(())
}

async fn until_serving(client: &Client, stack: &str) -> anyhow::Result<()> {
    let all = format!("/skep/stacks/{}/releases", encode(stack));
    let releases = match client.call(Method::GET, &all, None).await {
        Err(error) if is_not_found(&error) => Vec::new(),
        answer => serde_json::from_slice::<Vec<Release>>(&answer?)?,
    };
    // A namespace of kubectl has none.
    let Some(last) = releases.last() else { return Ok(()) };
    let pending = |status: &ReleaseStatus| {
        let waiting = status.services.iter().find(|service| !service.is_ready());
        (status.state.is_open() && !status.is_serving).then(|| {
            waiting.map_or_else(|| "starting".to_owned(), |service| format!("{}: {}", service.name, service.summary()))
        })
    };
    match wait(client, &format!("{all}/{}", last.number), stack, pending).await?.state.failure() {
        Some(failure) => bail!("{stack} is restored, but does not run: {}", printable(&failure.to_string())),
        None => Ok(()),
    }
}

/// Waits for the workloads of kubectl, except for those whose pods may end.
async fn until_pods_run(client: &Client, stack: &str) -> anyhow::Result<()> {
    let route = services_route(&[format!("{STACK_LABEL}={stack}"), DOCUMENT_LABEL.to_owned()]);
    let may_end = |service: &Value| {
        let restarts = service["Spec"]["TaskTemplate"]["RestartPolicy"]["Condition"].as_str();
        !service["JobStatus"].is_null() || matches!(restarts, Some("none" | "on-failure"))
    };
    let waiting = |services: &Vec<Value>| {
        services.iter().filter(|service| !may_end(service)).find_map(|service| {
            let [running, wanted] = ["RunningTasks", "DesiredTasks"].map(|key| service["ServiceStatus"][key].as_u64());
            let name = service["Spec"]["Name"].as_str()?;
            let running = running?;
            let wanted = wanted?;
            (running < wanted).then(|| format!("{name} runs {running} of {wanted} pods"))
        })
    };
    let began = Instant::now();
    let in_time = |services: &Vec<Value>| if began.elapsed() < PODS_WITHIN { waiting(services) } else { None };
    match waiting(&wait(client, &route, stack, in_time).await?) {
        Some(text) => bail!("{stack} is restored, but {}: see `kubectl -n {stack} get pods`", printable(&text)),
        None => Ok(()),
    }
}
