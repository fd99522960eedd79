//! Findings about routes: a host without a certificate, a renewal that fails, a route that lacks something, a node
//! whose gateway does not run.

use std::collections::BTreeSet;

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object, Subject};
use skep_proto::model::gateway::CertificateStatus;
use skep_proto::model::route::Tls;
use skep_proto::model::route::ingress::IngressRoutes;

use super::outage::GRACE;
use super::{about_node, about_service};
use crate::overview::Overview;

pub fn find(overview: &Overview) -> Vec<Finding> {
    let broken =
        overview.nodes.iter().filter(|node| node.is_ready() && !node.node.description.gateway_error.is_empty());
    let of_nodes = broken.map(|node| Finding {
        outcome: Outcome::Failed,
        topic: "gateway".into(),
        problem: format!("The gateway of {} does not run: {}", node.name(), node.node.description.gateway_error),
        advice: vec![
            Advice::command("On that node, see what has the port", "ss -ltnp"),
            Advice::command("Or leave the node out", format!("skep gateway update --nodes node.id!={}", node.node.id)),
        ],
        since: node.node.meta.updated_at,
        ..about_node(Code::GatewayDown, node)
    });
    let of_routes = own_certificates(overview).chain(closed_routes(overview)).chain(ignored_guards(overview));
    of_nodes
        .chain(certificates(overview))
        .chain(revocations(overview))
        .chain(of_routes)
        .chain(unreadable_routes(overview))
        .collect()
}

/// One for each service, and for each fault of a namespace's Ingresses: a thousand routes may lack the same Secret.
fn closed_routes(overview: &Overview) -> impl Iterator<Item = Finding> {
    let mut seen = BTreeSet::new();
    let documents = &overview.ingress_routes;
    // The path of a removed service is closed on purpose.
    overview.routes.iter().filter(|status| status.removed_service.is_empty()).filter_map(move |status| {
        let why = status.why_closed()?;
        let cause = match status.ingress.split_once('/') {
            Some((namespace, _)) if !status.problem.is_empty() => (namespace, &status.problem),
            Some(_) | None => (status.service.as_str(), &status.ingress),
        };
        if !seen.insert(cause) {
            return None;
        }
        let path = format!("{}{}", Kind::Routes.prefix(), status.ingress);
        let since = documents.iter().find(|document| document.path == path).map(|document| document.meta.updated_at);
        // The service of a new workload is created a moment after the routes.
        if status.problem.is_empty() && since.is_none_or(|since| overview.now.since(since) < GRACE) {
            return None;
        }
        let (subject, advice) = match status.ingress.split_once('/') {
            Some((namespace, name)) => {
                let describe = format!("kubectl describe ingress -n {} {}", quote(namespace), quote(name));
                (Subject::Cluster, Advice::command("Add what it lacks, or delete the Ingress", describe))
            }
            None => (Subject::Service(status.service.clone()), Advice::text("Add or correct what the route lacks")),
        };
        Some(Finding {
            outcome: Outcome::Failed,
            subject,
            topic: format!("routes-{}", status.ingress),
            problem: format!("The route {} answers 503: {why}", status.route),
            advice: vec![advice],
            since: since.unwrap_or_default(),
            ..Finding::new(Code::RouteClosed, Object::Route(status.route.clone()))
        })
    })
}

fn unreadable_routes(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.services.iter().filter_map(|service| {
        let fault = service.service.spec.routing().fault.as_ref()?;
        Some(Finding {
            outcome: Outcome::Failed,
            topic: "routes-unreadable".into(),
            problem: format!("The routes of {} are not served: {fault}", service.name()),
            advice: vec![Advice::text("Correct or remove the label")],
            since: service.service.meta.updated_at,
            ..about_service(Code::RoutesUnreadable, service)
        })
    })
}

fn ignored_guards(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.ingress_routes.iter().filter_map(|document| {
        let IngressRoutes { ignored_guard, .. } = document.read().ok()?;
        let name = format!("{}/{}", document.namespace(), document.name());
        (!ignored_guard.is_empty()).then(|| Finding {
            outcome: Outcome::Failed,
            topic: format!("routes-guard-{name}"),
            problem: format!("The Ingress {name} may be open to anybody: {ignored_guard}"),
            advice: vec![Advice::text("Replace it by a guard that skep has (docs/deploy/routes.md), or remove it")],
            since: document.meta.updated_at,
            ..Finding::new(Code::IngressGuardIgnored, Object::Document(format!("ingresses.networking.k8s.io/{name}")))
        })
    })
}

