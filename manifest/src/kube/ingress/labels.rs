//! The routes that Ingresses give to workloads. A rule that lacks something gives none, and keeps its host and path in
//! its [`IngressRoutes`].

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::ROUTE_LABEL;
use skep_proto::model::kube::backends::{Frontend, Listener};
use skep_proto::model::route::ingress::{IngressRoutes, IngressRule};
use skep_proto::model::route::{self, RouteAddress};
use skep_proto::model::service::Protocol;
use skep_proto::model::{FileKind, Labels};
use skep_proto::settings::{Object, normalise};

use super::{Ingress, Rule, filters};
use crate::kube::build::{cluster_name, service_name};
use crate::kube::frontends::Frontends;
use crate::kube::meta::Meta;
use crate::kube::object::Objects;
use crate::kube::pod::Pod;
use crate::kube::service::{Service, ServicePort, TargetPort};
use crate::kube::uses::{check_size, declared_file};
use crate::problem::{Problems, SourceLocation};
use crate::stack::DeclaredFile;

/// The rules of all Ingresses, with what they refer to.
pub struct Routes<'a> {
    ingresses: Vec<(&'a Ingress, Vec<Entry<'a>>)>,
    /// The secrets that they use, by name.
    files: BTreeMap<String, DeclaredFile>,
}

struct Entry<'a> {
    rule: &'a Rule,
    /// Of its route among the labels.
    name: String,
    /// The port of its Service, and the labels that do not depend on pods; or what it lacks.
    resolved: Result<(&'a ServicePort, Labels), String>,
    is_served: bool,
}

/// What all rules are resolved against.
struct Resolver<'a> {
    objects: &'a Objects,
    stack: &'a str,
    /// The Ingress that is no canary, for each host and path.
    mains: BTreeMap<&'a RouteAddress, &'a Ingress>,
    /// Routes and ports of the gateway that a service of other objects has, with its name.
    taken: BTreeMap<&'a RouteAddress, &'a str>,
    taken_port: Option<(u16, &'a str)>,
    files: BTreeMap<String, DeclaredFile>,
}

pub fn key(name: &str, option: &str) -> String {
    format!("{ROUTE_LABEL}.{name}.{option}")
}

