//! Gives `skep service run` a service as the Compose file in the current directory has it.
//!
//! One that no apply has started, because it is of another profile or there was none, is applied without replicas, so
//! that the command gets its image, storage and secrets. For any other, the command gets the [`Edits`] that an apply would
//! make, and the service stays as it is.

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use skep_docker_json::fields::{Field, shown};
use skep_manifest::compose::service_name;
use skep_proto::model::ServiceMode;
use skep_stack::{Request, ResolveImage};

use super::{ApplyCommand, ApplyOptions, InputFlags, build_and_apply, builds, cluster, files, read};
use crate::client::Client;
use crate::commands::project;

const IDLE: ServiceMode = ServiceMode::Replicated { replicas: 0 };

const ADVICE: &str = "--deployed runs the command with the service as it is";

/// What the files have changed in the container of a service since its last apply.
#[derive(Debug, Default)]
pub struct Edits {
    /// By key of Docker's `ContainerSpec`.
    fields: Vec<(String, Value)>,
    /// Each name with its line, or with none if the variable is gone.
    variables: Vec<(String, Option<String>)>,
}

impl Edits {
    /// `changed` are the fields of a plan, in which values may be hidden, and `container` is that of the files.
    fn of(changed: &[Field], container: &skep_proto::model::ContainerSpec) -> anyhow::Result<Self> {
        let mut edits = Self::default();
        for field in changed {
            let key = field.of_container().and_then(<[String]>::first).map(String::as_str);
            let value = match (key, field.variable()) {
                (_, Some(name)) => {
                    let line = container.env.iter().find(|line| line.split('=').next() == Some(name));
                    edits.variables.push((name.to_owned(), line.cloned()));
                    continue;
                }
                (Some("Image"), _) => json!(field.new),
                (Some("Command"), _) => json!(container.command),
                (Some("Args"), _) => json!(container.args),
                (Some("User"), _) => json!(container.user),
                (Some("Dir"), _) => json!(container.dir),
                // They do not concern a command.
                (Some("Healthcheck" | "Labels" | "StopGracePeriod" | "StopSignal"), _) => continue,
                (None, _) if !field.path.iter().any(|key| key == "Networks") => continue,
                _ => {
                    let name = shown(&field.path);
                    let what = name.split(", ").next().unwrap_or_default();
                    bail!("the files change its {what}, which needs `skep apply` first; {ADVICE}")
                }
            };
            edits.fields.extend(key.map(|key| (key.to_owned(), value)));
        }
        Ok(edits)
    }

    pub fn apply(self, container: &mut Value) {
        self.fields.into_iter().for_each(|(key, value)| container[key] = value);
        let mut lines = container["Env"].as_array().cloned().unwrap_or_default();
        for (name, line) in self.variables {
            lines.retain(|line| line.as_str().and_then(|line| line.split('=').next()) != Some(&name));
            lines.extend(line.map(Value::String));
        }
        container["Env"] = lines.into();
    }
}

/// There are no edits unless `key` names a service of the file.
pub async fn prepare(client: &Client, key: &str, environment: &project::EnvironmentFlag) -> anyhow::Result<Edits> {
    let stack = match project::of_directory(environment) {
        Ok(stack) => stack,
        // The file is broken, and the name may be one of its services.
        Err(error) if InputFlags::default().gather().is_ok() && project::service(client, key).await?.is_none() => {
            return Err(error);
        }
        Err(_) => return Ok(Edits::default()),
    };
    // Its name in the cluster means the same service.
    let key = project::key_in(&stack, key);
    let name = service_name(&stack, key);
    let mut inputs = InputFlags::of_directory(environment.clone());
    inputs.service = vec![key.to_owned()];
    inputs.profile = vec!["*".to_owned()];
    // It may be the name or the id of another service.
    let lacks_it = |files: skep_manifest::Stack| files.parts.services.iter().all(|one| one.key != key);
    if project::service(client, key).await?.is_some() || inputs.gather()?.open().read(&[]).is_ok_and(lacks_it) {
        return Ok(Edits::default());
    }
    if !is_started(client, &stack, &name).await? {
        return apply_idle(client, inputs, key, &name).await.map(|()| Edits::default());
    }
    // The files of such a stack are those of its repository, and its variables are stored.
    let followed = crate::commands::follow::list(client).await.unwrap_or_default();
    if followed.iter().any(|one| one.stack == stack) {
        return Ok(Edits::default());
    }
    edits(client, &inputs, &name).await.with_context(|| format!("{key} cannot run as the files say"))
}

