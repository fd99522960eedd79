//! The checks of a service's spec that do not depend on other services or on nodes.

pub mod files;
mod pods;

use std::collections::BTreeMap;

use skep_proto::ControlError;
use skep_proto::labels::{DEPENDS_ON_LABEL, SCHEDULE_LABEL};
use skep_proto::model::constraint;
use skep_proto::model::pre_deploy::MAX_STEPS;
use skep_proto::model::schedule::Concurrency;
use skep_proto::model::service::EndpointMode;
use skep_proto::model::{ServiceMode, ServiceSpec};
use skep_wire::convert::encode;

use super::names;
use crate::cron;

/// The maximum number of replicas of one service, so that a mistyped number does not fill the store.
const MAX_REPLICAS: u64 = 100_000;
/// The maximum size of a service's spec in bytes. The service's record holds two specs, and is limited to 2 MiB.
const MAX_SPEC_BYTES: usize = 1000 * 1024;

pub fn check(spec: &ServiceSpec) -> Result<(), ControlError> {
    names::check_dns_name(&spec.annotations.name)?;
    check_labels(spec)?;
    let invalid = |text: String| Err(ControlError::InvalidArgument(text));
    check_size(spec)?;
    match spec.mode {
        ServiceMode::Replicated { replicas } if replicas > MAX_REPLICAS => {
            return invalid(format!("replicas: at most {MAX_REPLICAS} are allowed, not {replicas}"));
        }
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            check_job_count("Maximum concurrent jobs", max_concurrent)?;
            check_job_count("Total completed jobs", total_completions)?;
        }
        ServiceMode::Replicated { .. } | ServiceMode::Global | ServiceMode::GlobalJob => {}
    }
    // swarmkit's text. Like an update, a rollback does not apply to jobs.
    if spec.mode.is_job() && (spec.update.is_some() || spec.rollback.is_some()) {
        return invalid("Jobs may not have an update config".into());
    }
    if spec.task.pre_deploy.len() > if spec.mode.is_job() { 0 } else { MAX_STEPS } {
        return invalid(format!("a service has at most {MAX_STEPS} pre-deploy steps, and a job has none"));
    }
    pods::check(&spec.task)?;
    check_resources(spec)?;
    check_ports(spec)?;
    spec.check_task_network().map_err(ControlError::invalid_argument)?;
    for expression in &spec.task.placement.constraints {
        constraint::parse(expression).map_err(|error| ControlError::InvalidArgument(error.to_string()))?;
    }
    // Spread preferences are not checked: an unknown one has no effect, as in swarmkit.
    Ok(())
}

/// A spec that is accepted must leave room for every later change of its service.
fn check_size(spec: &ServiceSpec) -> Result<(), ControlError> {
    // The allocator stores the ports twice more, and every node is sent them.
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let bytes = encode(spec).len() + ports.map(|port| 2 * (port.name.len() + 24)).sum::<usize>();
    if bytes > MAX_SPEC_BYTES {
        return Err(ControlError::InvalidArgument(format!(
            "the service's spec has {bytes} bytes, the limit is {MAX_SPEC_BYTES}: put large data into a config or a volume"
        )));
    }
    Ok(())
}

/// Checks the labels that the cluster interprets.
fn check_labels(spec: &ServiceSpec) -> Result<(), ControlError> {
    let labels = &spec.annotations.labels;
    let dependencies = spec.checked_dependencies().map_err(|error| ControlError::InvalidArgument(error.to_string()))?;
    if dependencies.iter().any(|d| d.service == spec.annotations.name) {
        let message = format!("the label {} names the service itself: it would never start", DEPENDS_ON_LABEL);
        return Err(ControlError::InvalidArgument(message));
    }
    crate::volumes::protection::labels::check(spec).map_err(ControlError::InvalidArgument)?;
    let scheduled = cron::read(labels).map_err(ControlError::invalid_argument)?;
    if scheduled.is_some() && !spec.mode.is_job() {
        let message =
            format!("a schedule is for jobs: the label {SCHEDULE_LABEL} needs the mode replicated-job or global-job");
        return Err(ControlError::InvalidArgument(message));
    }
    // An earlier run does not fill empty slots, because the tasks that completed in them may have been deleted already.
    if let (Some((scheduled, _)), ServiceMode::ReplicatedJob { max_concurrent, total_completions }) =
        (&scheduled, spec.mode)
        && scheduled.concurrency == Concurrency::Allow
        && max_concurrent < total_completions
    {
        let message = format!(
            "runs that overlap start all their tasks at once: {total_completions} completions need as many at a \
             time, not {max_concurrent}"
        );
        return Err(ControlError::InvalidArgument(message));
    }
    Ok(())
}

/// Clients send a negative number as a very large one.
fn check_job_count(what: &str, count: u64) -> Result<(), ControlError> {
    if i64::try_from(count).is_err() {
        return Err(ControlError::InvalidArgument(format!("{what} must not be negative")));
    }
    if count > MAX_REPLICAS {
        return Err(ControlError::InvalidArgument(format!("{what}: at most {MAX_REPLICAS} are allowed, not {count}")));
    }
    Ok(())
}

fn check_resources(spec: &ServiceSpec) -> Result<(), ControlError> {
    let limits = spec.task.resources.limits.clone().unwrap_or_default();
    let reservations = spec.task.resources.reservations.clone().unwrap_or_default();
    for (what, nano, memory) in
        [("limits", limits.nano_cpus, limits.memory), ("reservations", reservations.nano_cpus, reservations.memory)]
    {
        // swarmkit's minimum values: below them a container cannot start.
        if nano != 0 && nano < 1_000_000 {
            return Err(ControlError::InvalidArgument(format!(
                "invalid cpu value {nano} of {what}: Must be at least 0.001"
            )));
        }
        if memory != 0 && memory < 4 << 20 {
            return Err(ControlError::InvalidArgument(format!(
                "invalid memory value {memory} of {what}: Must be at least 4MiB"
            )));
        }
    }
    Ok(())
}

fn check_ports(spec: &ServiceSpec) -> Result<(), ControlError> {
    let Some(endpoint) = &spec.endpoint else { return Ok(()) };
    pods::check_redirects(&endpoint.redirects)?;
    let mut published = BTreeMap::<_, Vec<_>>::new();
    for port in &endpoint.ports {
        if port.target == 0 {
            return Err(ControlError::InvalidArgument(
                "EndpointSpec: published port needs a target port from 1 to 65535".into(),
            ));
        }
        if port.protocol == skep_proto::model::service::Protocol::Sctp {
            return Err(ControlError::Unsupported("publishing an SCTP port".into()));
        }
        if let Some(number) = port.published.filter(|n| *n != 0) {
            let same = published.entry((number, port.protocol)).or_default();
            if same.iter().any(|other| port.overlaps(other)) {
                return Err(ControlError::InvalidArgument("EndpointSpec: duplicate published ports provided".into()));
            }
            same.push(port.clone());
        }
        if endpoint.mode == EndpointMode::DnsRoundRobin && port.mode == skep_proto::model::service::PublishMode::Ingress
        {
            return Err(ControlError::InvalidArgument(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode".into(),
            ));
        }
    }
    Ok(())
}
