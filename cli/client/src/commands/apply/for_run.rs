//! Lets `skep service run` take a service of the Compose file that no apply has started: before the first apply, or of
//! another profile. It is applied without replicas, so that the command gets its image, storage and secrets.

use anyhow::{Context, ensure};
use skep_manifest::compose::service_name;
use skep_proto::model::ServiceMode;
use skep_stack::ResolveImage;

use super::{ApplyCommand, ApplyOptions, InputFlags, build_and_apply, cluster, read};
use crate::client::Client;
use crate::commands::project;

const IDLE: ServiceMode = ServiceMode::Replicated { replicas: 0 };

/// Does nothing unless `key` is such a service.
pub async fn prepare(client: &Client, key: &str) -> anyhow::Result<()> {
    let Ok(stack) = project::of_directory() else { return Ok(()) };
    let name = service_name(&stack, key);
    let mut inputs = InputFlags::default();
    (inputs.service, inputs.profile) = (vec![key.to_owned()], vec!["*".to_owned()]);
    if project::service(client, key).await?.is_some() || is_started(client, &stack, &name).await? {
        return Ok(());
    }
    // It may be the id of a service.
    if inputs.gather()?.open().read(&[]).is_ok_and(|files| files.parts.services.iter().all(|one| one.key != key)) {
        return Ok(());
    }
    let how = ApplyOptions::of_deploy(false, false, false, ResolveImage::default()).quietly(true);
    let command = ApplyCommand { no_build: false, ..ApplyCommand::of_deploy(inputs, how) };
    let (mut files, last) = read(&command.inputs, client, command.how.how(), Some(&command.how)).await?;
    let mut present = Vec::new();
    for spec in files.parts.services.iter_mut().map(|service| &mut service.spec) {
        let own = &spec.annotations.name;
        if *own == name {
            ensure!(matches!(spec.mode, ServiceMode::Replicated { .. }), "{key} is a job or global: apply it first");
            (spec.mode, spec.task.pre_deploy) = (IDLE, Vec::new());
        } else if project::service(client, own).await?.is_some() {
            present.push(own.clone());
        }
    }
    files.leave_alone(present);
    files.checkout.iter_mut().for_each(|checkout| checkout.is_for_run = true);
    eprintln!("skep: applying {name} without replicas, and what it depends on");
    let applied =
        build_and_apply(&command, client, (files, format!("service run {key}, without replicas")), last).await;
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
