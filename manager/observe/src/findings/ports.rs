//! Published ports that a node leaves to one of its own programs.

use std::collections::BTreeMap;

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};

use super::about_service;
use crate::overview::{NodeOverview, Overview, ServiceOverview, is_live};

/// The worst one of each service: a program such as sshd is on every node.
pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut listeners = BTreeMap::<_, Vec<_>>::new();
    for node in overview.nodes.iter().filter(|node| node.is_ready()) {
        for own in &node.node.description.listeners {
            listeners.entry(Some(own.port)).or_default().push((node, own));
        }
    }
    let of_service = |service: &ServiceOverview| {
        let pairs = service.service.endpoint.ports.iter().flat_map(|port| {
            // The program is then the service's own pod, which gets the clients either way.
            let is_own = move |node: &NodeOverview| {
                let mut tasks = service.tasks.iter().filter(|task| is_live(task) && task.node == Some(node.node.id));
                port.published == Some(port.target) && tasks.any(|task| task.spec.has_host_relay())
            };
            let contesting = listeners
                .get(&port.published)
                .into_iter()
                .flatten()
                .filter(move |(node, own)| own.contests(port) && !is_own(node));
            contesting.map(|(node, own)| (own.blocks(port), node, own))
        });
        let (blocks, node, own) = pairs.min_by_key(|(blocks, ..)| !blocks)?;
        Some(Finding {
            outcome: if blocks { Outcome::Failed } else { Outcome::Warning },
            topic: "port".into(),
            problem: format!("{} does not get its port where {}", service.name(), own.describe(node.name())),
            cause: "A node never takes clients from one of its own programs.".into(),
            advice: vec![
                Advice::text("Publish another port, or one address only"),
                Advice::command(
                    "Or find the program on that node, and move it",
                    format!("ss -ltunp sport = :{}", own.port),
                ),
            ],
            since: service.service.meta.updated_at.max(node.node.meta.updated_at),
            ..about_service(Code::PortTaken, service)
        })
    };
    overview.services.iter().filter_map(of_service).collect()
}
