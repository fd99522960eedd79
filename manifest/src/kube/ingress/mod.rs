//! `networking.k8s.io/v1` Ingress. Its rules become [`labels`] for routes on the workloads behind its Services.

mod annotations;
mod filters;
pub mod labels;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::ENFORCED_ANNOTATION;
use skep_proto::model::route::RouteAddress;
use skep_proto::settings::foreign_guards;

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
    /// By host, which is empty for all: the position of its entry, and the Secret with its certificate, if any.
    tls: BTreeMap<String, (usize, String)>,
    options: Options,
    /// A mistake in a stored one, whose rules then stay closed.
    fault: Option<String>,
    /// It has a guard, and a class that the gateway does not serve.
    is_foreign: bool,
}

#[derive(Debug, Clone)]
struct Rule {
    host: String,
    path: String,
    is_exact: bool,
    strips_path: bool,
    /// A Service, and the name or the number of one of its ports.
    service: String,
    port: TargetPort,
    location: SourceLocation,
    address: RouteAddress,
    /// For `from-to-www-redirect`: the position and the host of the rule to which it redirects.
    redirects: Option<(usize, String)>,
}

/// Whether the gateway serves an Ingress of this class. A `stored` IngressClass decides.
pub fn is_served_class(class: &str, stored: &BTreeMap<String, bool>) -> bool {
    stored.get(class).copied().unwrap_or(CLASSES.contains(&class))
}

/// That an Ingress refuses some clients, in skep or in the controller of its class.
#[derive(Debug)]
pub struct IngressGuard {
    /// The name of the Secret with its users.
    pub users: Option<String>,
}

impl IngressGuard {
    pub fn of(annotations: BTreeMap<String, String>) -> Option<Self> {
        let is_foreign = annotations.keys().any(|key| foreign_guards::is_annotation(key));
        let options = annotations::read(&Meta { annotations, ..Meta::default() }, &mut Problems::new());
        let users = options.users.as_ref().and_then(|users| users.rsplit('/').next()).map(str::to_owned);
        (is_foreign || options.has_guard()).then_some(Self { users })
    }
}

/// `None` for one that is for another controller, unless it has a guard: its paths must not fall to an open route.
pub fn read(node: &Node, mut meta: Meta, classes: &BTreeMap<String, bool>, problems: &mut Problems) -> Option<Ingress> {
    let Some(spec) = node.get("spec") else {
        problems.add(meta.location, "the Ingress has no spec");
        return None;
    };
    let was_foreign = meta.annotations.remove(ENFORCED_ANNOTATION).is_some();
    let class = spec.get("ingressClassName").and_then(|class| class.as_text());
    let class = class.or(meta.annotations.get("kubernetes.io/ingress.class").map(String::as_str)).unwrap_or_default();
    if is_served_class(class, classes) {
        let mut ingress = read_spec(spec, meta, problems);
        // Its own controller has enforced the guard, until that class was deleted.
        if was_foreign && !ingress.options.ignored_guard.is_empty() {
            ingress.fault = Some(std::mem::take(&mut ingress.options.ignored_guard));
        }
        return Some(ingress);
    }
    let mut fault = "its class belongs to another controller".to_owned();
    if !classes.contains_key(class) {
        fault = format!("its class {class} is not skep, nginx or traefik");
        problems.warn(meta.location, format!("the Ingress has no effect: {fault}"));
    }
    let has_foreign_guard = meta.annotations.keys().any(|key| foreign_guards::is_annotation(key));
    let mut ingress = read_spec(spec, meta, &mut Problems::new());
    ingress.options.ignored_guard.clear();
    let is_guarded = has_foreign_guard || ingress.options.has_guard();
    is_guarded.then_some(Ingress { fault: Some(fault), is_foreign: true, ..ingress })
}

