//! Flags of `service create` and `service update`, turned into the Engine API's `ServiceSpec`.

use anyhow::{Context, bail};
use clap::Args;
use skep_docker_json::types::Empty;
use skep_docker_json::types::service::{
    ContainerSpec, Driver, EndpointSpec, Placement, Preference, Replicated, ReplicatedJob, ServiceMode, ServiceSpec,
    Spread, TaskSpec,
};
use skep_proto::labels::VOLUME_POLICY_LABEL;
use skep_proto::model::volume::POLICIES;

use super::health::HealthFlags;
use super::lists::{ListChanges, Lists, attachments, change};
use super::mount;
use super::progress::WaitFlags;
use super::publish;
use super::registry::RegistryFlags;
use super::rollout::Rollouts;
use super::security::{SecurityChanges, SecurityFlags};
use super::values::{bytes, nano_cpus, nanoseconds, words};
use crate::commands::file_reference::{CreateFiles, UpdateFiles};
use crate::commands::{pairs, set, set_in};

/// Flags that both commands share.
#[derive(Debug, Default, Args)]
struct Common {
    /// Number of tasks of a replicated service, or of completions of a replicated job
    #[arg(long)]
    replicas: Option<u64>,
    /// Number of tasks of a replicated job that run at a time [default: all]
    #[arg(long)]
    max_concurrent: Option<u64>,
    /// Host name of the containers
    #[arg(long)]
    hostname: Option<String>,
    /// User, by name or id, with an optional :GROUP
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory
    #[arg(short, long)]
    workdir: Option<String>,
    /// Signal that stops a container
    #[arg(long)]
    stop_signal: Option<String>,
    /// Time until a stopping container is killed (ns|us|ms|s|m|h)
    #[arg(long)]
    stop_grace_period: Option<String>,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// Mount the root file system read-only
    #[arg(long)]
    read_only: bool,
    /// CPU limit
    #[arg(long)]
    limit_cpu: Option<f64>,
    /// Memory limit
    #[arg(long)]
    limit_memory: Option<String>,
    /// Limit for the number of processes
    #[arg(long)]
    limit_pids: Option<i64>,
    /// CPUs to reserve
    #[arg(long)]
    reserve_cpu: Option<f64>,
    /// Memory to reserve
    #[arg(long)]
    reserve_memory: Option<String>,
    /// How readily the kernel kills a task when memory runs out (-1000 to 1000)
    #[arg(long, allow_negative_numbers = true)]
    oom_score_adj: Option<i64>,
    /// When to replace finished tasks: none, on-failure, any
    #[arg(long)]
    restart_condition: Option<String>,
    /// Delay before a replacement starts (ns|us|ms|s|m|h)
    #[arg(long)]
    restart_delay: Option<String>,
    /// Maximum number of replacements
    #[arg(long)]
    restart_max_attempts: Option<u64>,
    /// Period in which replacements are counted (ns|us|ms|s|m|h)
    #[arg(long)]
    restart_window: Option<String>,
    #[command(flatten)]
    rollouts: Rollouts,
    /// Log driver
    #[arg(long)]
    log_driver: Option<String>,
    /// Option of the log driver, KEY=VALUE; may be repeated
    #[arg(long)]
    log_opt: Vec<String>,
    #[command(flatten)]
    health: HealthFlags,
    /// Endpoint mode: vip or dnsrr
    #[arg(long)]
    endpoint_mode: Option<String>,
    /// When a task must leave the node with its volumes: follow (move the data; the default), stay (wait for the
    /// node), or empty (start elsewhere without the data; move is an older name for this)
    #[arg(long, value_parser = POLICIES)]
    volume_policy: Option<String>,
    #[command(flatten)]
    routes: super::routes::RouteFlags,
}

