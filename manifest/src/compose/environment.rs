//! Keeps an environment apart from production, whose files it shares.
//!
//! What those files say without any variables is production's: its hosts, ports, paths and names. What the
//! environment's own file or its variables say instead stays, and the manager compares it with what production has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use skep_proto::labels::{CONTAINER_NAME_LABEL, ROUTE_LABEL, STACK_LABEL};
use skep_proto::model::container::{Mount, MountKind, VolumeOptions};
use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::route::{ServiceRoutes, Tls, read_host};
use skep_proto::model::stack::environment::Resource;
use skep_proto::model::stack::storage::slug;
use skep_proto::model::stack::wanted::sources::Environment;
use skep_proto::model::{Labels, ServiceSpec};

use super::addresses;
use super::load::is_equal;
use super::paths::fields;
use crate::problem::Problems;
use crate::reader::Scope;
use crate::stack::StackService;
use crate::yaml::{Entry, Node, Value};

/// The labels by which a proxy that watches all containers would send production's requests to these.
const OF_PROXIES: [&str; 2] = ["traefik.", "caddy"];

/// Gives the tree the environment's own volumes, networks, secrets and configs.
pub fn own_objects(tree: &Rc<Node>, production: &Node, environment: &Environment, problems: &mut Problems) -> Rc<Node> {
    fields(tree, |section| {
        let shared = production.get(&section.key)?;
        let own = |entry: &Entry| {
            let own = &entry.value;
            let shared = shared.get(&entry.key)?;
            let is_shared =
                |key: &str| own.get(key).zip(shared.get(key)).is_some_and(|(own, other)| is_equal(own, other));
            let fixed: &[&str] = match &*section.key {
                "volumes" => &["name", "external", "driver", "driver_opts"],
                "networks" => &["name", "external"],
                "secrets" | "configs" if own.get("external").is_none() => &["name"],
                "secrets" if is_shared("external") && (is_shared("name") || own.get("name").is_none()) => {
                    let Entry { key, location, .. } = entry;
                    let file = format!("compose.{}.yaml", environment.suffix());
                    problems
                        .add(*location, format!("the secret {key} is production's: give it another name in {file}"));
                    return None;
                }
                _ => return None,
            };
            let mut fixed: Vec<_> = fixed.iter().copied().filter(|key| is_shared(key)).collect();
            // An external object or a share under a name of the environment's choice is its own.
            if fixed.contains(&"external") && own.get("name").is_some() && !is_shared("name") {
                fixed.clear();
            }
            if own.get("driver_opts").is_some() && !is_shared("driver_opts") {
                fixed.retain(|key| *key != "driver");
            }
            if !fixed.is_empty() {
                let key = &entry.key;
                let name = &environment.name;
                problems.warn(entry.location, format!("{name} has its own {key}, and not that of production"));
            }
            Some(without(own, &fixed))
        };
        Some(fields(&section.value, own))
    })
}

/// The keys and values of a document as they are written.
pub fn add_texts(node: &Node, texts: &mut Vec<String>) {
    match &node.value {
        Value::Scalar { text, .. } => texts.push(text.clone()),
        Value::Sequence(list) => list.iter().for_each(|item| add_texts(item, texts)),
        Value::Mapping(entries) => {
            for entry in entries {
                texts.push(entry.key.clone());
                add_texts(&entry.value, texts);
            }
        }
    }
}

/// The names of the services' resources that the environment's own file writes out. `texts` are those of that file.
pub fn chosen(services: &[StackService], texts: &[String]) -> BTreeSet<String> {
    let is_in_name = |character: char| character.is_alphanumeric() || "_.-".contains(character);
    let names = |text: &String, name: &str| {
        text.match_indices(name)
            .any(|(at, _)| !text[..at].ends_with(is_in_name) && !text[at + name.len()..].starts_with(is_in_name))
    };
    let resources = services.iter().flat_map(|service| Resource::of_service(&service.spec));
    let all = resources.map(|resource| resource.name);
    all.filter(|name| texts.iter().any(|text| names(text, name))).collect()
}

