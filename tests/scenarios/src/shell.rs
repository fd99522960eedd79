//! Plays the steps of a scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Parser;
use skep_agent::executor::Cause;
use skep_control::Documents;
use skep_core::admission::services;
use skep_core::admission::services::ServiceUpdate;
use skep_core::stacks::{Draft, Step as Write};
use skep_io::thread::Workers;
use skep_proto::ControlError;
use skep_proto::model::document::Stored;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::wanted::sources::Environment;
use skep_proto::model::{Availability, NetworkSpec, ServiceMode};
use skep_stack::{StackLimit, Stacks};
use tokio::task::JoinSet;

use crate::apply::{ApplyFlags, Source};
use crate::cluster::Cluster;
use crate::disks::Condition;
use crate::duties;
use crate::machine::Machines;
use crate::program::duration;
use crate::script::{Script, Step};
use crate::sent_files::Uploads;

/// The name of every scenario's project, of its stack for production, and of the folder with its files.
pub const PROJECT: &str = "shop";
pub const USUAL_NODES: &str = "m1 m2 m3";
/// The variable with which a developer runs a command. Its value is the pattern of their stacks.
pub const DEVELOPER: &str = "DEVELOPER";
/// The time for a command's first effects, before the next step.
const TYPING: Duration = Duration::from_secs(1);

pub type Output = Vec<String>;

pub struct Shell {
    pub cluster: Arc<Cluster>,
    pub machines: Arc<Machines>,
    pub stacks: Stacks,
    /// The present leader's duties.
    term: JoinSet<()>,
    pub uploads: Arc<Uploads>,
    pub directory: PathBuf,
    /// The `-e` of the present step; `None` for production.
    pub environment: Option<Environment>,
    /// The content of the files by their names. Each directory has the same ones.
    pub files: BTreeMap<String, String>,
}

/// Returns the script with the output that it has now.
pub fn play(script: &Script) -> anyhow::Result<Script> {
    let first = script.0.iter().find(|step| !step.is_remark());
    let nodes = first.and_then(|step| step.line.strip_prefix("nodes "));
    in_cluster(nodes.unwrap_or(USUAL_NODES), async |shell| {
        let mut played = Vec::new();
        for step in &script.0 {
            let names_nodes = nodes.is_some() && Some(step) == first;
            played.push(if names_nodes { Step { body: Vec::new(), ..step.clone() } } else { shell.play(step).await? });
        }
        Ok(Script(played))
    })
}

/// Runs `steps` in a new cluster with these nodes, and in virtual time.
pub fn in_cluster<T>(nodes: &str, steps: impl AsyncFnOnce(&mut Shell) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on(run(nodes, steps))
}

async fn run<T>(nodes: &str, steps: impl AsyncFnOnce(&mut Shell) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let nodes: Vec<_> = nodes.split(' ').collect();
    ensure!(nodes.iter().any(|name| name.starts_with('m')), "one node must be a manager, such as m1");
    ensure!(nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len(), "two nodes have the same name");
    let cluster = Arc::new(Cluster::new());
    let machines = Arc::new(Machines::start(&nodes, &cluster));
    let uploads = Arc::<Uploads>::default();
    let directory = PathBuf::from("/home").join(PROJECT);
    let mut shell = Shell {
        cluster: Arc::clone(&cluster),
        machines: Arc::clone(&machines),
        stacks: stacks(&cluster, &machines, &uploads),
        term: duties::begin_term(&cluster, stacks(&cluster, &machines, &uploads)),
        uploads,
        directory,
        environment: None,
        files: BTreeMap::new(),
    };
    tokio::select! {
        biased;
        () = cluster.lead() => unreachable!("the leader never ends"),
        () = machines.follow_orders(&cluster) => unreachable!("the disks never end"),
        played = steps(&mut shell) => played,
    }
}

fn stacks(cluster: &Arc<Cluster>, machines: &Arc<Machines>, uploads: &Arc<Uploads>) -> Stacks {
    Stacks::on(cluster.clone(), Some(machines.clone()), Workers::INLINE).with_file_nodes(uploads.clone())
}

