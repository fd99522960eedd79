//! Describes what changes in a namespace.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_proto::model::kube::applied::{AppliedPods, AppliedService};
use skep_proto::model::kube::backends::Listener;
use skep_proto::model::kube::namespace::TargetPort;
use skep_proto::model::kube::selector::Selector;

use crate::fields::{Field, diff};

pub fn changes(old: &AppliedPods, new: &AppliedPods) -> Vec<Field> {
    let shown = |pods: &AppliedPods| {
        let services = pods.services.iter().map(|one| (format!("Service {}", one.service.name), json!(service(one))));
        let labels = pods.labels.iter().map(|(key, value)| (format!("label {key}"), json!(value)));
        Value::Object(services.chain(labels).collect())
    };
    let mut fields = diff(&shown(old), &shown(new));
    if old.policies != new.policies {
        let shown = |pods: &AppliedPods, other: &AppliedPods| {
            let own = pods.policies.iter().filter(|policy| !other.policies.contains(policy));
            let own: Vec<_> = own.map(|policy| format!("one for {}", selected(&policy.pods))).collect();
            (!own.is_empty()).then(|| json!(own.join(", ")))
        };
        fields.push(Field { path: vec!["NetworkPolicy".to_owned()], old: shown(old, new), new: shown(new, old) });
    }
    fields
}

fn service(AppliedService { service, needs_address }: &AppliedService) -> String {
    if !service.external_name.is_empty() {
        return format!("a name of {}", service.external_name);
    }
    let ports = service.ports.iter().map(|port| match &port.target {
        TargetPort::Number(number) if *number == port.port => number.to_string(),
        TargetPort::Number(number) => format!("{}:{number}", port.port),
        TargetPort::Name(name) => format!("{}:{name}", port.port),
    });
    let reach = if *needs_address {
        format!("port {}", ports.into_iter().collect::<Vec<_>>().join(", "))
    } else {
        "addresses".into()
    };
    let frontends: BTreeSet<_> = service
        .frontends
        .iter()
        .map(|frontend| match &frontend.listener {
            Listener::Port(number) => format!(", published as {number}"),
            Listener::Route(address) => format!(", at {address}"),
        })
        .collect();
    let frontends: String = frontends.into_iter().collect();
    format!(
        "{reach} of {}{frontends}",
        if service.selector.is_empty() { "no pods".into() } else { selected(&service.selector) }
    )
}

fn selected(selector: &Selector) -> String {
    let parts = selector.requirements.iter().map(|one| format!("{}={}", one.key, one.values.join("|")));
    if selector.is_empty() { "all pods".to_owned() } else { parts.into_iter().collect::<Vec<_>>().join(",") }
}