impl<'a> Routes<'a> {
    /// Reports rules that lead nowhere, or to a host and path that another rule has.
    pub fn resolve(objects: &'a Objects, stack: &'a str, problems: &mut Problems) -> Self {
        let mut resolver = Resolver::new(objects, stack, problems);
        let served = objects.ingresses.iter().filter(|ingress| !ingress.is_foreign).flat_map(|ingress| &ingress.rules);
        // A route of any namespace or stack would get the requests.
        let of_cluster = objects.known.routes.iter().map(|(address, _)| address);
        let addresses: BTreeSet<_> = served.map(|rule| &rule.address).chain(of_cluster).collect();
        let hosts: BTreeSet<_> = addresses.iter().map(|address| address.host.as_str()).collect();
        let would_fall_through = |rule: &Rule| {
            let wildcard = rule.host.split_once('.').map(|(_, rest)| format!("*.{rest}")).unwrap_or_default();
            [&*rule.host, &wildcard, ""].iter().any(|host| hosts.contains(host)) && !addresses.contains(&rule.address)
        };
        // Only the API stores closed paths.
        for ingress in objects.ingresses.iter().filter(|ingress| ingress.is_foreign && !objects.known.is_api) {
            if ingress.rules.iter().any(would_fall_through) {
                let text = "a wider route would serve the paths of this Ingress without its guard: use the class skep";
                problems.add(ingress.meta.location, text);
            } else {
                // An apply does not know the routes of other stacks.
                let text = "another stack's route may serve this Ingress without its guard: use the class skep";
                problems.warn(ingress.meta.location, text);
            }
        }
        let mut entries = |ingress: &'a Ingress| {
            let entry = |(at, rule): (usize, &'a Rule)| {
                let number = rule.redirects.as_ref().map_or(at, |(position, _)| *position) + 1;
                let suffix = if rule.redirects.is_some() { "_www" } else { "" };
                let name = format!("{}_{number}{suffix}", ingress.meta.name.replace('.', "_"));
                Entry { resolved: resolver.resolve(ingress, rule, &name, problems), rule, name, is_served: false }
            };
            let rules = ingress.rules.iter().enumerate();
            (ingress, rules.filter(|(_, rule)| !ingress.is_foreign || would_fall_through(rule)).map(entry).collect())
        };
        let ingresses = objects.ingresses.iter().map(&mut entries).collect();
        Self { ingresses, files: resolver.files }
    }

    /// The labels for the routes to these Services, and the secrets that they name. A holder has no `pod`.
    pub fn of_owner(
        &mut self,
        owner: &str,
        services: &[&Service],
        pod: Option<&Pod>,
        frontends: &mut Frontends,
    ) -> (Labels, Vec<DeclaredFile>) {
        let mut labels = Labels::new();
        let mut addresses = BTreeSet::new();
        for (ingress, entries) in &mut self.ingresses {
            for entry in entries {
                let Ok((to, own)) = &entry.resolved else { continue };
                let port = match (&to.target, pod) {
                    (_, None) => Some(to.port),
                    (TargetPort::Number(number), _) => Some(*number),
                    (TargetPort::Name(name), Some(pod)) => {
                        pod.ports.iter().find(|own| own.name == *name).map(|own| own.number)
                    }
                };
                let service = services.iter().find(|service| entry.rule.names(ingress, service));
                let Some((port, service)) = port.zip(service) else { continue };
                if addresses.len() >= route::MAX_ROUTES {
                    entry.resolved = Err(format!("its workload has {} routes already", route::MAX_ROUTES));
                    continue;
                }
                entry.is_served = true;
                if addresses.insert(&entry.rule.address) {
                    let listener = Listener::Route(entry.rule.address.to_string());
                    frontends.add(
                        service,
                        Frontend { owner: owner.to_owned(), listener, protocol: to.protocol, port: to.port },
                    );
                    labels.extend(ingress.route(entry.rule, &entry.name, port).into_iter().chain(own.clone()));
                }
            }
        }
        let files =
            route::secrets(&labels).collect::<BTreeSet<_>>().into_iter().filter_map(|name| self.files.get(name));
        let files = files.cloned().collect();
        (labels, files)
    }

    /// For each Ingress, after all workloads.
    pub fn into_stored(self) -> Vec<(SourceLocation, IngressRoutes)> {
        let rule = |Entry { rule, resolved, is_served, .. }| {
            let no_pods = || format!("the Service {} selects no pod with its target port", rule.service);
            let problem = resolved.err().or_else(|| (!is_served).then(no_pods)).unwrap_or_default();
            IngressRule { address: rule.address.clone(), problem }
        };
        let stored = |(ingress, entries): (&Ingress, Vec<Entry<'a>>)| {
            let ignored_guard = ingress.options.ignored_guard.clone();
            (ingress.meta.location, IngressRoutes { rules: entries.into_iter().map(rule).collect(), ignored_guard })
        };
        self.ingresses.into_iter().map(stored).collect()
    }
}