/// Nobody renews a certificate that comes from a secret.
fn own_certificates(overview: &Overview) -> impl Iterator<Item = Finding> {
    let mut seen = BTreeSet::new();
    overview.routes.iter().filter_map(move |status| {
        let CertificateStatus { host, expires, error, .. } =
            status.certificate.as_ref().filter(|one| one.source == "secret" && seen.insert(&one.host))?;
        let hours = expires.unwrap_or_default().since(overview.now).as_secs() / 3600;
        let is_valid = error.is_empty() && expires.is_some_and(|end| end > overview.now);
        let code = if is_valid { Code::CertificateExpiring } else { Code::CertificateInvalid };
        let (outcome, problem) = match hours {
            _ if !error.is_empty() => (Outcome::Failed, format!("{host} has no valid certificate: {error}")),
            _ if !is_valid => (Outcome::Failed, format!("The certificate of {host} has expired")),
            ..72 => (Outcome::Failed, format!("The certificate of {host} ends in {hours} hours")),
            72..336 => (Outcome::Warning, format!("The certificate of {host} ends in {} days", hours / 24)),
            _ => return None,
        };
        Some(Finding {
            outcome,
            subject: Subject::Service(status.service.clone()),
            topic: format!("certificate-{host}"),
            problem,
            cause: "It comes from a secret, so skep does not renew it.".into(),
            advice: vec![
                Advice::text("Give the route a secret with a new certificate"),
                Advice::text("Or let skep order one: remove the option tls, or delete the Secret of the Ingress"),
            ],
            ..Finding::new(code, Object::Certificate(host.clone()))
        })
    })
}

fn revocations(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.failing_revocations.iter().map(|(host, failure)| Finding {
        outcome: Outcome::Failed,
        topic: format!("revocation-{host}"),
        problem: format!("An earlier certificate of {host} is not revoked yet: {}", failure.reason),
        advice: vec![Advice::command("Try again now", format!("skep route retry {}", quote(host)))],
        since: failure.since,
        ..Finding::new(Code::CertificateNotRevoked, Object::Certificate(host.clone()))
    })
}

fn certificates(overview: &Overview) -> Vec<Finding> {
    let mut failing = overview.failing_certificates.clone();
    let mut found = Vec::new();
    for service in overview.services.iter().take_while(|_| !overview.failing_certificates.is_empty()) {
        for route in service.service.routes().iter().filter(|route| route.tls == Tls::Acme) {
            let Some((expires, failure)) = failing.remove(&route.host) else { continue };
            let host = &route.host;
            let hours = expires.since(overview.now).as_secs() / 3600;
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
                cause: if expires.0 == 0 { "Until its first one, the site answers over plain HTTP." } else { "" }
                    .into(),
                advice: vec![
                    Advice::text(if route.needs_dns() {
                        "Check the settings for DNS-01 in `skep gateway inspect`; skep tries again by itself"
                    } else {
                        "Point the name at the nodes, and open port 80 or 443 to them; skep tries again by itself"
                    }),
                    Advice::command("Try again now", format!("skep route retry {}", quote(host))),
                    Advice::command("See the state of all certificates", "skep route ls"),
                ],
                since: failure.since,
                ..Finding::new(Code::CertificateOrderFailed, Object::Certificate(host.clone()))
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::model::gateway::RouteStatus;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn problems(routes: impl Fn(&Overview) -> Vec<RouteStatus>) -> Vec<(Outcome, String)> {
        let mut overview = Sample::new(&["m1"]).overview();
        overview.routes = routes(&overview);
        find(&overview).into_iter().map(|finding| (finding.outcome, finding.problem)).collect()
    }

    #[test]
    fn a_certificate_from_a_secret_is_watched() {
        let ending_in = |days: u64| {
            problems(|overview| {
                let expires = Some(overview.now.after(Duration::from_secs(days * 24 * 3600)));
                let status =
                    CertificateStatus { host: "a.test".into(), source: "secret".into(), expires, ..Default::default() };
                vec![RouteStatus { certificate: Some(status), ..RouteStatus::default() }; 2]
            })
        };
        assert_eq!(ending_in(14), []);
        assert_eq!(ending_in(13), [(Outcome::Warning, "The certificate of a.test ends in 13 days".into())]);
        assert_eq!(ending_in(0), [(Outcome::Failed, "The certificate of a.test has expired".into())]);
    }

    #[test]
    fn an_ingress_that_lacks_something_is_named_once() {
        let route = "a.test/admin".into();
        let ingress = "shop/admin".into();
        let problem = "there is no Secret users".into();
        let status = RouteStatus { route, ingress, problem, ..RouteStatus::default() };
        let text = "The route a.test/admin answers 503: for the Ingress shop/admin, there is no Secret users";
        let other = RouteStatus { ingress: "shop/other".into(), ..status.clone() };
        assert_eq!(problems(|_| vec![status.clone(), status.clone(), other.clone()]), [(Outcome::Failed, text.into())]);
    }

    #[test]
    fn a_failed_revocation_is_a_finding_without_any_route() {
        let mut overview = Sample::new(&["m1"]).overview();
        overview.failing_revocations.entry("a.test".into()).or_default().reason = "no answer".into();
        assert_eq!(find(&overview)[0].problem, "An earlier certificate of a.test is not revoked yet: no answer");
    }
}