impl Shell {
    /// Returns the step with the output that it has now.
    pub async fn play(&mut self, step: &Step) -> anyhow::Result<Step> {
        let body = match step.line.strip_prefix("file ") {
            Some(name) => {
                self.files.insert(name.into(), step.body.join("\n") + "\n");
                step.body.clone()
            }
            None if step.is_remark() => Vec::new(),
            None => {
                let output = self.step(step).await.with_context(|| format!("line {}: {}", step.number, step.line))?;
                output.iter().flat_map(|text| text.lines()).filter(|line| !line.is_empty()).map(without_ids).collect()
            }
        };
        Ok(Step { body, ..step.clone() })
    }

    async fn step(&mut self, step: &Step) -> anyhow::Result<Output> {
        self.environment = None;
        match step.line.split(' ').collect::<Vec<_>>()[..] {
            ["nodes", ..] => bail!("`nodes` must be the first step"),
            ["image", ..] => self.machines.programs.lock().add(&step.line["image ".len()..])?,
            ["$", ref words @ ..] => {
                let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
                let mut command = words[variables.len()..].to_vec();
                self.environment = take_environment(&mut command)?;
                let mut variables: BTreeMap<String, String> =
                    variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
                let patterns = variables.remove(DEVELOPER);
                let limit = patterns.map(|pattern| StackLimit::of_developer(&[pattern], &self.cluster.state()));
                self.stacks = self.stacks.clone().within(limit);
                return self.command(&command, variables).await;
            }
            ref words => {
                self.event(words)?;
                tokio::time::sleep(TYPING).await;
            }
        }
        Ok(Vec::new())
    }

    fn event(&mut self, words: &[&str]) -> anyhow::Result<()> {
        match *words {
            [node, "loses", "power"] => self.machines.named(node)?.lose_power(),
            ["the", "node", "of", service, "loses", "power"] => {
                let state = self.cluster.state();
                let service = state.service_named(&self.in_stack(service)).context("there is no such service")?;
                let node =
                    state.tasks_of(service.id).into_iter().find(|task| task.is_ready()).and_then(|task| task.node);
                self.machines.all.iter().find(|one| Some(one.id) == node).context("it has no ready task")?.lose_power();
            }
            ["the", "disk", "of", node, ref what @ ..] => {
                let condition = match what {
                    ["fails"] => Condition::Failed,
                    ["is", "full"] => Condition::Full,
                    ["has", "room"] => Condition::Sound,
                    _ => bail!("a disk fails, is full or has room"),
                };
                self.machines.named(node)?.set_disk(condition, &self.cluster);
            }
            ["the", "power", "returns"] => {
                self.machines.all.iter().filter(|one| !one.is_on()).for_each(|one| one.boot())
            }
            ["another", "manager", "leads"] => {
                self.cluster.change(|world| *world = world.under_new_leader());
                self.term = duties::begin_term(&self.cluster, stacks(&self.cluster, &self.machines, &self.uploads));
            }
            ["the", "target", "is", "away"] => self.cluster.target.is_away.store(true, Ordering::Relaxed),
            ["the", "target", "is", "back"] => self.cluster.target.is_away.store(false, Ordering::Relaxed),
            [service, "writes", row] => {
                let service = self.in_stack(service);
                let writers: usize = self.machines.all.iter().map(|one| one.engine.write(&service, row)).sum();
                ensure!(writers > 0, "no container of {service} runs");
            }
            [service, "exits", "with", code] => self.end(service, code.parse()?, Cause::Exited)?,
            _ => bail!("there is no such step: see README.md"),
        }
        Ok(())
    }