impl<'a> Resolver<'a> {
    fn new(objects: &'a Objects, stack: &'a str, problems: &mut Problems) -> Self {
        let mut mains = BTreeMap::new();
        let mut canaries = BTreeMap::new();
        for ingress in objects.ingresses.iter().filter(|ingress| !ingress.is_foreign) {
            let owners = if ingress.is_canary() { &mut canaries } else { &mut mains };
            for rule in ingress.rules.iter().filter(|rule| rule.redirects.is_none()) {
                if let Some(owner) = owners.insert(&rule.address, ingress) {
                    let text = format!("the Ingress {} has a rule for this host and path already", owner.meta.name);
                    problems.add(rule.location, text);
                }
            }
        }
        let mut own: BTreeSet<_> =
            objects.workloads.iter().map(|workload| service_name(stack, &workload.meta)).collect();
        let known = &objects.known;
        own.extend(known.holders.values().cloned());
        let taken = known.routes.iter().filter(|(_, service)| !own.contains(service));
        let taken = taken.map(|(address, service)| (address, service.as_str())).collect();
        let holder = |port: &u16| Some((*port, known.ports.get(&(Protocol::Tcp, *port))?.as_str()));
        let taken_port = known.gateway.0.iter().filter_map(holder).find(|(_, service)| !own.contains(*service));
        Self { objects, stack, mains, taken, taken_port, files: BTreeMap::new() }
    }

    fn resolve(
        &mut self,
        ingress: &'a Ingress,
        rule: &Rule,
        name: &str,
        problems: &mut Problems,
    ) -> Result<(&'a ServicePort, Labels), String> {
        if ingress.is_foreign {
            return Err(ingress.fault.clone().unwrap_or_default());
        }
        // The store would refuse the workload's service for these.
        let rival = self.taken.get(&rule.address);
        let conflict = rival.map(|service| format!("the route {} belongs to service {service}", rule.address));
        let port = |(port, service)| format!("the gateway needs port {port}, which service {service} publishes");
        if let Some(conflict) = conflict.or(self.taken_port.map(port)) {
            problems.refuse_if_new(rule.location, conflict.clone());
            return Err(conflict);
        }
        self.warn_of_authority(ingress, rule, problems);
        let main = match self.mains.get(&rule.address) {
            Some(main) if ingress.is_canary() => main,
            None if ingress.is_canary() && rule.redirects.is_none() => {
                let text = "a canary needs another Ingress with this host and path";
                problems.warn_missing(rule.location, text);
                return Err(text.into());
            }
            Some(_) | None => ingress,
        };
        if let Some(fault) = ingress.fault.as_ref().or(main.fault.as_ref()) {
            return Err(fault.clone());
        }
        let service = self.objects.services.iter().find(|service| rule.names(ingress, service));
        if service.is_some_and(|service| !service.external_name.is_empty()) {
            let text = "the gateway resolves no ExternalName: use a Service without a selector, and an EndpointSlice";
            problems.warn(rule.location, text);
            return Err(text.into());
        }
        let Some(port) = service.and_then(|service| rule.port_of(service)) else {
            return Err(lacks(rule.location, &format!("Service {} with this port", rule.service), problems));
        };
        let labels = self.labels(ingress, main, rule, name, problems)?;
        let whole = ingress.route(rule, name, 80).into_iter().chain(labels.clone()).collect();
        route::read(&whole)
            .inspect_err(|why| problems.add_missing(rule.location, why))
            .map_err(|error| error.to_string())?;
        Ok((port, labels))
    }

    /// Warns if the forward-auth of another namespace's route would ask the pods of this rule.
    fn warn_of_authority(&self, ingress: &Ingress, rule: &Rule, problems: &mut Problems) {
        for guarded in &self.objects.known.authenticated {
            if let Some(auth) = guarded.forward_auth()
                && auth.host(guarded) == Some(rule.address.host.as_str())
                && let Ok(routes) = read_trial(ingress.route(rule, "trial", 80))
                && routes.iter().any(|own| auth.is_served_by(own, guarded))
            {
                let address = guarded.address();
                let text = format!("this rule now decides who may enter {address}, whose forward-auth names its host");
                problems.warn(rule.location, text);
            }
        }
    }