fn read_spec(spec: &Node, meta: Meta, problems: &mut Problems) -> Ingress {
    let before = problems.all().len();
    let options = annotations::read(&meta, problems);
    let (rules, tls) = Default::default();
    let mut ingress = Ingress { options, meta, rules, tls, fault: None, is_foreign: false };
    check_keys(spec, "an Ingress", &["ingressClassName", "defaultBackend", "tls", "rules"], problems);
    for (position, one) in list(spec, "tls", problems).iter().enumerate() {
        check_keys(one, "tls of an Ingress", &["hosts", "secretName"], problems);
        let hosts = one.get("hosts").map(|hosts| texts(hosts, "hosts", problems)).unwrap_or_default();
        let secret = word(one, "secretName", problems);
        for host in if hosts.is_empty() { vec![String::new()] } else { hosts } {
            ingress.tls.entry(host).or_insert_with(|| (position, secret.clone()));
        }
    }
    if ingress.options.has_tls {
        ingress.tls.entry(String::new()).or_insert((usize::MAX, String::new()));
    }
    for rule in list(spec, "rules", problems) {
        check_keys(rule, "a rule of an Ingress", &["host", "http"], problems);
        let host = word(rule, "host", problems);
        for path in rule.get("http").map(|http| list(http, "paths", problems)).unwrap_or_default() {
            ingress.read_path(&host, path, problems);
        }
    }
    ingress.rules.extend(spec.get("defaultBackend").and_then(|backend| read_backend(backend, problems)));
    if ingress.options.route.contains_key("redirect-root") && !ingress.rules.iter().any(Rule::is_root) {
        problems.warn(ingress.meta.location, "app-root has no effect without a rule for the path /");
    }
    ingress.add_redirects();
    for rule in std::mem::take(&mut ingress.rules) {
        let address = ingress.address_of(&rule);
        _ = address.clone().and_then(|_| ingress.check(&rule)).map_err(|why| problems.add(rule.location, why));
        ingress.rules.extend(address.map(|address| Rule { address, ..rule }));
    }
    ingress.fault = problems.all().get(before).map(|problem| problem.message.clone());
    ingress
}

impl Ingress {
    pub fn serves(&self, address: &RouteAddress) -> bool {
        !self.is_foreign && self.rules.iter().any(|rule| rule.address == *address)
    }

    /// Adds a rule for the other form of each host, unless the Ingress serves that too.
    fn add_redirects(&mut self) {
        let own = self.rules.iter().filter(|rule| rule.is_root() && !rule.is_exact);
        let mut hosts: BTreeSet<_> = own.map(|rule| rule.host.clone()).collect();
        let named =
            self.rules.iter().enumerate().filter(|(_, rule)| self.options.redirects_www && !rule.host.is_empty());
        let redirect = |(position, rule): (usize, &Rule)| {
            let host = rule.host.strip_prefix("www.").map_or_else(|| format!("www.{}", rule.host), str::to_owned);
            let (path, is_exact, strips_path) = Default::default();
            let redirects = Some((position, rule.host.clone()));
            hosts.insert(host.clone()).then(|| Rule { host, path, is_exact, strips_path, redirects, ..rule.clone() })
        };
        let redirects: Vec<_> = named.filter_map(redirect).collect();
        self.rules.extend(redirects);
    }

    fn read_path(&mut self, host: &str, node: &Node, problems: &mut Problems) {
        check_keys(node, "a path of an Ingress", &["path", "pathType", "backend"], problems);
        let written = word(node, "path", problems);
        let kind = word(node, "pathType", problems);
        if !["Exact", "Prefix", "ImplementationSpecific"].contains(&kind.as_str()) {
            problems.add(node.location, format!("pathType is Exact, Prefix or ImplementationSpecific, not {kind:?}"));
        }
        let is_plain = |(path, _): &(&str, bool)| (path.is_empty() || path.starts_with('/')) && !path.contains(',');
        let Some((path, strips_path)) = self.options.prefix(&written).filter(is_plain) else {
            let text =
                "skep matches paths that begin with / and have no pattern, and rewrite-target can only strip a prefix";
            return problems.add(node.location, format!("the path {written:?} is not supported: {text}"));
        };
        if self.options.is_guarded_pattern(&written) {
            let text =
                format!("the guard of the pattern {written} would miss paths like {path}x: end it with (/|$)(.*)");
            problems.refuse_if_new(node.location, text.clone());
            self.options.ignored_guard = text;
        }
        let Some(backend) = node.get("backend") else { return problems.add(node.location, "the path has no backend") };
        let host = host.to_owned();
        let path = path.to_owned();
        let is_exact = kind == "Exact";
        self.rules.extend(read_backend(backend, problems).map(|rule| Rule {
            host,
            path,
            is_exact,
            strips_path,
            ..rule
        }));
    }
}

impl Rule {
    fn is_root(&self) -> bool {
        self.path.trim_end_matches('/').is_empty()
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
    let (host, path, is_exact, strips_path, address, redirects) = Default::default();
    Some(Rule {
        host,
        path,
        is_exact,
        strips_path,
        service: word(service, "name", problems),
        port,
        location: node.location,
        address,
        redirects,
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
