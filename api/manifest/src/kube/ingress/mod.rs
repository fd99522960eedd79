//! `networking.k8s.io/v1` Ingress. Its rules become [`labels`] for routes on the workloads behind its Services.

mod annotations;
pub mod labels;
#[cfg(test)]
mod tests;

use skep_proto::model::route;

use self::annotations::Options;
use super::meta::Meta;
use super::service::{TargetPort, port_number};
use super::unread_keys::UnreadKeys;
use crate::decode::{entries, items, text, texts};
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

/// Charts name the controller that their authors had.
const CLASSES: [&str; 4] = ["", "skep", "nginx", "traefik"];

#[derive(Debug)]
pub struct Ingress {
    pub meta: Meta,
    rules: Vec<Rule>,
    /// Hosts, and the Secret with their certificate, which may be empty.
    tls: Vec<(Vec<String>, String)>,
    options: Options,
}

#[derive(Debug)]
struct Rule {
    host: String,
    path: String,
    is_exact: bool,
    strips_path: bool,
    /// A Service, and the name or the number of one of its ports.
    service: String,
    port: TargetPort,
    location: SourceLocation,
}

/// `None` for one that has a mistake or is for another controller.
pub fn read(node: &Node, meta: Meta, problems: &mut Problems) -> Option<Ingress> {
    let (before, Some(spec)) = (problems.count(), node.get("spec")) else {
        problems.add(meta.location, "the Ingress has no spec");
        return None;
    };
    let class = spec.get("ingressClassName").and_then(|class| class.as_text());
    let class = class.or(meta.annotations.get("kubernetes.io/ingress.class").map(String::as_str)).unwrap_or_default();
    if !CLASSES.contains(&class) {
        problems
            .warn(meta.location, format!("the Ingress has no effect: its class {class} is not skep, nginx or traefik"));
        return None;
    }
    let mut ingress = Ingress { options: annotations::read(&meta, problems), meta, rules: Vec::new(), tls: Vec::new() };
    check_keys(spec, "an Ingress", &["ingressClassName", "defaultBackend", "tls", "rules"], problems);
    for one in list(spec, "tls", problems) {
        check_keys(one, "tls of an Ingress", &["hosts", "secretName"], problems);
        let hosts = one.get("hosts").map(|hosts| texts(hosts, "hosts", problems)).unwrap_or_default();
        ingress.tls.push((hosts, word(one, "secretName", problems)));
    }
    for rule in list(spec, "rules", problems) {
        check_keys(rule, "a rule of an Ingress", &["host", "http"], problems);
        let host = word(rule, "host", problems);
        for path in rule.get("http").map(|http| list(http, "paths", problems)).unwrap_or_default() {
            ingress.read_path(&host, path, problems);
        }
    }
    ingress.rules.extend(spec.get("defaultBackend").and_then(|backend| read_backend(backend, problems)));
    for rule in &ingress.rules {
        let mut trial = ingress.route(rule, "trial", 80);
        trial.insert(labels::key("trial", "group"), "trial".into());
        trial.insert(labels::key("trial", "tls"), "none".into());
        _ = route::read(&trial)
            .map_err(|why| problems.add(rule.location, why.replace("the label skep.route.trial", "the rule")));
    }
    (problems.count() == before).then_some(ingress)
}

impl Ingress {
    fn read_path(&mut self, host: &str, node: &Node, problems: &mut Problems) {
        check_keys(node, "a path of an Ingress", &["path", "pathType", "backend"], problems);
        let (written, kind) = (word(node, "path", problems), word(node, "pathType", problems));
        if !["Exact", "Prefix", "ImplementationSpecific"].contains(&kind.as_str()) {
            problems.add(node.location, format!("pathType is Exact, Prefix or ImplementationSpecific, not {kind:?}"));
        }
        let is_plain = |(path, _): &(&str, bool)| (path.is_empty() || path.starts_with('/')) && !path.contains(',');
        let Some((path, strips_path)) = self.options.prefix(&written).filter(is_plain) else {
            let text =
                "skep matches paths that begin with / and have no pattern, and rewrite-target can only strip a prefix";
            return problems.add(node.location, format!("the path {written:?} is not supported: {text}"));
        };
        let Some(backend) = node.get("backend") else { return problems.add(node.location, "the path has no backend") };
        let (host, path, is_exact) = (host.to_owned(), path.to_owned(), kind == "Exact");
        self.rules.extend(read_backend(backend, problems).map(|rule| Rule {
            host,
            path,
            is_exact,
            strips_path,
            ..rule
        }));
    }
}

/// As a rule for all hosts and paths.
fn read_backend(node: &Node, problems: &mut Problems) -> Option<Rule> {
    let service = node.get("service");
    let port = service.and_then(|service| service.get("port")).and_then(|port| match port.get("number") {
        Some(number) => port_number(number, "number", problems).map(TargetPort::Number),
        None => Some(TargetPort::Name(text(port.get("name")?, "name", problems))),
    });
    let Some((service, port)) = service.zip(port) else {
        problems.add(node.location, "a backend needs service.name, and service.port with a number or a name");
        return None;
    };
    let (host, path, is_exact, strips_path) = Default::default();
    Some(Rule {
        host,
        path,
        is_exact,
        strips_path,
        service: word(service, "name", problems),
        port,
        location: node.location,
    })
}

pub(super) fn word(node: &Node, key: &str, problems: &mut Problems) -> String {
    node.get(key).map(|value| text(value, key, problems)).unwrap_or_default()
}

pub(super) fn list<'a>(node: &'a Node, key: &str, problems: &mut Problems) -> &'a [std::rc::Rc<Node>] {
    node.get(key).map(|value| items(value, key, problems)).unwrap_or_default()
}

pub(super) fn check_keys(node: &Node, what: &'static str, known: &[&'static str], problems: &mut Problems) {
    for field in entries(node, what, problems).iter().filter(|field| !known.contains(&field.key.as_str())) {
        UnreadKeys { what, known, refused: &[], ignored: &[] }.report(field, problems);
    }
}