    async fn command(&mut self, words: &[&str], variables: BTreeMap<String, String>) -> anyhow::Result<Output> {
        let flags = |words: &[&str]| ApplyFlags::try_parse_from(["skep"].iter().chain(words));
        Ok(match *words {
            ["skep", "apply", ref rest @ ..] => self.apply(Source::Files(variables), flags(rest)?).await?,
            ["skep", "stack", "deploy", ref rest @ ..] => self.apply(Source::Swarm(variables), flags(rest)?).await?,
            ["skep", "stack", "rollback", ref rest @ ..] => self.roll_back(flags(rest)?).await?,
            ["git", "push", ref rest @ ..] => self.apply(Source::Commit, flags(rest)?).await?,
            ["skep", "env", "set", variable] | ["skep", "env", "set", "--no-release", variable] => {
                let (name, value) = variable.split_once('=').context("write NAME=VALUE")?;
                self.change_variable(name, Some(value), words.contains(&"--no-release")).await?
            }
            ["skep", "env", "unset", name] => self.change_variable(name, None, false).await?,
            ["skep", "preview", "set", ref rest @ ..] => self.configure_previews(rest).await?,
            ["skep", "preview", "ls"] => self.previews()?,
            ["verdict"] => self.verdict(None, Duration::from_hours(1)).await?,
            ["skep", "stack", "history"] => self.history().await?,
            ["skep", "stack", "ps"] => self.tasks(false),
            ["skep", "stack", "ps", "--nodes"] => self.tasks(true),
            ["skep", "route", "ls"] => self.routes(),
            ["skep", "doctor"] => self.findings(),
            ["skep", "stack", "protection"] => self.protection(),
            ["skep", "backup-target", "add", name] => self.add_target(name)?,
            ["skep", "stack", "backup", ref rest @ ..] => self.back_up(rest).await?,
            ["skep", "stack", "restore", ref rest @ ..] => self.restore(rest).await?,
            ["skep", "stack", "backups"] => self.backups().await?,
            ["skep", "stack", "backups", "--rm", point] => self.remove_backup(point).await?,
            ["job"] => self.job(&self.stack(), Duration::ZERO).await?,
            ["repositories"] => self.repositories(),
            ["volumes"] => self.volumes(),
            ["env", service] => self.variables(&self.in_stack(service))?,
            ["journal", ref services @ ..] => {
                let services: Vec<_> =
                    services.iter().map(|name| self.existing(name)).collect::<anyhow::Result<_>>()?;
                self.cluster.journal.lock().lines(&services)
            }
            ["downtime", service] => {
                let service = self.existing(service)?;
                let is_down = self.cluster.journal.lock().was_interrupted(&service);
                vec![if is_down { "for a time, no container listened" } else { "none" }.into()]
            }
            ["skep", "secret", "encrypt", "--stack", stack, file] => self.encrypt(stack, file).await?,
            ["secrets", service] => self.secrets_of(&self.existing(service)?)?,
            ["skep", "stack", "rm"] | ["skep", "down"] | ["skep", "down", "--volumes"] => {
                let removed = self.remove_stack(words.contains(&"--volumes")).await;
                tokio::time::sleep(TYPING).await;
                removed.unwrap_or_else(|error| vec![format!("error: {error}")])
            }
            ["files", service] => self.sent_to(&self.existing(service)?)?,
            ["rm", name] => {
                self.files.remove(name).context("there is no such file")?;
                Vec::new()
            }
            ["cd", directory] => {
                self.directory = directory.into();
                Vec::new()
            }
            ["sleep", time] => {
                tokio::time::sleep(duration(time)?).await;
                Vec::new()
            }
            _ => {
                let refusal = self.change_by_hand(words).await?.err();
                tokio::time::sleep(TYPING).await;
                refusal.map(|error| format!("error: {error}")).into_iter().collect::<Vec<_>>()
            }
        })
    }

    fn edit_stack(&self, edit: impl FnOnce(&mut Stack)) -> Result<(), ControlError> {
        let state = self.cluster.state();
        let path = Stack::path(&self.stack());
        let mut stack = state.stack(&self.stack())?;
        edit(&mut stack);
        let draft = Draft::new(state.document(&path).as_deref(), path, stack.content());
        self.cluster.change(|world| world.execute(Write::Put(draft).into()))
    }