/// Create a service
#[derive(Debug, Args)]
pub struct CreateFlags {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    pub wait: WaitFlags,
    #[command(flatten)]
    pub registry: RegistryFlags,
    #[command(flatten)]
    lists: Lists,
    #[command(flatten)]
    pub files: CreateFiles,
    #[command(flatten)]
    security: SecurityFlags,
    /// Name of the service
    #[arg(long)]
    name: Option<String>,
    /// Mode: replicated, global, replicated-job or global-job
    #[arg(long, default_value = "replicated")]
    mode: String,
    /// Environment variable, NAME=VALUE; may be repeated
    #[arg(short, long)]
    env: Vec<String>,
    /// Label of the service, KEY=VALUE; may be repeated
    #[arg(short, long)]
    label: Vec<String>,
    /// Label of the containers, KEY=VALUE; may be repeated
    #[arg(long)]
    container_label: Vec<String>,
    /// Mount, type=bind|volume|tmpfs,source=…,target=…; may be repeated
    #[arg(long)]
    mount: Vec<String>,
    /// Network to connect to; may be repeated
    #[arg(long)]
    network: Vec<String>,
    /// Port to publish, [PUBLISHED:]TARGET[/PROTOCOL] or published=…,target=…,mode=…; may be repeated
    #[arg(short, long)]
    publish: Vec<String>,
    /// Placement constraint, like node.role==worker; may be repeated
    #[arg(long)]
    constraint: Vec<String>,
    /// Placement preference, like spread=node.labels.zone; may be repeated, the most important first
    #[arg(long)]
    placement_pref: Vec<String>,
    /// Maximum number of tasks per node; 0 for no limit
    #[arg(long, default_value_t = 0)]
    replicas_max_per_node: u64,
    /// Replace the image's entry point
    #[arg(long)]
    entrypoint: Option<String>,
    /// The image
    image: String,
    /// A command that replaces the image's
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// Change a service
#[derive(Debug, Args)]
pub struct UpdateFlags {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    pub wait: WaitFlags,
    #[command(flatten)]
    pub registry: RegistryFlags,
    /// Undo the last change of the service; other changes are ignored
    #[arg(long)]
    pub rollback: bool,
    #[command(flatten)]
    pub lists: ListChanges,
    #[command(flatten)]
    pub files: UpdateFiles,
    #[command(flatten)]
    security: SecurityChanges,
    /// New image
    #[arg(long)]
    image: Option<String>,
    /// New entry point, as one line
    #[arg(long)]
    entrypoint: Option<String>,
    /// New command, as one line
    #[arg(long)]
    args: Option<String>,
    /// Add or change an environment variable, NAME=VALUE; may be repeated
    #[arg(long)]
    env_add: Vec<String>,
    /// Remove an environment variable; may be repeated
    #[arg(long)]
    env_rm: Vec<String>,
    /// Add or change a label, KEY=VALUE; may be repeated
    #[arg(long)]
    label_add: Vec<String>,
    /// Remove a label; may be repeated
    #[arg(long)]
    label_rm: Vec<String>,
    /// Publish a port; may be repeated
    #[arg(long)]
    publish_add: Vec<String>,
    /// Stop publishing a target port; may be repeated
    #[arg(long)]
    publish_rm: Vec<u16>,
    /// Add a constraint; may be repeated
    #[arg(long)]
    constraint_add: Vec<String>,
    /// Remove a constraint; may be repeated
    #[arg(long)]
    constraint_rm: Vec<String>,
    /// Add a placement preference, spread=node.labels.zone; may be repeated
    #[arg(long)]
    placement_pref_add: Vec<String>,
    /// Remove a placement preference; may be repeated
    #[arg(long)]
    placement_pref_rm: Vec<String>,
    /// Maximum number of tasks per node; 0 for no limit
    #[arg(long)]
    replicas_max_per_node: Option<u64>,
    /// Replace all tasks even without other changes; run a job again
    #[arg(long)]
    force: bool,
    /// The service
    pub(super) service: String,
}

impl CreateFlags {
    /// The spec in the form of the API.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn spec(&self) -> anyhow::Result<ServiceSpec> {
        let mut mode = ServiceMode::default();
        match self.mode.as_str() {
            "replicated" => mode.replicated = Some(Replicated { replicas: Some(1) }),
            "global" => mode.global = Some(Empty {}),
            "replicated-job" => {
                mode.replicated_job = Some(ReplicatedJob { max_concurrent: Some(1), total_completions: Some(1) });
            }
            "global-job" => mode.global_job = Some(Empty {}),
            other => bail!("the mode must be replicated, global, replicated-job or global-job, not {other:?}"),
        }
        let mut container = ContainerSpec {
            image: self.image.clone(),
            labels: pairs(&self.container_label),
            command: split(self.entrypoint.as_ref())?.unwrap_or_default(),
            args: self.command.clone(),
            env: self.env.clone(),
            mounts: self.mount.iter().map(|text| mount::parse(text)).collect::<anyhow::Result<_>>()?,
            ..ContainerSpec::default()
        };
        self.security.apply(&mut container)?;
        let placement = Placement {
            constraints: self.constraint.clone(),
            preferences: preferences(&self.placement_pref)?,
            max_replicas: self.replicas_max_per_node,
            platforms: Vec::new(),
        };
        let ports = self.publish.iter().map(|text| publish::parse(text)).collect::<anyhow::Result<Vec<_>>>()?;
        let mut spec = ServiceSpec {
            name: self.name.clone().unwrap_or_else(random_name),
            labels: pairs(&self.label),
            task_template: TaskSpec {
                container_spec: Some(container),
                placement: Some(placement),
                networks: attachments(&self.network).collect(),
                ..TaskSpec::default()
            },
            mode,
            endpoint_spec: Some(EndpointSpec { ports: ports.concat(), ..EndpointSpec::default() }),
            ..ServiceSpec::default()
        };
        self.lists.apply(&mut spec.task_template)?;
        self.common.apply(&mut spec)?;
        Ok(spec)
    }
}