    /// Those that depend on other objects. A canary has the guards of its main Ingress, as in ingress-nginx.
    fn labels(
        &mut self,
        ingress: &Ingress,
        main: &Ingress,
        rule: &Rule,
        name: &str,
        problems: &mut Problems,
    ) -> Result<Labels, String> {
        let namespace = &ingress.meta.namespace;
        let mut labels = Labels::from([(key(name, "group"), format!("{}/{namespace}", self.stack))]);
        labels.extend(main.options.route.get("allow").map(|networks| (key(name, "allow"), networks.clone())));
        let guarded = if main.options.route.contains_key("forward-auth") { main } else { ingress };
        for (option, value) in guarded.options.route.iter().filter(|(option, _)| option.starts_with("forward-auth")) {
            let url = if option == "forward-auth" { self.authenticator(value) } else { None };
            labels.insert(key(name, option), url.unwrap_or_else(|| value.clone()));
        }
        if let Some(object) = &ingress.options.headers {
            labels.insert(key(name, "response-headers"), self.headers(ingress, object, problems)?);
        }
        normalise(&mut labels, Object::Service);
        let with_tls = if ingress.secret_for(&rule.host).is_some() { ingress } else { main };
        if let Some(object) = with_tls.secret_for(&rule.host) {
            // Without the Secret the certificate is ordered, as cert-manager would fill it.
            let [chain, private] = ["tls.crt", "tls.key"].map(|entry| self.secret(namespace, object, entry, problems));
            let pair =
                chain.zip(private).map(|(chain, private)| [(key(name, "tls"), chain), (key(name, "tls-key"), private)]);
            labels.extend(pair.into_iter().flatten());
        } else if !ingress.options.route.contains_key("tls") || rule.redirects.is_some() {
            // ingress-nginx redirects to a certificate of its own.
            let is_forced = main.options.forces_https && !rule.host.is_empty();
            labels.insert(key(name, "tls"), if is_forced { "internal" } else { "none" }.into());
        }
        if let Some(written) = main.options.users.as_ref().or(ingress.options.users.as_ref()) {
            let object = written.strip_prefix(&format!("{namespace}/")).unwrap_or(written);
            let users = self.secret(namespace, object, "auth", problems);
            let lacking = || lacks(main.meta.location, &format!("Secret {object} with the key auth"), problems);
            labels.insert(key(name, "basic-auth"), users.ok_or_else(lacking)?);
        }
        Ok(labels)
    }

    /// For the URL of a Service: that of the workload with its name. The port is the one of that workload's route.
    fn authenticator(&self, url: &str) -> Option<String> {
        let filters::ServiceUrl { name, namespace, target } = filters::service_in(url)?;
        let is_here = self.objects.services.iter().any(|own| own.meta.namespace == namespace && own.meta.name == name);
        Some(format!("http://{}{target}", cluster_name(if is_here { self.stack } else { namespace }, namespace, name)))
    }

    /// Those of a ConfigMap of the same namespace, after those of a snippet.
    fn headers(&self, ingress: &Ingress, written: &str, problems: &mut Problems) -> Result<String, String> {
        let Meta { namespace, location, .. } = &ingress.meta;
        let object = written.strip_prefix(&format!("{namespace}/")).unwrap_or(written);
        let data = self.objects.data(FileKind::Config, namespace, object);
        let data = data.ok_or_else(|| lacks(*location, &format!("ConfigMap {object} in this namespace"), problems))?;
        let mut lines: Vec<_> = ingress.options.route.get("response-headers").cloned().into_iter().collect();
        for (name, (content, _)) in &data.values {
            let value = String::from_utf8_lossy(&content.0);
            if value.trim().contains(['\n', '$']) {
                let text = format!("the header {name} of the ConfigMap {object} has a variable or several lines");
                problems.add_missing(*location, &text);
                return Err(text);
            }
            lines.push(format!("{name}: {}", value.trim()));
        }
        Ok(lines.join("\n"))
    }

