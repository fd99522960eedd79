//! Conversion of services.
//!
//! A field that was not given is not shown, except for fields to which dockerd adds defaults as well (`Replicas`, the
//! endpoint's mode, the enums of update configs), and the monitor of an update config.

mod resources;

use std::time::Duration;

use skep_backend::swarm::ServiceStatus;
use skep_proto::model::annotations::Annotations;
use skep_proto::model::container::Driver;
use skep_proto::model::service::{
    EndpointMode, EndpointSpec, FailureAction, PortConfig, Protocol, PublishMode, ServiceMode, ServiceSpec,
    UpdateConfig, UpdateOrder,
};
use skep_proto::model::task::{NetworkAttachmentSpec, Placement, Platform, RestartCondition, RestartPolicy, TaskSpec};

pub use self::resources::show_generic;
use super::{container_spec, duration, pod};
use crate::RequestError;
use crate::time::{ZERO, nanos, rfc3339};
use crate::types::service as json;
use crate::types::{Empty, ObjectVersion};

///
/// # Errors
/// 400 for invalid values, 501 for unsupported ones.
pub fn read(spec: json::ServiceSpec) -> Result<ServiceSpec, RequestError> {
    let json::ServiceSpec {
        name,
        labels,
        task_template,
        mode,
        update_config,
        rollback_config,
        networks,
        endpoint_spec,
        storage,
    } = spec;
    let mut task = read_task(task_template)?;
    if task.networks.is_empty() {
        task.networks = networks.into_iter().map(read_network).collect();
    }
    Ok(ServiceSpec {
        annotations: Annotations { name, labels: labels.into() },
        task,
        mode: read_mode(mode)?,
        update: update_config.map(read_update).transpose()?,
        rollback: rollback_config.map(read_update).transpose()?,
        endpoint: endpoint_spec.map(read_endpoint).transpose()?,
        order: None,
        storage,
    })
}

pub fn show(spec: &ServiceSpec) -> json::ServiceSpec {
    let mut task = show_task(&spec.task);
    task.runtime = "container".into();
    json::ServiceSpec {
        name: spec.annotations.name.clone(),
        labels: spec.annotations.labels.to_labels(),
        task_template: task,
        mode: show_mode(spec.mode),
        update_config: spec.update.as_ref().map(show_update),
        rollback_config: spec.rollback.as_ref().map(show_update),
        endpoint_spec: spec.endpoint.as_ref().map(show_endpoint),
        storage: spec.storage.clone(),
        ..Default::default()
    }
}

/// Adds defaults for fields that were not given (`insertDefaults=true`).
pub fn insert_defaults(spec: &mut json::ServiceSpec) {
    if let Some(container) = &mut spec.task_template.container_spec {
        container.stop_grace_period.get_or_insert(10_000_000_000);
        container.dns_config.get_or_insert_default();
    }
    let restart = spec.task_template.restart_policy.get_or_insert_default();
    if restart.condition.is_empty() {
        restart.condition = "any".into();
    }
    restart.delay.get_or_insert(nanos(RestartPolicy::DEFAULT_DELAY));
    restart.max_attempts.get_or_insert(0);
    spec.update_config.get_or_insert_with(|| show_update(&UpdateConfig::default()));
    spec.rollback_config.get_or_insert_with(|| show_update(&UpdateConfig::default()));
    let endpoint = spec.endpoint_spec.get_or_insert_default();
    if endpoint.mode.is_empty() {
        endpoint.mode = "vip".into();
    }
}

