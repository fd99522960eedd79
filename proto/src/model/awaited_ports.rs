//! When a task without a health check is ready.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Dialect, ServiceSpec};
use crate::labels::START_TIMEOUT_LABEL;
use crate::settings::{self, Value};

/// The ports that a task without a health check must accept connections on before it counts as running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitedPorts {
    pub ports: Vec<u16>,
    /// From its start.
    pub timeout: Duration,
    /// Those among them that a healthy task must accept connections on too: its check may only look at loopback.
    pub published: Vec<u16>,
}

impl AwaitedPorts {
    /// Those of its routes, and during an update those that accepted before. Pods are ready as Kubernetes defines it.
    pub fn of(spec: &ServiceSpec, is_updating: bool) -> Option<Self> {
        let published = match &spec.update {
            Some(update) if is_updating => update.awaited_ports.clone(),
            Some(_) | None => Vec::new(),
        };
        let labels = &spec.annotations.labels;
        if (!spec.has_routes() && published.is_empty()) || spec.dialect() == Dialect::Kubernetes || spec.mode.is_job() {
            return None;
        }
        let Ok(Some(Value::Duration(timeout))) = settings::read(labels, START_TIMEOUT_LABEL) else { return None };
        let forwarded = spec.forwarded_routes();
        let ports = BTreeSet::from_iter(forwarded.map(|route| route.port).chain(published.iter().copied()));
        (!ports.is_empty() && !timeout.is_zero()).then(|| Self {
            ports: ports.into_iter().collect(),
            timeout,
            published,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::OBJECT_LABEL;
    use crate::model::pre_deploy::tests::service;

    #[test]
    fn a_task_is_awaited_on_each_port_that_a_route_forwards_to() {
        let awaited = |labels: &[(&str, &str)]| {
            AwaitedPorts::of(&service(labels), false).map(|awaited| (awaited.ports, awaited.timeout.as_secs()))
        };
        let route = ("skep.route", "a.test -> 3000, b.test -> 3000, c.test -> 81");
        assert_eq!(awaited(&[route]), Some((vec![81, 3000], 180)));
        assert_eq!(awaited(&[route, ("skep.start-timeout", "10m")]), Some((vec![81, 3000], 600)));
        assert_eq!(awaited(&[route, ("skep.start-timeout", "0s")]), None);
        assert_eq!(awaited(&[route, ("skep.route.redirect-to", "https://d.test")]), None);
        assert_eq!(awaited(&[route, (OBJECT_LABEL, "Deployment shop/web")]), None);
        assert_eq!(awaited(&[]), None);
    }
}
