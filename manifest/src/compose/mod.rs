//! Compose files: services, networks, volumes, secrets and configs of a stack.
//!
//! Keys that skep does not support are problems with their location. Objects are named `STACK_NAME` like by `docker
//! stack deploy`, so that both commands manage the same stack.

mod addresses;
pub(crate) mod checkout;
mod confidential;
mod directives;
pub mod dotenv;
mod environment;
pub mod export;
mod files;
pub mod interpolate;
mod load;
mod merge;
mod names;
mod network;
mod paths;
mod production_files;
mod protect;
mod scalar;
mod service;
mod settings;
mod traefik;
pub mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use interpolate::Variables;
use skep_proto::model::FileKind;

use super::decode::{entries, text, unknown_key};
use super::problem::{Problems, SourceLocation};
use super::reader::Scope;
use super::stack::{Parts, StackService};
use super::yaml::{Entry, Node};
pub use load::load;
pub use service::service_name;

/// Compose files as one tree, after interpolation.
#[derive(Debug, Default)]
pub struct Project {
    pub name: String,
    /// The name of the project, which production's stack has.
    pub production: String,
    /// For another environment: the files that it shares with production, read without any variables.
    defaults: Option<Box<Project>>,
    /// For another environment: the paths of the files with production's values.
    pub production_files: BTreeSet<String>,
    /// For another environment: the keys and values of its own file.
    own_texts: Vec<String>,
    /// Where the files give the name.
    pub name_location: Option<SourceLocation>,
    /// A file or an extended service is missing, which is among the problems. Interpreting the rest would add false
    /// ones, such as a service without an image.
    pub is_incomplete: bool,
    tree: Option<Rc<Node>>,
    /// The keys of the services whose profiles are not active.
    inactive: Vec<String>,
    /// The caller's variables, which override those of `.env`.
    variables: Variables,
}

/// The objects of a file that its services can refer to.
struct Names<'a> {
    scope: &'a Scope<'a>,
    variables: &'a Variables,
    services: BTreeSet<&'a str>,
    /// By key in the file.
    volumes: BTreeMap<String, network::Volume>,
}

const TOP_LEVEL: [&str; 7] = ["version", "name", "services", "networks", "volumes", "secrets", "configs"];

/// Without Compose files, returns nothing.
pub fn read(project: &Project, scope: &Scope<'_>, problems: &mut Problems) -> Parts {
    let Some(tree) = &project.tree else { return Parts::default() };
    let top = TopLevel::read(tree, problems);
    let mut networks = network::read_networks(top.networks, scope, problems);
    let volumes = network::read_volumes(top.volumes, scope.stack, problems);
    let mut files = files::Files::of(&project.variables);
    files.declare(FileKind::Secret, top.secrets, scope, problems);
    files.declare(FileKind::Config, top.configs, scope, problems);
    if top.services.is_empty() {
        problems.add(tree.location, "the file has no services");
    }
    let keys = top.services.iter().map(|entry| entry.key.as_str()).collect();
    let names = Names { scope, variables: &project.variables, services: keys, volumes };
    let mut services: Vec<StackService> =
        top.services.iter().map(|entry| service::read(entry, &names, &mut networks, &mut files, problems)).collect();
    traefik::suggest_routes(top.services, &services, problems);
    service::read_links(top.services, &mut services, problems);
    if !scope.options.is_swarm {
        service::read_shared_networks(top.services, &mut services, problems);
    }
    if let Some(defaults) = &project.defaults {
        let disk = &super::reader::NoDisk;
        let production = read(defaults, &Scope { stack: &defaults.name, disk, ..*scope }, &mut Problems::new());
        environment::separate(&mut services, &production.services, scope, problems);
    }
    let volumes = network::declared(names.volumes, &services);
    let mut checkout = (!scope.options.is_swarm)
        .then(|| checkout::read(top.services, &mut services, &volumes, scope.options, problems));
    if let Some(checkout) = &mut checkout
        && project.defaults.is_some()
    {
        checkout.production = Some(project.production.clone());
        checkout.production_files.clone_from(&project.production_files);
        checkout.chosen = environment::chosen(&services, &project.own_texts);
    }
    service::check_dependencies(&mut services, problems);
    if !scope.options.is_swarm {
        service::update_defaults::add(&mut services);
    }
    let mut directives = directives::read(top.services, &services, &project.inactive, scope);
    if let Some(node) = top.life_cycle {
        directives::read_life_cycle(node, &mut directives, problems);
    }
    directives.protection = top.protect.and_then(|node| protect::read(node, problems));
    let files = files.used(scope, problems);
    confidential::mark(&mut services, &problems.referred(&scope.options.stored));
    if !scope.options.is_swarm {
        directives.variables = Some(variables::used(top.services, &services, problems));
    }
    Parts {
        directives,
        networks: networks.specs(),
        external_networks: networks.external(),
        files,
        volumes,
        services,
        checkout,
    }
}

#[derive(Default)]
struct TopLevel<'a> {
    services: &'a [Entry],
    networks: &'a [Entry],
    volumes: &'a [Entry],
    secrets: &'a [Entry],
    configs: &'a [Entry],
    protect: Option<&'a Node>,
    life_cycle: Option<&'a Node>,
}

impl<'a> TopLevel<'a> {
    fn read(document: &'a Rc<Node>, problems: &mut Problems) -> Self {
        let mut top = Self::default();
        for entry in entries(document, "a Compose file", problems) {
            match entry.key.as_str() {
                "services" => top.services = entries(&entry.value, "services", problems),
                "networks" => top.networks = entries(&entry.value, "networks", problems),
                "volumes" => top.volumes = entries(&entry.value, "volumes", problems),
                "secrets" => top.secrets = entries(&entry.value, "secrets", problems),
                "configs" => top.configs = entries(&entry.value, "configs", problems),
                "name" => drop(text(&entry.value, "name", problems)),
                // Obsolete in the Compose Specification, and without effect.
                "version" => {}
                "x-protect" => top.protect = Some(&entry.value),
                "x-life-cycle" => top.life_cycle = Some(&entry.value),
                "x-protected" | "x-protection" if entry.value.as_text().is_some() => {
                    problems.add(entry.location, format!("{} protects nothing: write x-protect", entry.key));
                }
                // Anchors stand here, under any name.
                key if key.starts_with("x-") => {}
                _ => unknown_key(entry, "a Compose file", &TOP_LEVEL, problems),
            }
        }
        top
    }
}

#[cfg(test)]
mod container_keys_tests;
#[cfg(test)]
mod environment_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod protection_tests;
#[cfg(test)]
pub mod recorded;
#[cfg(test)]
mod release_tests;
#[cfg(test)]
mod tests;
