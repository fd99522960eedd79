//! Findings about routes: a host without a certificate, a renewal that fails, a node whose gateway does not run.

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Finding, Subject};
use skep_proto::model::route::{self, Tls};

use crate::overview::Overview;

pub fn find(overview: &Overview) -> Vec<Finding> {
    let broken =
        overview.nodes.iter().filter(|node| node.is_ready() && !node.node.description.gateway_error.is_empty());
    let of_nodes = broken.map(|node| Finding {
        outcome: Outcome::Failed,
        subject: Subject::Node(node.name().to_owned()),
        topic: "gateway".into(),
        problem: format!("The gateway of {} does not run: {}", node.name(), node.node.description.gateway_error),
        advice: vec![
            Advice::command("On that node, see what has the port", "ss -ltnp"),
            Advice::command("Or leave the node out", format!("skep gateway update --nodes node.id!={}", node.node.id)),
        ],
        since: node.node.meta.updated_at,
        ..Finding::default()
    });
    of_nodes.chain(certificates(overview)).collect()
}

fn certificates(overview: &Overview) -> Vec<Finding> {
    let (mut failing, mut found) = (overview.failing_certificates.clone(), Vec::new());
    for service in overview.services.iter().take_while(|_| !overview.failing_certificates.is_empty()) {
        for route in
            route::of(&service.service.spec.annotations.labels).into_iter().filter(|route| route.tls == Tls::Acme)
        {
            let Some((expires, failure)) = failing.remove(&route.host) else { continue };
            let (host, hours) = (&route.host, expires.since(overview.now).as_secs() / 3600);
            let (outcome, problem) = match hours {
                _ if expires <= overview.now => (Outcome::Failed, format!("{host} has no valid certificate")),
                ..168 => {
                    (Outcome::Failed, format!("The certificate of {host} ends in {hours} hours, and was not renewed"))
                }
                _ => (Outcome::Warning, format!("The certificate of {host} was not renewed")),
            };
            found.push(Finding {
                outcome,
                subject: Subject::Service(service.name().to_owned()),
                topic: format!("certificate-{host}"),
                problem: format!("{problem}: {}", failure.explain(host)),
                advice: vec![
                    Advice::text(
                        "Point the name at the nodes, and open port 80 or 443 to them; skep tries again by itself",
                    ),
                    Advice::command("See the state of all certificates", "skep route ls"),
                ],
                since: failure.since,
                ..Finding::default()
            });
        }
    }
    found
}