fn without(node: &Rc<Node>, keys: &[&str]) -> Rc<Node> {
    let Value::Mapping(entries) = &node.value else { return node.clone() };
    let kept = entries.iter().filter(|entry| !keys.contains(&&*entry.key)).cloned().collect();
    Rc::new(Node::new(node.location, Value::Mapping(kept), node.tag))
}

/// Takes from the services what those of production have: hosts, published ports, paths of nodes, container names and
/// the labels for proxies. A preview keeps none of these, because all previews have the same files and variables.
pub fn separate(
    services: &mut [StackService],
    production: &[StackService],
    scope: &Scope<'_>,
    problems: &mut Problems,
) {
    let Some(environment) = &scope.options.own_environment else { return };
    let production = &if environment.is_preview() { [&*services, production].concat() } else { production.to_vec() };
    let plain = addresses::host(scope.stack, &scope.options.domain);
    let is_taken = services.iter().flat_map(|service| service.spec.routes()).any(|route| route.host == plain);
    let mut hosts = own_hosts(production, environment, scope, is_taken);
    hosts.retain(|host, _| !host.ends_with(&plain));
    let mounts = production.iter().flat_map(|service| service.spec.mounts());
    let written: Vec<_> = mounts.filter(|mount| !mount.read_only).filter_map(Mount::host_path).map(Path::new).collect();
    for StackService { key, location, spec, .. } in services {
        replace_hosts(&mut spec.annotations.labels, &hosts);
        let Some(shared) = production.iter().find(|other| other.key == *key).map(|other| &other.spec) else { continue };
        let on_host = |spec: &ServiceSpec| spec.task.networks.iter().any(|network| network.target == "host");
        let name = &environment.name;
        if on_host(spec) && on_host(shared) {
            let advice = format!("write `network_mode: !reset` in compose.{}.yaml", environment.suffix());
            problems.add(*location, format!("{key} would take production's ports on the host's network: {advice}"));
        }
        let mut left_out = Vec::new();
        if let Some(endpoint) = &mut spec.endpoint {
            let taken = endpoint.ports.extract_if(.., |port| shared.ports().any(|other| other == port));
            left_out.extend(taken.map(|port| format!("the published port {}", port.published.unwrap_or(port.target))));
        }
        let mut has_had_labels = drop_labels(&mut spec.annotations.labels, &shared.annotations.labels);
        for (container, other) in spec.task.containers.iter_mut().zip(&shared.task.containers) {
            replace_hosts(&mut container.labels, &hosts);
            has_had_labels |= drop_labels(&mut container.labels, &other.labels);
            for mount in container.mounts.iter_mut().filter(|mount| other.mounts.contains(mount)) {
                let replaced = replace_path(mount, &written, scope);
                left_out.extend(replaced.map(|path| format!("the path {path} (it gets a volume)")));
            }
        }
        if has_had_labels {
            left_out.push("the container's name or its labels for a proxy".to_owned());
        }
        if !left_out.is_empty() {
            let what = skep_proto::text::listed(&left_out, "and");
            problems.warn(*location, format!("in {name}, {key} lacks what production has: {what}"));
        }
    }
}

