//! The routes that Ingresses give to a workload.

use std::collections::BTreeMap;

use skep_proto::labels::ROUTE_LABEL;
use skep_proto::model::FileKind;
use skep_proto::model::{Labels, route};
use skep_proto::settings::{Object, normalise};

use super::{Ingress, Rule};
use crate::kube::object::Objects;
use crate::kube::pod::Pod;
use crate::kube::service::{Service, ServicePort, TargetPort};
use crate::kube::uses::{check_size, declared_file};
use crate::problem::Problems;
use crate::stack::DeclaredFile;

/// The routes of one workload so far.
pub struct Routes<'a> {
    pub objects: &'a Objects,
    pub stack: &'a str,
    pub labels: Labels,
    /// The secrets that they use.
    pub files: Vec<DeclaredFile>,
}

pub fn key(name: &str, option: &str) -> String {
    format!("{ROUTE_LABEL}.{name}.{option}")
}

/// Reports rules that lead nowhere, or to a host and path that another rule has.
pub fn check(objects: &Objects, problems: &mut Problems) {
    let mut owners = BTreeMap::new();
    for ingress in &objects.ingresses {
        for rule in &ingress.rules {
            let is_named = |service: &&Service| {
                service.meta.namespace == ingress.meta.namespace && service.meta.name == rule.service
            };
            if objects.services.iter().find(is_named).and_then(|service| rule.port_of(service)).is_none() {
                problems
                    .add_missing(rule.location, format!("the files have no Service {} with this port", rule.service));
            }
            let address = (&rule.host, rule.path.trim_end_matches(|c| c == '/' && !rule.is_exact), rule.is_exact);
            let is_canary = ingress.options.route.contains_key("weight");
            if let Some(owner) = owners.insert((address, is_canary), &ingress.meta.name) {
                problems.add(rule.location, format!("the Ingress {owner} has a rule for this host and path already"));
            }
        }
    }
}

impl Routes<'_> {
    /// `services` are those that select the workload's pods.
    pub fn add_all(&mut self, services: &[&Service], pod: &Pod, problems: &mut Problems) {
        let objects = self.objects;
        for ingress in &objects.ingresses {
            for (at, rule) in ingress.rules.iter().enumerate() {
                let is_named = |service: &&&Service| {
                    service.meta.namespace == ingress.meta.namespace && service.meta.name == rule.service
                };
                let port = services.iter().find(is_named).and_then(|service| match &rule.port_of(service)?.target {
                    TargetPort::Number(number) => Some(*number),
                    TargetPort::Name(name) => pod.ports.iter().find(|own| own.name == *name).map(|own| own.number),
                });
                let Some(port) = port else { continue };
                let name = format!("{}_{}", ingress.meta.name.replace('.', "_"), at + 1);
                self.add(ingress, rule, &name, ingress.route(rule, &name, port), problems);
                let is_first = ingress.rules.iter().position(|other| other.host == rule.host) == Some(at);
                if ingress.options.redirects_www && is_first && !rule.host.is_empty() {
                    self.add_redirect(ingress, rule, &format!("{name}_www"), problems);
                }
            }
        }
    }

    fn add_redirect(&mut self, ingress: &Ingress, rule: &Rule, name: &str, problems: &mut Problems) {
        let host = rule.host.strip_prefix("www.").map_or_else(|| format!("www.{}", rule.host), str::to_owned);
        let scheme = if ingress.secret_for(&rule.host).is_some() { "https" } else { "http" };
        let labels = [
            (format!("{ROUTE_LABEL}.{name}"), host.clone()),
            (key(name, "redirect-to"), format!("{scheme}://{}", rule.host)),
        ];
        let other = Rule { host, path: String::new(), service: String::new(), port: rule.port.clone(), ..*rule };
        self.add(ingress, &other, name, labels.into(), problems);
    }

    /// Adds what depends on Secrets. A route that is not valid then is left out, so that its workload is not affected.
    fn add(
        &mut self,
        ingress: &Ingress,
        rule: &Rule,
        name: &str,
        mut own: Labels,
        problems: &mut Problems,
    ) -> Option<()> {
        let (namespace, mut files) = (&ingress.meta.namespace, Vec::new());
        own.insert(key(name, "group"), format!("{}/{namespace}", self.stack));
        let mut secret = |object: &str, entry: &str, problems: &mut Problems| {
            let data = self.objects.data(FileKind::Secret, namespace, object)?;
            let (content, location) = data.values.get(entry).filter(|(content, _)| !content.0.is_empty())?;
            check_size(FileKind::Secret, content, (object, entry), *location, problems).then_some(())?;
            let file = declared_file(
                (FileKind::Secret, self.stack),
                (namespace, object, entry),
                data.names.get(entry).cloned(),
                *location,
            );
            files.push(DeclaredFile { content: Some((**content).clone()), ..file });
            files.last().map(|file| file.name.clone())
        };
        let pair = |object: &str, problems: &mut Problems| {
            secret(object, "tls.crt", problems).zip(secret(object, "tls.key", problems))
        };
        match ingress.secret_for(&rule.host).map(|object| { pair }(object, problems)) {
            Some(Some((chain, private))) => own.extend([(key(name, "tls"), chain), (key(name, "tls-key"), private)]),
            // As cert-manager would fill the Secret.
            Some(None) => {}
            None => drop(own.entry(key(name, "tls")).or_insert_with(|| "none".into())),
        }
        if let Some(object) = &ingress.options.users {
            let Some(users) = secret(object, "auth", problems) else {
                problems
                    .add_missing(ingress.meta.location, format!("the files have no Secret {object} with the key auth"));
                return None;
            };
            own.insert(key(name, "basic-auth"), users);
        }
        let read = route::read(&own).map_err(|why| problems.add_missing(rule.location, why)).ok()?;
        let is_new =
            route::of(&self.labels).iter().all(|known| read.iter().all(|new| new.address() != known.address()));
        is_new.then(|| {
            self.labels.extend(own);
            self.files.extend(files);
        })
    }
}

impl Ingress {
    pub(super) fn route(&self, rule: &Rule, name: &str, port: u16) -> Labels {
        let host = if rule.host.is_empty() { "*" } else { &rule.host };
        let flags =
            [("exact", rule.is_exact), ("strip-path", rule.strips_path)].into_iter().filter(|(_, is_set)| *is_set);
        let options = self.options.route.iter().map(|(option, value)| (option.as_str(), value.clone()));
        let options = flags
            .map(|(option, _)| (option, "true".to_owned()))
            .chain(options)
            .map(|(option, value)| (key(name, option), value));
        let route = (format!("{ROUTE_LABEL}.{name}"), format!("{host}{} -> {port}", rule.path));
        let mut labels = options.chain([route]).collect();
        normalise(&mut labels, Object::Service);
        labels
    }

    /// The name of the Secret for a host that has TLS. An entry without hosts is for all of them.
    fn secret_for(&self, host: &str) -> Option<&str> {
        let covers = |named: &String| {
            named == host || host.split_once('.').is_some_and(|(_, rest)| named.strip_prefix("*.") == Some(rest))
        };
        let found =
            self.tls.iter().find(|(hosts, _)| !host.is_empty() && (hosts.is_empty() || hosts.iter().any(covers)));
        found.map(|(_, secret)| secret.as_str())
    }
}

impl Rule {
    fn port_of<'a>(&self, service: &'a Service) -> Option<&'a ServicePort> {
        service.ports.iter().find(|port| match &self.port {
            TargetPort::Number(number) => port.port == *number,
            TargetPort::Name(name) => port.name == *name,
        })
    }
}
