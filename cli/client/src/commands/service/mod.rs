//! `skep service`.

mod flags;
pub mod health;
mod lists;
pub mod logs;
pub mod mount;
pub mod one_off;
pub mod outcome;
mod pretty;
mod progress;
mod publish;
mod rebalance;
mod registry;
mod rollout;
mod routes;
mod security;
pub mod values;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use flags::{CreateFlags, UpdateFlags};
use http::Method;
use serde_json::Value;
use skep_docker_json::types::CreatedId;
use skep_docker_json::types::network::Network;
use skep_docker_json::types::service::Service;
use skep_io::task::boxed;
use skep_proto::reference::without_digest;

use super::history::{Subject, failures, load};
use super::tasks::port_text;
use super::{TaskFlags, each, filter_pairs, filters, remove_each};
use crate::client::{Client, parse};
use crate::output::advise;
use crate::output::format::Format;
use crate::output::human::short_id;
use crate::output::table::Table;

use progress::WaitFlags;
pub use progress::wait_until_converged;
pub use values::bytes;

const POLL: Duration = Duration::from_millis(200);

/// Create, change and inspect services
#[derive(Debug, Args)]
pub struct ServiceCommand {
    #[command(flatten)]
    environment: super::project::LongEnvironmentFlag,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a service
    Create(Box<CreateFlags>),
    /// Change a service
    Update(Box<UpdateFlags>),
    /// Undo the last change of a service
    Rollback {
        /// The service
        service: String,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Change the number of replicas of services
    Scale {
        /// SERVICE=REPLICAS
        #[arg(required = true)]
        services: Vec<String>,
        /// Do not wait until the services have converged
        #[arg(short, long)]
        detach: bool,
    },
    /// Move tasks so that each service is spread over zones and nodes, and the nodes are evenly loaded
    Rebalance {
        /// The services
        #[arg(required_unless_present = "all")]
        services: Vec<String>,
        /// All replicated services
        #[arg(long, conflicts_with = "services")]
        all: bool,
        /// Do not wait until the tasks are spread evenly
        #[arg(short, long)]
        detach: bool,
        /// Only show the moves
        #[arg(long, conflicts_with = "detach")]
        dry_run: bool,
    },
    /// End the canary of a service early, and continue its update
    Promote {
        /// The service
        service: String,
    },
    /// List services
    #[command(alias = "list")]
    Ls {
        /// Filter, KEY=VALUE; may be repeated
        #[arg(short, long)]
        filter: Vec<String>,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print only ids
        #[arg(short, long)]
        quiet: bool,
    },
    /// List the tasks of services
    Ps {
        /// The services
        #[arg(required = true)]
        services: Vec<String>,
        #[command(flatten)]
        flags: TaskFlags,
    },
    Logs(logs::LogsFlags),
    /// List the failures of a service's present and past tasks, with their causes and last log lines
    Failures {
        /// The service
        service: String,
        #[command(flatten)]
        flags: failures::FailureFlags,
    },
    /// Show the CPU and memory that a service used in the last week
    Metrics {
        /// The service
        service: String,
        #[command(flatten)]
        flags: load::LoadFlags,
    },
    Exec(one_off::ExecFlags),
    Run(one_off::RunFlags),
    /// Show services in full, as JSON
    Inspect {
        /// json, or a text with fields such as {{.Spec.Name}}
        #[arg(short, long, conflicts_with = "pretty")]
        format: Option<String>,
        /// Print readable text instead of JSON
        #[arg(long)]
        pretty: bool,
        /// The services
        #[arg(required = true)]
        services: Vec<String>,
    },
    /// Remove services
    #[command(alias = "remove")]
    Rm {
        /// The services
        #[arg(required = true)]
        services: Vec<String>,
    },
}

impl Action {
    /// The arguments that may have the names of a Compose file. A removal needs the whole name.
    fn services(&mut self) -> Vec<&mut String> {
        match self {
            Self::Create(_) | Self::Ls { .. } | Self::Rm { .. } => Vec::new(),
            Self::Update(flags) => vec![&mut flags.service],
            Self::Logs(flags) => vec![&mut flags.service],
            Self::Exec(flags) => flags.service_and_command.first_mut().into_iter().collect::<Vec<_>>(),
            Self::Run(flags) => flags.service_and_command.first_mut().into_iter().collect::<Vec<_>>(),
            Self::Rollback { service, .. }
            | Self::Promote { service }
            | Self::Failures { service, .. }
            | Self::Metrics { service, .. } => vec![service],
            Self::Scale { services, .. }
            | Self::Rebalance { services, .. }
            | Self::Ps { services, .. }
            | Self::Inspect { services, .. } => services.iter_mut().collect(),
        }
    }
}

#[boxed(?Send)]
pub async fn run(command: ServiceCommand, client: &Client) -> anyhow::Result<ExitCode> {
    let mut action = command.action;
    let environment = if let Action::Exec(flags) = &mut action {
        command.environment.take_from(&mut flags.process.env, client).await?
    } else if let Action::Run(flags) = &mut action {
        command.environment.take_from(&mut flags.env, client).await?
    } else {
        command.environment.get()
    };
    let takes_whole_names = matches!(action, Action::Create(_) | Action::Ls { .. } | Action::Rm { .. });
    anyhow::ensure!(!environment.is_given() || !takes_whole_names, "this command takes no --environment or --stack");
    let edits = match &action {
        Action::Run(flags) if !flags.deployed && environment.stack.is_none() => {
            let key = flags.service_and_command.first().map_or("", String::as_str);
            super::apply::for_run::prepare(client, key, &environment.environment).await?
        }
        _ => Default::default(),
    };
    super::project::qualify_services(client, action.services(), &environment).await?;
    match action {
        Action::Exec(flags) => return one_off::exec(flags, client).await,
        Action::Run(flags) => return one_off::run(flags, edits, client).await,
        Action::Create(flags) => {
            let mut spec = flags.spec()?;
            flags.files.apply(spec.task_template.container_spec.get_or_insert_default(), client).await?;
            let path = "/services/create";
            let created = flags.registry.post(client, path, &spec, true).await?;
            let id = parse::<CreatedId>(&created)?.id;
            println!("{id}");
            flags.wait.until_converged(client, &id).await?;
        }
        Action::Update(flags) => update(client, &flags).await?,
        Action::Rollback { service, wait } => roll_back(client, &service, &wait).await?,
        Action::Scale { services, detach } => scale(client, &services, detach).await?,
        Action::Rebalance { services, all, dry_run: true, .. } => rebalance::show(client, services, all).await?,
        Action::Rebalance { services, all, detach, .. } => rebalance::run(client, services, all, detach).await?,
        Action::Promote { service } => {
            client.call(Method::POST, &format!("/skep/services/{service}/promote"), None).await?;
            println!("{service}");
        }
        Action::Ls { filter, format, quiet } => {
            let query = filters(&filter_pairs(&filter)?);
            let services: Vec<Service> = client.get(&format!("/services?status=true&filters={query}")).await?;
            print_services(&services, format.as_deref(), quiet)?;
        }
        Action::Ps { services, flags } => {
            let mut ids = Vec::new();
            for service in &services {
                ids.push(get(client, service).await?.id);
            }
            flags.print(client, super::TasksOf::Services, ids).await?;
        }
        Action::Inspect { format, pretty, services } => inspect(client, format.as_deref(), pretty, &services).await?,
        Action::Logs(flags) => logs::run(flags, client).await?,
        Action::Failures { service, flags } => failures::run(Subject::Service(service), flags, client).await?,
        Action::Metrics { service, flags } => load::run(Subject::Service(service), flags, client).await?,
        Action::Rm { services } => {
            remove_each(client, "/services", &services).await?;
            advise_of_kept_logs();
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn get(client: &Client, service: &str) -> anyhow::Result<Service> {
    client.get(&format!("/services/{service}")).await
}

/// A service, and the path to which its changed spec is sent.
async fn get_for_update(client: &Client, service: &str) -> anyhow::Result<(Service, String)> {
    let found: Service = client.get_for_update(&format!("/services/{service}")).await?;
    let path = format!("/services/{}/update?version={}", found.id, found.meta.version.index);
    Ok((found, path))
}

async fn update(client: &Client, flags: &UpdateFlags) -> anyhow::Result<()> {
    if flags.rollback {
        return roll_back(client, flags.service(), &flags.wait).await;
    }
    let (Service { id, mut spec, .. }, path) = get_for_update(client, flags.service()).await?;
    flags.apply(&mut spec)?;
    flags.lists.change_networks(&mut spec.task_template.networks, client).await?;
    flags.files.apply(spec.task_template.container_spec.get_or_insert_default(), client).await?;
    flags.registry.post(client, &path, &spec, flags.has_image()).await?;
    println!("{}", flags.service());
    flags.wait.until_converged(client, &id).await
}

/// Replaces the tasks of a service as `service update --force` does, and does not wait.
pub async fn replace_tasks(client: &Client, service: &str) -> anyhow::Result<()> {
    let (Service { mut spec, .. }, path) = get_for_update(client, service).await?;
    spec.task_template.force_update += 1;
    client.post(&path, &spec).await.map(drop)
}

async fn roll_back(client: &Client, service: &str, wait: &WaitFlags) -> anyhow::Result<()> {
    let (found, path) = get_for_update(client, service).await?;
    client.post(&format!("{path}&rollback=previous"), &found.spec).await?;
    println!("{service}");
    wait.until_rolled_back(client, &found.id).await
}

async fn inspect(client: &Client, format: Option<&str>, pretty: bool, services: &[String]) -> anyhow::Result<()> {
    let format = format.map(Format::parse).transpose()?;
    let mut found: Vec<Value> = Vec::new();
    let result = each(services, async |service: &str| {
        found.push(client.get(&format!("/services/{service}")).await?);
        Ok(())
    });
    let result = result.await;
    if pretty {
        let networks: Vec<Network> = client.get("/networks").await?;
        let networks = networks.into_iter().map(|network| (network.id, network.name)).collect();
        for service in found {
            print!("{}", pretty::text(&skep_docker_json::decode::read(service)?, &networks));
        }
    } else if let Some(format) = &format {
        for service in &found {
            println!("{}", format.render(service)?);
        }
    } else {
        println!("{}", serde_json::to_string_pretty(&found)?);
    }
    result
}

async fn scale(client: &Client, arguments: &[String], detach: bool) -> anyhow::Result<()> {
    let mut wanted = Vec::new();
    for argument in arguments {
        let (service, count) =
            argument.split_once('=').with_context(|| format!("{argument:?} is not SERVICE=REPLICAS"))?;
        let count: u64 = count.parse().with_context(|| format!("{count:?} is not a number of replicas"))?;
        wanted.push((service, count));
    }
    let mut ids = Vec::new();
    for (service, count) in wanted {
        let (Service { id, mut spec, .. }, path) = get_for_update(client, service).await?;
        match (&mut spec.mode.replicated_job, &mut spec.mode.replicated) {
            (Some(job), _) => job.total_completions = Some(count),
            (None, Some(replicated)) => replicated.replicas = Some(count),
            (None, None) => bail!("{service}: scale can only be used with replicated or replicated-job mode"),
        }
        client.post(&path, &spec).await?;
        println!("{service} scaled to {count}");
        ids.push(id);
    }
    if !detach {
        for id in &ids {
            wait_until_converged(client, id).await?;
        }
    }
    Ok(())
}

/// Prints the table of `service ls` and `stack services`.
///
/// # Errors
/// When the format is invalid.
pub fn print_services(services: &[Service], format: Option<&str>, quiet: bool) -> anyhow::Result<()> {
    let format = format.map(Format::parse).transpose()?;
    if quiet {
        services.iter().for_each(|service| println!("{}", service.id));
        return Ok(());
    }
    let mut rows: Vec<&Service> = services.iter().collect();
    rows.sort_by_key(|service| &service.spec.name);
    let mut table = Table::new(&["ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS"]);
    for service in rows {
        let ingress = service.endpoint.ports.iter().filter(|port| port.publish_mode == "ingress");
        table.row([
            short_id(&service.id, false),
            service.spec.name.clone(),
            mode_of(service).to_owned(),
            replicas_of(service),
            without_digest(service.spec.task_template.image()).to_owned(),
            ingress.map(port_text).collect::<Vec<_>>().join(", "),
        ]);
    }
    table.print_as(format.as_ref())
}

/// The mode as Docker's client names it.
fn mode_of(service: &Service) -> &'static str {
    let mode = &service.spec.mode;
    match (mode.global, &mode.replicated_job, mode.global_job) {
        (Some(_), _, _) => "global",
        (_, Some(_), _) => "replicated job",
        (_, _, Some(_)) => "global job",
        (None, None, None) => "replicated",
    }
}

/// Running and desired tasks; for a job also the completed ones.
pub fn replicas_of(service: &Service) -> String {
    let counts = service.service_status.as_ref().map(|s| (s.running_tasks, s.desired_tasks, s.completed_tasks));
    let (running, desired, completed) = counts.unwrap_or_default();
    let mode = &service.spec.mode;
    let mut shown = format!("{running}/{desired}");
    if let Some(total) = mode.replicated_job.as_ref().and_then(|job| job.total_completions) {
        shown += &format!(" ({completed}/{total} completed)");
    } else if mode.global_job.is_some() {
        shown += &format!(" ({completed}/{} completed)", completed + desired);
    } else if completed > 0 && running < desired {
        shown += &format!(" ({completed}/{desired} completed)");
    }
    match service.spec.task_template.placement.as_ref().map_or(0, |placement| placement.max_replicas) {
        0 => shown,
        most => format!("{shown} (max {most} per node)"),
    }
}

/// A secret that a service has logged is not removed with it.
pub(super) fn advise_of_kept_logs() {
    advise("the logs stay on the nodes, for seven days by default: `skep service logs` still shows them.");
}
