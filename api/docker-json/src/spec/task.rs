//! Tasks in the API's format.

use std::collections::BTreeMap;

use skep_backend::swarm::TaskView;

use super::{network, service};
use crate::time::rfc3339;
use crate::types::{ObjectVersion, task as json};

pub fn show(view: &TaskView) -> json::Task {
    let task = &view.task;
    let container = view.container.or(view.vitals.container);
    let named = container.is_some() || task.status.exit_code.is_some();
    json::Task {
        id: task.id.to_string(),
        meta: task.meta.into(),
        name: String::new(),
        labels: BTreeMap::new(),
        spec: service::show_task(&task.spec),
        service_id: task.service.map(|id| id.to_string()).unwrap_or_default(),
        // For clients, the slots of a job start at 0.
        slot: if view.job_iteration.is_some() { task.slot.saturating_sub(1) } else { task.slot },
        node_id: task.node.map(|id| id.to_string()).unwrap_or_default(),
        status: json::TaskStatus {
            timestamp: rfc3339(task.status.at),
            state: task.status.state.as_str().to_owned(),
            message: task.status.description().into_owned(),
            err: task.status.error(),
            reason: task.status.reason.clone(),
            stopped: task.is_stopped() && !task.status.state.is_terminal(),
            container_status: named.then(|| json::ContainerStatus {
                container_id: container.map(|id| id.to_string()).unwrap_or_default(),
                pid: view.vitals.pid,
                exit_code: task.status.exit_code.unwrap_or(0),
            }),
            port_status: json::PortStatus { ports: task.status.host_ports.iter().map(service::show_port).collect() },
        },
        desired_state: view.desired().as_str().to_owned(),
        job_iteration: view.job_iteration.map(|index| ObjectVersion { index }),
        networks_attachments: task
            .attachments
            .iter()
            .filter_map(|attachment| {
                let network = view.networks.iter().find(|n| n.id == attachment.network)?;
                Some(json::Attachment {
                    network: network::show_inside_task(network),
                    addresses: attachment.addresses.iter().map(ToString::to_string).collect(),
                })
            })
            .collect(),
    }
}