async fn edits(client: &Client, inputs: &InputFlags, name: &str) -> anyhow::Result<Edits> {
    let how = skep_proto::model::stack::plan::How::default();
    let (mut stack, last) = read(inputs, client, how, super::Reading::ForPlan).await.context(ADVICE)?;
    // Those of `skep stack deploy` have another meaning.
    if last.as_ref().is_none_or(|last| !last.wanted.directives.life_cycles.contains_key(name)) {
        return Ok(Edits::default());
    }
    let names = stack.parts.services.iter().map(|one| one.spec.annotations.name.clone());
    stack.leave_alone(names.filter(|other| other != name).collect());
    builds::run(client, &mut stack, false).await?;
    let offers = files::FileFlags::default().offers(stack.checkout.as_ref())?;
    let mut request = Request { how, offers, dry_run: true, ..Request::of(&stack, String::new(), last.as_ref()) };
    let answer = files::submit(client, &mut request, true).await?;
    // A variable without a value would be missing in the command too.
    if let Some(loss) = answer.plan.losses.iter().find(|loss| loss.about == name) {
        bail!("{}; {ADVICE}", loss.text);
    }
    let changed = answer.plan.changes.iter().find(|change| change.kind == "service" && change.name == name);
    let container = request.wanted.services.get(name).and_then(|spec| spec.task.containers.first());
    let Some((changed, container)) = changed.zip(container) else { return Ok(Edits::default()) };
    let edits = Edits::of(&changed.fields, container)?;
    if !(edits.fields.is_empty() && edits.variables.is_empty()) {
        eprintln!("skep: the files have changed since the last apply, and the command runs as they say; {ADVICE}");
    }
    Ok(edits)
}

async fn apply_idle(client: &Client, inputs: InputFlags, key: &str, name: &str) -> anyhow::Result<()> {
    let how = ApplyOptions::of_deploy(false, false, false, ResolveImage::default()).quietly(true);
    let command = ApplyCommand { no_build: false, ..ApplyCommand::of_deploy(inputs, how) };
    let (mut files, last) = read(&command.inputs, client, command.how.how(), command.how.reading()).await?;
    let mut present = Vec::new();
    for spec in files.parts.services.iter_mut().map(|service| &mut service.spec) {
        let own = &spec.annotations.name;
        if own == name {
            ensure!(matches!(spec.mode, ServiceMode::Replicated { .. }), "{key} is a job or global: apply it first");
            spec.mode = IDLE;
            spec.task.pre_deploy = Vec::new();
        } else if project::service(client, own).await?.is_some() {
            present.push(own.clone());
        }
    }
    files.leave_alone(present);
    files.checkout.iter_mut().for_each(|checkout| checkout.is_for_run = true);
    eprintln!("skep: applying {name} without replicas, and what it depends on");
    let applied = build_and_apply(&command, client, files, format!("service run {key}, without replicas"), last).await;
    applied.with_context(|| format!("`skep apply --service {key}` has the flags that this may need"))
}

/// One that was scaled to zero by hand counts as started, and keeps its spec.
async fn is_started(client: &Client, stack: &str, name: &str) -> anyhow::Result<bool> {
    let Some(service) = project::service(client, name).await? else { return Ok(false) };
    if service["Spec"]["Mode"]["Replicated"]["Replicas"] != 0 {
        return Ok(true);
    }
    let last = cluster::last_revision(client, stack).await?;
    Ok(last.is_none_or(|last| last.wanted.services.get(name).is_none_or(|spec| spec.mode != IDLE)))
}
