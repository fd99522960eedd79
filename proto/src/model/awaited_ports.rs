//! When a task is ready, apart from its health check.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::route::{Route, TaskProtocol, Tls};
use super::{Dialect, ServiceSpec};
use crate::labels::{JUDGE_ANSWERS_LABEL, START_TIMEOUT_LABEL};
use crate::settings::{self, Value};

/// The pages of one service that are asked for.
const MAX_PAGES: usize = 4;

/// The ports that a task without a health check must accept connections on before it counts as running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitedPorts {
    pub ports: Vec<u16>,
    /// From its start.
    pub timeout: Duration,
    /// Those among them that a healthy task must accept connections on too: its check may only look at loopback.
    pub published: Vec<u16>,
    /// Those that it must answer without an error of the server.
    pub pages: Vec<Page>,
}

/// The first page of a route, as the gateway would ask a task for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Page {
    /// See [`Route::address`].
    pub route: String,
    pub port: u16,
    pub host: String,
    pub path: String,
    /// Visitors come by HTTPS.
    pub is_secure: bool,
}

impl Page {
    /// Those of a service whose updates are judged by its answers.
    pub fn all(spec: &ServiceSpec) -> impl Iterator<Item = Self> {
        let is_judged = spec.is_judged_by_answers();
        let routes = spec.forwarded_routes().filter(move |route| is_judged && route.protocol == TaskProtocol::Http);
        routes.take(MAX_PAGES).map(Self::of)
    }

    fn of(route: &Route) -> Self {
        let path = if route.strips_path || route.path.is_empty() { "/" } else { &route.path };
        Self {
            route: route.address(),
            port: route.port,
            host: if route.host.is_empty() { "localhost".to_owned() } else { route.host.replacen('*', "www", 1) },
            path: path.to_owned(),
            is_secure: route.tls != Tls::None,
        }
    }
}

impl ServiceSpec {
    /// Swarm and Kubernetes look at processes and checks alone.
    pub fn is_judged_by_answers(&self) -> bool {
        let is_off = self.annotations.labels.get(JUDGE_ANSWERS_LABEL).is_some_and(|value| value == "false");
        self.task.restarts_in_place && self.has_routes() && !is_off
    }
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
        let ports: BTreeSet<_> = forwarded.map(|route| route.port).chain(published.iter().copied()).collect();
        (!ports.is_empty() && !timeout.is_zero()).then(|| Self {
            ports: ports.into_iter().collect(),
            timeout,
            published,
            pages: Vec::new(),
        })
    }

    /// For a task that an update has made.
    #[must_use]
    pub fn with_pages(self, spec: &ServiceSpec) -> Self {
        let pages = spec.update.iter().flat_map(|update| &update.awaited_pages);
        Self { pages: pages.filter(|page| Page::all(spec).any(|own| own == **page)).cloned().collect(), ..self }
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