impl UpdateFlags {
    /// Whether the user names an image.
    pub fn has_image(&self) -> bool {
        self.image.is_some()
    }

    pub fn service(&self) -> &str {
        &self.service
    }

    /// Applies the changes to the current spec.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        self.common.apply(spec)?;
        spec.labels.extend(pairs(&self.label_add));
        spec.labels.retain(|key, _| !self.label_rm.contains(key));
        if !self.publish_add.is_empty() || !self.publish_rm.is_empty() {
            let ports = &mut spec.endpoint_spec.get_or_insert_default().ports;
            ports.retain(|port| !self.publish_rm.iter().any(|target| port.target_port == u32::from(*target)));
            for port in &self.publish_add {
                ports.extend(publish::parse(port)?);
            }
        }
        let task = &mut spec.task_template;
        self.lists.apply(task)?;
        task.force_update += u64::from(self.force);
        if !self.constraint_add.is_empty() || !self.constraint_rm.is_empty() {
            change(&mut task.placement.get_or_insert_default().constraints, &self.constraint_add, &self.constraint_rm);
        }
        if !self.placement_pref_add.is_empty() || !self.placement_pref_rm.is_empty() {
            let gone = preferences(&self.placement_pref_rm)?;
            let known = &mut task.placement.get_or_insert_default().preferences;
            known.retain(|preference| !gone.contains(preference));
            known.extend(preferences(&self.placement_pref_add)?);
        }
        set_in(&mut task.placement, |placement| &mut placement.max_replicas, self.replicas_max_per_node);
        let container = task.container_spec.get_or_insert_default();
        set(&mut container.image, self.image.as_deref());
        set(&mut container.command, split(self.entrypoint.as_ref())?);
        set(&mut container.args, split(self.args.as_ref())?);
        let name_of = |line: &String| line.split('=').next().unwrap_or_default().to_owned();
        let gone: Vec<String> = self.env_rm.iter().cloned().chain(self.env_add.iter().map(name_of)).collect();
        container.env.retain(|line| !gone.contains(&name_of(line)));
        container.env.extend_from_slice(&self.env_add);
        self.security.apply(container)
    }
}

impl Common {
    fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        self.apply_counts(&mut spec.mode)?;
        set_in(&mut spec.endpoint_spec, |endpoint| &mut endpoint.mode, self.endpoint_mode.as_deref());
        spec.labels.extend(self.volume_policy.clone().map(|policy| (VOLUME_POLICY_LABEL.to_owned(), policy)));
        self.routes.apply(&mut spec.labels);
        self.rollouts.apply(spec)?;
        let task = &mut spec.task_template;
        self.apply_resources(task)?;
        let restart = &mut task.restart_policy;
        set_in(restart, |policy| &mut policy.condition, self.restart_condition.as_deref());
        set_in(restart, |policy| &mut policy.delay, nanoseconds("--restart-delay", self.restart_delay.as_ref())?);
        set_in(restart, |policy| &mut policy.max_attempts, self.restart_max_attempts);
        set_in(restart, |policy| &mut policy.window, nanoseconds("--restart-window", self.restart_window.as_ref())?);
        set(&mut task.log_driver, self.log_driver.clone().map(|name| Driver { name, ..Driver::default() }));
        if !self.log_opt.is_empty() {
            task.log_driver.get_or_insert_default().options.extend(pairs(&self.log_opt));
        }
        let container = task.container_spec.get_or_insert_default();
        set(&mut container.hostname, self.hostname.as_deref());
        set(&mut container.user, self.user.as_deref());
        set(&mut container.dir, self.workdir.as_deref());
        set(&mut container.stop_signal, self.stop_signal.as_deref());
        set(&mut container.stop_grace_period, nanoseconds("--stop-grace-period", self.stop_grace_period.as_ref())?);
        set(&mut container.oom_score_adj, self.oom_score_adj);
        container.tty |= self.tty;
        container.read_only |= self.read_only;
        self.health.apply(&mut container.healthcheck)
    }

    fn apply_counts(&self, mode: &mut ServiceMode) -> anyhow::Result<()> {
        if let Some(job) = &mut mode.replicated_job {
            set(&mut job.total_completions, self.replicas);
            // As with Docker's client: without a limit, all tasks run at once.
            set(&mut job.max_concurrent, self.max_concurrent.or(self.replicas));
            return Ok(());
        }
        if self.max_concurrent.is_some() {
            bail!("max-concurrent can only be used with replicated-job mode");
        }
        if self.replicas.is_some() && mode.replicated.is_none() {
            bail!("replicas can only be used with replicated or replicated-job mode");
        }
        set_in(&mut mode.replicated, |replicated| &mut replicated.replicas, self.replicas);
        Ok(())
    }

    fn apply_resources(&self, task: &mut TaskSpec) -> anyhow::Result<()> {
        let before = task.resources.clone().unwrap_or_default();
        let mut resources = before.clone();
        let limits = &mut resources.limits;
        let reserved = &mut resources.reservations;
        set_in(limits, |limits| &mut limits.nano_cpus, self.limit_cpu.map(nano_cpus));
        set_in(limits, |limits| &mut limits.memory_bytes, bytes("--limit-memory", self.limit_memory.as_ref())?);
        set_in(limits, |limits| &mut limits.pids, self.limit_pids);
        set_in(reserved, |reserved| &mut reserved.nano_cpus, self.reserve_cpu.map(nano_cpus));
        let memory = bytes("--reserve-memory", self.reserve_memory.as_ref())?;
        set_in(reserved, |reserved| &mut reserved.memory_bytes, memory);
        // An empty part in place of none would count as a change, and replace the tasks.
        if resources != before {
            task.resources = Some(resources);
        }
        Ok(())
    }
}