    /// The declared name of a key of a Secret.
    fn secret(&mut self, namespace: &str, object: &str, entry: &str, problems: &mut Problems) -> Option<String> {
        let data = self.objects.data(FileKind::Secret, namespace, object)?;
        let (content, location) = data.values.get(entry).filter(|(content, _)| !content.0.is_empty())?;
        check_size(FileKind::Secret, content, object, entry, *location, problems).then_some(())?;
        let own_name = data.names.get(entry).cloned();
        let file = declared_file(FileKind::Secret, self.stack, namespace, object, entry, own_name, *location);
        let name = file.name.clone();
        self.files.entry(name.clone()).or_insert_with(|| DeclaredFile { content: Some((**content).clone()), ..file });
        Some(name)
    }
}

/// Reports a missing object, and returns the problem of the rule.
fn lacks(location: SourceLocation, object: &str, problems: &mut Problems) -> String {
    problems.add_missing(location, format!("the files have no {object}"));
    format!("there is no {object}")
}

impl Ingress {
    fn route(&self, rule: &Rule, name: &str, port: u16) -> Labels {
        if let Some((_, to)) = &rule.redirects {
            let scheme = if self.secret_for(to).is_some() { "https" } else { "http" };
            let route = (format!("{ROUTE_LABEL}.{name}"), rule.host.clone());
            return [route, (key(name, "redirect-to"), format!("{scheme}://{to}"))].into();
        }
        let mut labels = rule.labels(name, port);
        let options = self.options.route.iter().filter(|(option, _)| *option != "redirect-root" || rule.is_root());
        labels.extend(options.map(|(option, value)| (key(name, option), value.clone())));
        normalise(&mut labels, Object::Service);
        labels
    }

    /// The address of a rule, which only needs a valid host and path.
    pub(super) fn address_of(&self, rule: &Rule) -> Result<RouteAddress, String> {
        let mut labels = rule.labels("trial", 80);
        let name = "trial";
        labels.extend(self.options.route.get("exact").map(|flag| (key(name, "exact"), flag.clone())));
        Ok(read_trial(labels)?.into_iter().next().map(RouteAddress::from).unwrap_or_default())
    }

    /// Checks the options of a rule.
    pub(super) fn check(&self, rule: &Rule) -> Result<(), String> {
        read_trial(self.route(rule, "trial", 80)).map(drop)
    }

    fn is_canary(&self) -> bool {
        self.options.route.contains_key("weight")
    }

    /// The name of the Secret for a host that has TLS. An entry without hosts is for all of them.
    fn secret_for(&self, host: &str) -> Option<&str> {
        if host.is_empty() {
            return None;
        }
        let wildcard = host.split_once('.').map(|(_, rest)| format!("*.{rest}")).unwrap_or_default();
        let entries = [host, &wildcard, ""].into_iter().filter_map(|name| self.tls.get(name));
        entries.min().map(|(_, secret)| secret.as_str())
    }
}

fn read_trial(mut labels: Labels) -> Result<Vec<route::Route>, String> {
    labels.extend([(key("trial", "group"), "trial".into()), (key("trial", "tls"), "none".into())]);
    normalise(&mut labels, Object::Service);
    route::read(&labels).map_err(|why| why.to_string().replace("the label skep.route.trial", "the rule"))
}

impl Rule {
    fn labels(&self, name: &str, port: u16) -> Labels {
        let host = if self.host.is_empty() { "*" } else { &self.host };
        let flags = [("exact", self.is_exact), ("strip-path", self.strips_path)].into_iter();
        let flags = flags.filter(|(_, is_set)| *is_set).map(|(option, _)| (key(name, option), "true".to_owned()));
        flags.chain([(format!("{ROUTE_LABEL}.{name}"), format!("{host}{} -> {port}", self.path))]).collect()
    }

    fn names(&self, ingress: &Ingress, service: &Service) -> bool {
        service.meta.namespace == ingress.meta.namespace && service.meta.name == self.service
    }

    fn port_of<'a>(&self, service: &'a Service) -> Option<&'a ServicePort> {
        service.ports.iter().find(|port| match &self.port {
            TargetPort::Number(number) => port.port == *number,
            TargetPort::Name(name) => port.name == *name,
        })
    }
}