/// With `counts`, includes the counts of tasks.
pub fn show_service(status: &ServiceStatus, counts: bool) -> json::Service {
    let service = &status.service;
    json::Service {
        id: service.id.to_string(),
        meta: service.meta.into(),
        spec: show(&service.spec),
        previous_spec: service.previous.as_ref().map(|p| show(&p.spec)),
        endpoint: json::Endpoint {
            spec: service.endpoint.spec.as_ref().map(show_endpoint).unwrap_or_default(),
            ports: service.endpoint.ports.iter().map(show_port).collect(),
            virtual_ips: service
                .endpoint
                .virtual_ips
                .iter()
                .map(|ip| json::VirtualIp { network_id: ip.network.to_string(), addr: ip.address.to_string() })
                .collect(),
        },
        update_status: service.update_status.as_ref().map(|update| json::UpdateStatus {
            state: update.state.word().to_owned(),
            started_at: rfc3339(update.started_at),
            completed_at: update.completed_at.map(rfc3339),
            message: update.message.clone(),
        }),
        service_status: counts.then_some(json::ServiceStatus {
            running_tasks: status.running,
            desired_tasks: status.desired,
            completed_tasks: status.completed,
        }),
        job_status: service.spec.mode.is_job().then(|| json::JobStatus {
            job_iteration: ObjectVersion { index: service.iteration() },
            last_execution: status.executed_at.map_or_else(|| ZERO.to_owned(), rfc3339),
        }),
    }
}

fn read_mode(mode: json::ServiceMode) -> Result<ServiceMode, RequestError> {
    let json::ServiceMode { replicated, global, replicated_job, global_job } = mode;
    match (replicated, global, replicated_job, global_job) {
        (None, None, None, None) => Ok(ServiceMode::Replicated { replicas: 1 }),
        (Some(json::Replicated { replicas }), None, None, None) => {
            Ok(ServiceMode::Replicated { replicas: replicas.unwrap_or(1) })
        }
        (None, Some(_), None, None) => Ok(ServiceMode::Global),
        (None, None, Some(json::ReplicatedJob { max_concurrent, total_completions }), None) => {
            let max_concurrent = max_concurrent.unwrap_or(1);
            Ok(ServiceMode::ReplicatedJob {
                max_concurrent,
                total_completions: total_completions.unwrap_or(max_concurrent),
            })
        }
        (None, None, None, Some(_)) => Ok(ServiceMode::GlobalJob),
        _ => Err(RequestError::bad_request("must specify only one service mode")),
    }
}

fn show_mode(mode: ServiceMode) -> json::ServiceMode {
    let mut shown = json::ServiceMode::default();
    match mode {
        ServiceMode::Replicated { replicas } => shown.replicated = Some(json::Replicated { replicas: Some(replicas) }),
        ServiceMode::Global => shown.global = Some(Empty {}),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            shown.replicated_job = Some(json::ReplicatedJob {
                max_concurrent: Some(max_concurrent),
                total_completions: Some(total_completions),
            });
        }
        ServiceMode::GlobalJob => shown.global_job = Some(Empty {}),
    }
    shown
}

fn read_update(update: json::UpdateConfig) -> Result<UpdateConfig, RequestError> {
    let json::UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order } = update;
    let default = UpdateConfig::default();
    if !(0.0..=1.0).contains(&max_failure_ratio.0) {
        return Err(RequestError::invalid_argument(
            "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
        ));
    }
    Ok(UpdateConfig {
        parallelism,
        delay: duration("TaskSpec: update-delay", delay)?,
        failure_action: match failure_action.as_str() {
            "" | "pause" => FailureAction::Pause,
            "continue" => FailureAction::Continue,
            "rollback" => FailureAction::Rollback,
            other => return Err(RequestError::bad_request(format!("unrecognized update failure action {other}"))),
        },
        monitor: match duration("TaskSpec: update-monitor", monitor)? {
            Duration::ZERO => default.monitor,
            given => given,
        },
        max_failure_ratio: max_failure_ratio.0,
        awaited_ports: Vec::new(),
        awaited_pages: Vec::new(),
        order: match order.as_str() {
            "" | "stop-first" => UpdateOrder::StopFirst,
            "start-first" => UpdateOrder::StartFirst,
            other => return Err(RequestError::bad_request(format!("unrecognized update order {other}"))),
        },
    })
}