fn split(line: Option<&String>) -> anyhow::Result<Option<Vec<String>>> {
    line.map(|line| Ok(words(line))).transpose()
}

/// Converts `spread=node.labels.zone` to the form of the API.
fn preferences(given: &[String]) -> anyhow::Result<Vec<Preference>> {
    let read = |text: &String| {
        let (strategy, over) =
            text.split_once('=').context("placement preference must be of the format \"<strategy>=<arg>\"")?;
        if strategy != "spread" {
            bail!("unsupported placement preference {strategy} (only spread is supported)");
        }
        Ok(Preference { spread: Some(Spread { spread_descriptor: over.to_owned() }) })
    };
    given.iter().map(read).collect()
}

fn random_name() -> String {
    format!("service-{:08x}", rand::random::<u32>())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, Parser)]
    struct Create {
        #[command(flatten)]
        flags: CreateFlags,
    }

    fn create(line: &str) -> Value {
        let words = std::iter::once("create").chain(line.split(' '));
        json!(Create::try_parse_from(words).unwrap().flags.spec().unwrap())
    }

    #[test]
    fn a_command_line_becomes_the_spec_that_dockers_client_sends() {
        let spec =
            create("--name web --replicas 3 -e A=1 -p 8080:80 --limit-memory 64M --restart-delay 1s nginx -g daemon");
        assert_eq!(spec["Mode"], json!({"Replicated": {"Replicas": 3}}));
        let container = &spec["TaskTemplate"]["ContainerSpec"];
        assert_eq!((&container["Args"], &container["Env"]), (&json!(["-g", "daemon"]), &json!(["A=1"])));
        assert_eq!(spec["TaskTemplate"]["Resources"]["Limits"]["MemoryBytes"], 64 << 20);
        assert_eq!(spec["TaskTemplate"]["RestartPolicy"]["Delay"], 1_000_000_000_i64);
        assert_eq!(spec["EndpointSpec"]["Ports"][0]["PublishedPort"], 8080);
        assert!(spec.get("UpdateConfig").is_none());
    }

    #[test]
    fn a_job_runs_all_its_tasks_at_once_by_default() {
        let mode = |line| create(line)["Mode"].clone();
        let job = |most, total| json!({"ReplicatedJob": {"MaxConcurrent": most, "TotalCompletions": total}});
        assert_eq!(mode("--mode replicated-job x"), job(1, 1));
        assert_eq!(mode("--mode replicated-job --replicas 5 x"), job(5, 5));
        assert_eq!(mode("--mode replicated-job --replicas 5 --max-concurrent 2 x"), job(2, 5));
        assert_eq!(mode("--mode global-job x"), json!({"GlobalJob": {}}));
    }

    #[test]
    fn the_volume_policy_is_stored_as_a_label() {
        let labels = create("--volume-policy move -l a=b x")["Labels"].clone();
        assert_eq!(labels, json!({"a": "b", "skep.volume-policy": "move"}));
    }

    #[test]
    fn an_update_config_without_parallelism_changes_one_task_at_a_time() {
        assert_eq!(
            create("--update-order start-first x")["UpdateConfig"],
            json!({"Parallelism": 1, "MaxFailureRatio": 0, "Order": "start-first"})
        );
    }
}