/// For each host of production, that of the environment. The first one that serves is named after the stack,
/// unless that name `is_taken`.
fn own_hosts(
    production: &[StackService],
    environment: &Environment,
    scope: &Scope<'_>,
    is_taken: bool,
) -> BTreeMap<String, String> {
    let labels = production.iter().flat_map(|service| {
        let containers = service.spec.task.containers.iter().map(|container| &container.labels);
        [&*service.spec.annotations.labels].into_iter().chain(containers)
    });
    let routes: Vec<_> = labels.flat_map(|labels| ServiceRoutes::of(labels).served).collect();
    let main = routes.iter().find(|route| route.redirect_to.is_empty() && !route.host.starts_with('*'));
    let first_label = |host: &str| host.split('.').next().unwrap_or_default().to_owned();
    let own = |host: &String| {
        let (wildcard, rest) = host.split_at(if host.starts_with("*.") { 2 } else { 0 });
        let is_ambiguous =
            routes.iter().any(|other| other.host != *host && first_label(&other.host) == first_label(host));
        let name = match &*scope.options.domain {
            "" if host.is_empty() => format!("{}.localhost", scope.stack.replace('_', "-")),
            "" => format!("{}.{rest}", environment.name),
            domain if !is_taken && main.is_some_and(|main| main.host == rest) => addresses::host(scope.stack, domain),
            domain => {
                let prefix = if is_ambiguous || !wildcard.is_empty() { rest.to_owned() } else { first_label(rest) };
                addresses::host(&format!("{}-{}", if rest.is_empty() { "all" } else { &prefix }, scope.stack), domain)
            }
        };
        (host.clone(), format!("{wildcard}{name}"))
    };
    routes.iter().map(|route| own(&route.host)).collect()
}

fn replace_hosts(labels: &mut Labels, hosts: &BTreeMap<String, String>) {
    let ServiceRoutes { served, names, .. } = ServiceRoutes::of(labels);
    let shared = served.iter().zip(names).filter(|(route, _)| hosts.contains_key(&route.host));
    for (name, route) in shared.map(|(route, name)| (name, route)).collect::<BTreeMap<_, _>>() {
        let label = if name.is_empty() { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{name}") };
        labels.entry(label.clone()).and_modify(|texts| {
            *texts = texts.split(',').map(|text| with_own_host(text.trim(), hosts)).collect::<Vec<_>>().join(",");
        });
        labels.entry(format!("{label}.redirect-to")).and_modify(|url| *url = with_own_host(url, hosts));
        // That certificate is for production's host.
        if matches!(route.tls, Tls::Secret { .. }) {
            ["tls", "tls-key"].into_iter().for_each(|option| _ = labels.remove(&format!("{label}.{option}")));
        }
    }
}

/// `text` is `[SCHEME://]HOST[/PATH] [-> PORT]`.
fn with_own_host(text: &str, hosts: &BTreeMap<String, String>) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + 3));
    let end = [rest.find(['/', ' ', ':']), rest.find("->")].into_iter().flatten().min();
    let (host, rest) = rest.split_at(end.unwrap_or(rest.len()));
    let own = read_host(host).and_then(|host| hosts.get(&host));
    format!("{scheme}{}{rest}", own.map_or(host, String::as_str))
}

/// Returns whether there was any. A proxy's labels work together, so they all stay if one of them is the environment's.
fn drop_labels(labels: &mut Labels, shared: &Labels) -> bool {
    let before = labels.len();
    let is_of_proxy = |key: &str| OF_PROXIES.iter().any(|start| key.starts_with(start));
    let has_own = labels.iter().any(|(key, value)| is_of_proxy(key) && shared.get(key) != Some(value));
    labels.retain(|key, value| {
        let is_fixed = key == CONTAINER_NAME_LABEL || (is_of_proxy(key) && !has_own);
        !(is_fixed && shared.get(key) == Some(value))
    });
    labels.len() < before
}

/// Returns the path that the mount has had. A path inside the project becomes storage of the stack anyway.
/// One that production writes to has its data, also where it is mounted read-only.
fn replace_path(mount: &mut Mount, written: &[&Path], scope: &Scope<'_>) -> Option<String> {
    let path = mount.host_path()?.to_owned();
    let is_data = written.iter().any(|data| Path::new(&path).starts_with(data));
    if !is_data || is_system_path(&path, false) || Path::new(&path).starts_with(&scope.options.directory) {
        return None;
    }
    let labels = [(STACK_LABEL.to_owned(), scope.stack.to_owned())].into();
    mount.kind = MountKind::Volume;
    mount.source = format!("{}_{}", scope.stack, slug(&path));
    mount.bind = None;
    mount.volume = Some(VolumeOptions { labels, ..VolumeOptions::default() });
    Some(path)
}