fn show_update(update: &UpdateConfig) -> json::UpdateConfig {
    json::UpdateConfig {
        parallelism: update.parallelism,
        delay: nanos(update.delay),
        failure_action: match update.failure_action {
            FailureAction::Pause => "pause",
            FailureAction::Continue => "continue",
            FailureAction::Rollback => "rollback",
        }
        .into(),
        monitor: nanos(update.monitor),
        max_failure_ratio: json::Ratio(update.max_failure_ratio),
        order: match update.order {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        }
        .into(),
    }
}

fn read_endpoint(endpoint: json::EndpointSpec) -> Result<EndpointSpec, RequestError> {
    let json::EndpointSpec { mode, ports, redirects } = endpoint;
    Ok(EndpointSpec {
        mode: match mode.as_str() {
            "" | "vip" => EndpointMode::Vip,
            "dnsrr" => EndpointMode::DnsRoundRobin,
            other => return Err(RequestError::bad_request(format!("invalid ResolutionMode: \"{other}\""))),
        },
        ports: ports.into_iter().map(read_port).collect::<Result<_, _>>()?,
        redirects,
    })
}

fn show_endpoint(endpoint: &EndpointSpec) -> json::EndpointSpec {
    json::EndpointSpec {
        mode: match endpoint.mode {
            EndpointMode::Vip => "vip",
            EndpointMode::DnsRoundRobin => "dnsrr",
        }
        .into(),
        ports: endpoint.ports.iter().map(show_port).collect(),
        redirects: endpoint.redirects.clone(),
    }
}

fn read_port(port: json::PortConfig) -> Result<PortConfig, RequestError> {
    let json::PortConfig { name, protocol, target_port, published_port, publish_mode, host_ip } = port;
    let address = (!host_ip.is_empty()).then(|| host_ip.parse::<std::net::IpAddr>()).transpose();
    let address =
        address.map_err(|_| RequestError::invalid_argument(format!("EndpointSpec: {host_ip:?} is no address")))?;
    let number = |what: &str, value: u32| {
        u16::try_from(value).map_err(|_| {
            RequestError::invalid_argument(format!("EndpointSpec: {what} port {value} is out of range (1-65535)"))
        })
    };
    let target = number("target", target_port)?;
    if target == 0 {
        return Err(RequestError::invalid_argument("EndpointSpec: target port 0 is out of range (1-65535)"));
    }
    let published = number("published", published_port)?;
    Ok(PortConfig {
        name,
        protocol: match protocol.to_lowercase().as_str() {
            "" | "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            other => return Err(RequestError::bad_request(format!("invalid protocol '{other}' for port {target}"))),
        },
        target,
        published: (published != 0).then_some(published),
        address: address.map(|address| address.to_canonical()),
        mode: match publish_mode.as_str() {
            "" | "ingress" => PublishMode::Ingress,
            "host" => PublishMode::Host,
            other => {
                return Err(RequestError::bad_request(format!("invalid publish mode '{other}' for port {target}")));
            }
        },
    })
}

pub fn show_port(port: &PortConfig) -> json::PortConfig {
    json::PortConfig {
        name: port.name.clone(),
        protocol: protocol_word(port.protocol).into(),
        target_port: u32::from(port.target),
        published_port: port.published.map_or(0, u32::from),
        host_ip: port.address.map(|address| address.to_string()).unwrap_or_default(),
        publish_mode: match port.mode {
            PublishMode::Ingress => "ingress",
            PublishMode::Host => "host",
        }
        .into(),
    }
}

pub fn protocol_word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

fn read_task(task: json::TaskSpec) -> Result<TaskSpec, RequestError> {
    let json::TaskSpec {
        container_spec,
        resources,
        restart_policy,
        placement,
        networks,
        log_driver,
        force_update,
        runtime,
        pod,
        pre_deploy,
        restarts_in_place,
    } = task;
    if !["", "container"].contains(&runtime.as_str()) {
        return Err(RequestError::not_supported(format!("the task runtime {runtime}")));
    }
    let container =
        container_spec.ok_or_else(|| RequestError::invalid_argument("ContainerSpec: missing in service spec"))?;
    let mut containers = vec![container_spec::read(container)?];
    if let Some(pod) = pod {
        pod::read(pod, &mut containers)?;
    }
    let resources = resources::read(resources.unwrap_or_default(), &mut containers[0])?;
    Ok(TaskSpec {
        containers,
        resources,
        restart: restart_policy.map(read_restart).transpose()?,
        placement: placement.map(read_placement).transpose()?.unwrap_or_default(),
        networks: networks.into_iter().map(read_network).collect(),
        log_driver: log_driver.map(|json::Driver { name, options }| Driver { name, options }),
        force_update,
        pre_deploy,
        restarts_in_place,
    })
}