    /// The inner result is the cluster's answer.
    async fn change_by_hand(&self, words: &[&str]) -> anyhow::Result<Result<(), ControlError>> {
        Ok(match *words {
            ["docker", "stop", service] => Ok(self.end(service, 143, Cause::Stopped)?),
            ["docker", "network", "create", name] => {
                let mut spec = NetworkSpec::default();
                spec.annotations.name = name.into();
                self.cluster.change(|world| world.execute(Write::CreateNetwork(spec).into()))
            }
            ["skep", "service", "scale", scale] => {
                let (service, replicas) = scale.split_once('=').context("write SERVICE=REPLICAS")?;
                let mode = ServiceMode::Replicated { replicas: replicas.parse()? };
                self.update(service, |update| update.spec.mode = mode)
            }
            ["skep", "service", "update", "--image", image, service] => {
                self.update(service, |update| update.spec.task.containers[0].image = image.into())
            }
            ["skep", "service", "rollback", service] => self.update(service, |update| update.rollback = true),
            ["skep", "service", "rm", service] => self.cluster.remove(&self.in_stack(service)),
            ["skep", "route", "rm", address] => self.remove_route(address),
            ["skep", "stack", "files", "reset", _] => {
                let next = self.cluster.state().index() + 1;
                self.edit_stack(|stack| stack.emptied_at = next)
            }
            ["skep", "node", "update", "--availability", availability, node] => {
                let id = self.machines.named(node)?.id;
                let availability = match availability {
                    "active" => Availability::Active,
                    "pause" => Availability::Pause,
                    "drain" => Availability::Drain,
                    _ => bail!("a node is active, pause or drain"),
                };
                self.cluster.change(|world| world.update_node(id, |node| node.spec.availability = availability));
                Ok(())
            }
            ["skep", "gateway", "update", "--domain", domain] => {
                self.cluster.change(|world| {
                    world.update_cluster(|cluster| cluster.gateway.get_or_insert_default().domain = domain.into());
                });
                Ok(())
            }
            _ => bail!("there is no such command: see README.md"),
        })
    }

    /// The stack that the present step is about.
    pub fn stack(&self) -> String {
        self.environment.as_ref().map_or_else(|| PROJECT.to_owned(), |environment| environment.stack(PROJECT))
    }

    fn in_stack(&self, service: &str) -> String {
        format!("{}_{service}", self.stack())
    }

    /// The name of a service in the cluster. A typing error must not be recorded as a result.
    fn existing(&self, service: &str) -> anyhow::Result<String> {
        let name = self.in_stack(service);
        ensure!(self.cluster.state().service_named(&name).is_some(), "there is no service {service}");
        Ok(name)
    }

    fn end(&self, service: &str, code: i32, cause: Cause) -> anyhow::Result<()> {
        let ended = self.machines.all.iter().map(|one| one.engine.end_all(Some(&self.in_stack(service)), code, cause));
        ensure!(ended.sum::<usize>() > 0, "no container of {service} runs");
        Ok(())
    }

    fn update(&self, service: &str, change: impl FnOnce(&mut ServiceUpdate)) -> Result<(), ControlError> {
        self.cluster.change(|world| {
            world.commit(|state, _| {
                let old = services::find(state, &self.in_stack(service))?;
                let mut update = ServiceUpdate::new(old.meta.version, old.spec.clone());
                change(&mut update);
                services::update(None, &old, update, state)
            })
        })
    }
}

/// Removes `-e NAME` from a command.
fn take_environment(words: &mut Vec<&str>) -> anyhow::Result<Option<Environment>> {
    let Some(at) = words.iter().position(|word| *word == "-e") else { return Ok(None) };
    words.remove(at);
    ensure!(at < words.len(), "write -e NAME");
    Ok(Some(Environment { name: words.remove(at).into(), has_override: false }))
}

/// Ids change with the order in which they are drawn, which is no rule.
fn without_ids(line: &str) -> String {
    let is_id = |word: &&str| word.len() == skep_proto::model::id::ID_LEN && word.contains(char::is_numeric);
    let ids = line.split(|c: char| !c.is_ascii_alphanumeric()).filter(is_id);
    ids.fold(line.to_owned(), |line, id| line.replace(id, "ID"))
}