/// Shows a task's spec: its first container, and skep's extension as [`json::Pod`].
pub fn show_task(task: &TaskSpec) -> json::TaskSpec {
    json::TaskSpec {
        container_spec: Some(task.containers.first().map(container_spec::show).unwrap_or_default()),
        resources: Some(resources::show(&task.resources, task.containers.first())),
        restart_policy: task.restart.as_ref().map(show_restart),
        placement: Some(show_placement(&task.placement)),
        networks: task
            .networks
            .iter()
            .map(|n| json::NetworkAttachment {
                target: n.target.clone(),
                aliases: n.aliases.clone(),
                driver_opts: n.driver_options.clone(),
            })
            .collect(),
        log_driver: task.log_driver.as_ref().map(|d| json::Driver { name: d.name.clone(), options: d.options.clone() }),
        force_update: task.force_update,
        pod: pod::show(task),
        pre_deploy: task.pre_deploy.clone(),
        restarts_in_place: task.restarts_in_place,
        ..Default::default()
    }
}

fn read_network(network: json::NetworkAttachment) -> NetworkAttachmentSpec {
    let json::NetworkAttachment { target, aliases, driver_opts } = network;
    NetworkAttachmentSpec { target, aliases, driver_options: driver_opts }
}

fn read_restart(restart: json::RestartPolicy) -> Result<RestartPolicy, RequestError> {
    let json::RestartPolicy { condition, delay, max_attempts, window } = restart;
    Ok(RestartPolicy {
        condition: match condition.as_str() {
            "" | "any" => RestartCondition::Any,
            "on-failure" => RestartCondition::OnFailure,
            "none" => RestartCondition::None,
            other => return Err(RequestError::bad_request(format!("invalid RestartCondition: \"{other}\""))),
        },
        delay: delay.map(|n| duration("TaskSpec: restart-delay", n)).transpose()?,
        max_attempts,
        window: window.map(|n| duration("TaskSpec: restart-window", n)).transpose()?,
    })
}

fn show_restart(restart: &RestartPolicy) -> json::RestartPolicy {
    json::RestartPolicy {
        condition: match restart.condition {
            RestartCondition::None => "none",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::Any => "any",
        }
        .into(),
        delay: restart.delay.map(nanos),
        max_attempts: restart.max_attempts,
        window: restart.window.map(nanos),
    }
}

fn read_placement(placement: json::Placement) -> Result<Placement, RequestError> {
    let json::Placement { constraints, preferences, max_replicas, platforms } = placement;
    Ok(Placement {
        constraints,
        preferences: preferences
            .into_iter()
            .filter_map(|json::Preference { spread }| spread)
            .map(|json::Spread { spread_descriptor }| spread_descriptor)
            .collect(),
        max_replicas,
        platforms: platforms
            .into_iter()
            .map(|json::Platform { architecture, os }| Platform { architecture, os })
            .collect(),
    })
}

fn show_placement(placement: &Placement) -> json::Placement {
    json::Placement {
        constraints: placement.constraints.clone(),
        preferences: placement
            .preferences
            .iter()
            .map(|p| json::Preference { spread: Some(json::Spread { spread_descriptor: p.clone() }) })
            .collect(),
        max_replicas: placement.max_replicas,
        platforms: placement
            .platforms
            .iter()
            .map(|p| json::Platform { architecture: p.architecture.clone(), os: p.os.clone() })
            .collect(),
    }
}

#[cfg(test)]
mod tests;
