//! Services of a Compose file.

use std::collections::BTreeMap;

use skep_proto::model::container::{Driver, Mount};
use skep_proto::model::pod::Pull;
use skep_proto::model::service::EndpointSpec;
use skep_proto::model::task::{Limits, NetworkAttachmentSpec, Platform, Reservations, RestartCondition, RestartPolicy};
use skep_proto::model::{Annotations, ContainerSpec, ServiceMode, ServiceSpec, TaskSpec};
use skep_proto::settings::Object;

use super::files::Files;
use super::network::Networks;
use super::{Names, settings};
use crate::Problems;
use crate::decode::{boolean, bytes, command, duration, entries, items, pairs, parsed, text, texts, unknown_key};
use crate::stack::{Dependency, IMAGE_LABEL, ImageBuild, STACK_LABEL, StackService};
use crate::yaml::{Entry, Node, Value};

mod dependencies;
mod deploy;
mod environment;
mod gpus;
mod healthcheck;
mod hooks;
mod host_options;
mod hosts;
mod image_build;
mod keys;
mod links;
mod mounts;
mod network_mode;
mod ports;
mod pre_deploy;
#[cfg(test)]
mod reference;
mod routes;
mod schedule;
mod security;
pub(crate) mod update_defaults;

pub use dependencies::check as check_dependencies;
pub use links::read as read_links;
pub use network_mode::read_shared as read_shared_networks;

pub fn read(
    entry: &Entry,
    names: &Names<'_>,
    networks: &mut Networks,
    files: &mut Files,
    problems: &mut Problems,
) -> StackService {
    let mut service = Reader::new(entry, names);
    for field in entries(&entry.value, "a service", problems) {
        service.field(field, networks, files, problems);
    }
    service.finish(networks, problems)
}

/// Values of older keys that `deploy` has too; `deploy` wins.
#[derive(Default)]
struct OlderKeys {
    replicas: Option<u64>,
    restart: Option<RestartPolicy>,
    limits: Limits,
    reservations: Reservations,
}

struct Reader<'a> {
    entry: &'a Entry,
    names: &'a Names<'a>,
    labels: BTreeMap<String, String>,
    container: ContainerSpec,
    attachments: Option<Vec<NetworkAttachmentSpec>>,
    endpoint: EndpointSpec,
    deploy: deploy::Deploy,
    older: OlderKeys,
    log: Option<Driver>,
    platforms: Vec<Platform>,
    depends_on: Vec<Dependency>,
    /// Names that Docker resolves on a single host, besides the service's own.
    other_names: Vec<String>,
    build: Option<ImageBuild>,
}

impl<'a> Reader<'a> {
    fn new(entry: &'a Entry, names: &'a Names<'a>) -> Self {
        let stack = (STACK_LABEL.to_owned(), names.scope.stack.to_owned());
        let container = ContainerSpec { labels: [stack.clone()].into(), ..ContainerSpec::default() };
        Self {
            entry,
            names,
            labels: [stack].into(),
            container,
            attachments: None,
            endpoint: EndpointSpec::default(),
            deploy: deploy::Deploy::default(),
            older: OlderKeys::default(),
            log: None,
            platforms: Vec::new(),
            depends_on: Vec::new(),
            other_names: Vec::new(),
            build: None,
        }
    }

    fn field(&mut self, field: &Entry, networks: &mut Networks, files: &mut Files, problems: &mut Problems) {
        let value = &field.value;
        let container = &mut self.container;
        // An empty variable counts as absent where empty values are invalid.
        if value.as_text() == Some("") && keys::NEVER_EMPTY.contains(&field.key.as_str()) {
            return;
        }
        match field.key.as_str() {
            "image" => {
                container.image = text(value, "image", problems);
                if let Some(text) = crate::check::image(&container.image) {
                    problems.add(value.location, text);
                }
            }
            "command" => {
                container.args = command(value, "command", problems);
                if container.args.is_empty() && !value.is_null() {
                    let text = "command: an empty command runs the image's own, as with Docker; entrypoint replaces \
                     both the image's entrypoint and its command";
                    problems.warn(field.location, text);
                }
            }
            "entrypoint" => {
                container.command = command(value, "entrypoint", problems);
                // Docker represents an empty entry point by one empty word.
                if container.command.is_empty() && !value.is_null() {
                    container.command.push(String::new());
                }
            }
            // `finish` reads these keys together.
            "environment" | "env_file" | "label_file" | "pre_start" | "x-pre-deploy" => {}
            "labels" => container.labels.extend(pairs(value, "labels", problems)),
            "hostname" => {
                container.hostname = text(value, "hostname", problems);
                self.other_names.push(container.hostname.clone());
            }
            "user" => container.user = text(value, "user", problems),
            "working_dir" => container.dir = text(value, "working_dir", problems),
            "stop_signal" => container.stop_signal = text(value, "stop_signal", problems),
            "stop_grace_period" => container.stop_grace = duration(value, "stop_grace_period", problems),
            "tty" => container.tty = boolean(value, "tty", problems),
            "stdin_open" => container.open_stdin = boolean(value, "stdin_open", problems),
            "read_only" => container.read_only = boolean(value, "read_only", problems),
            "extra_hosts" => container.hosts = hosts::read(value, problems),
            "volumes" => {
                let mut mounts: Vec<Mount> = Vec::new();
                for item in items(value, "volumes", problems) {
                    let Some(mount) = mounts::volume(item, self.names, problems) else { continue };
                    // Like in Compose, the last mount of a path wins.
                    match mounts.iter_mut().find(|known| known.target == mount.target) {
                        Some(known) => *known = mount,
                        None => mounts.push(mount),
                    }
                }
                container.mounts.extend(mounts);
            }
            "tmpfs" => match &value.value {
                Value::Sequence(list) => container.mounts.extend(list.iter().map(|item| mounts::tmpfs(item, problems))),
                _ if value.is_null() => {}
                _ => container.mounts.push(mounts::tmpfs(value, problems)),
            },
            // `checkout` needs all services.
            "volumes_from" if !self.names.scope.options.is_swarm => {}
            "shm_size" => container.mounts.push(mounts::shared_memory(value, problems)),
            "x-autoscale" | "x-canary" => problems.add(value.location, "this key belongs under deploy"),
            "x-route" => self.labels.extend(routes::routes(value, files, problems)),
            "secrets" => container.secrets = files.secrets(value, problems),
            "configs" => container.configs = files.configs(value, problems),
            "dns" | "dns_search" | "dns_opt" => self.dns(field, problems),
            "networks" => {
                self.attachments = Some(attachments(value, &self.entry.key, self.names.scope, networks, problems));
            }
            "network_mode" => self.network_mode(value, problems),
            "ports" => self.endpoint.ports = ports::read(value, self.names.scope.options.is_swarm, problems),
            "healthcheck" => container.healthcheck = Some(healthcheck::read(value, problems)),
            "deploy" => self.deploy = deploy::read(value, problems),
            "depends_on" => self.depends_on = dependencies::read(value, self.names, problems),
            "logging" => self.log = logging(value, problems),
            // Profiles were applied while loading, and `host_options::finish` reads the other.
            "profiles" | "expose" => {}
            key if key.starts_with("x-") => settings::extension(field, Object::ComposeService, problems),
            _ => self.plain_container_field(field, problems),
        }
    }

    /// Keys for a single host, and keys for privileges.
    fn plain_container_field(&mut self, field: &Entry, problems: &mut Problems) {
        let value = &field.value;
        let container = &mut self.container;
        let older = &mut self.older;
        let is_swarm = self.names.scope.options.is_swarm;
        match field.key.as_str() {
            key if !is_swarm && host_options::KEYS.contains(&key) => host_options::read(field, container, problems),
            // `finish` reads them together with the limits.
            "memswap_limit" | "cpu_quota" | "cpu_period" if !is_swarm => {}
            // `finish` reads them together with the variables.
            "gpus" if !is_swarm => {}
            "runtime" if !is_swarm && value.as_text() == Some("nvidia") => {}
            "post_start" | "pre_stop" if !is_swarm => hooks::read(field, container, problems),
            "cap_add" => container.cap_add = security::capabilities(value, problems),
            "cap_drop" => container.cap_drop = security::capabilities(value, problems),
            "sysctls" => container.sysctls = pairs(value, "sysctls", problems),
            "ulimits" => container.ulimits = security::ulimits(value, problems),
            "group_add" => container.groups = texts(value, "group_add", problems),
            "init" => container.init = Some(boolean(value, "init", problems)),
            "privileged" => {
                if boolean(value, "privileged", problems) {
                    container.privileges.get_or_insert_default().privileged = true;
                }
            }
            "devices" => {
                container.privileges.get_or_insert_default().devices = security::devices(value, problems);
            }
            "container_name" => self.other_names.push(text(value, "container_name", problems)),
            // `read_links` needs all services.
            "links" => {}
            "security_opt" => security::options(value, container, is_swarm, problems),
            "restart" => older.restart = restart(value, problems),
            "scale" => older.replicas = parsed::<u32>(value, "scale", "a number", problems).map(u64::from),
            "cpus" => older.limits.nano_cpus = deploy::cpus(field, problems),
            "mem_limit" => older.limits.memory = bytes(value, "mem_limit", problems),
            "pids_limit" => older.limits.pids = parsed(value, "pids_limit", "a number", problems).unwrap_or(0).max(0),
            "oom_score_adj" => container.oom_score_adj = security::oom_score(value, problems),
            "mem_reservation" => older.reservations.memory = bytes(value, "mem_reservation", problems),
            "platform" => self.platforms.extend(platform(value, problems)),
            "pull_policy" => match text(value, "pull_policy", problems).as_str() {
                "missing" | "if_not_present" => {}
                "never" => container.pod.get_or_insert_default().pull = Some(Pull::Never),
                policy if super::directives::pull_period(policy).is_some() || policy == "build" => {
                    if is_swarm {
                        let text =
                            format!("pull_policy {policy}: it has no effect with `stack deploy`: see --resolve-image");
                        problems.warn(field.location, text);
                    }
                }
                other => problems.add(
                    value.location,
                    format!(
                        "a pull policy is always, missing, never, build, daily, weekly or every_DURATION, not {other:?}"
                    ),
                ),
            },
            "ipc" | "pid" => match text(value, &field.key, problems).as_str() {
                "private" => {}
                other => problems.add(
                    value.location,
                    format!("{} {other:?} is not supported by skep: every task has its own", field.key),
                ),
            },
            // Docker's default.
            "runtime" if value.as_text() == Some("runc") => {}
            "build" if is_default(value) => {}
            "build" => {
                let has_image = self.entry.value.get("image").is_some_and(|image| image.as_text().is_some());
                self.build = image_build::read(field, has_image, self.names.variables, problems);
            }
            key => {
                let of = |table: &[(&str, &'static str)]| {
                    table.iter().find(|(name, _)| *name == key).map(|(_, advice)| *advice)
                };
                if of(keys::REFUSED).is_some() && is_default(value) {
                    return;
                }
                if let Some(advice) = of(keys::HARMLESS)
                    && !is_swarm
                {
                    problems.warn(field.location, format!("{key}: {advice}"));
                } else if let Some(advice) = of(keys::REFUSED) {
                    problems.add(field.location, format!("{key}: {advice}"));
                } else if let Some(advice) = of(keys::WITHOUT_EFFECT) {
                    problems.warn(field.location, format!("{key}: {advice}"));
                } else {
                    unknown_key(field, "a service", keys::KNOWN, problems);
                }
            }
        }
    }

    fn dns(&mut self, field: &Entry, problems: &mut Problems) {
        let wanted = texts(&field.value, &field.key, problems);
        let dns = self.container.dns.get_or_insert_default();
        match field.key.as_str() {
            "dns" => {
                for server in &wanted {
                    match server.parse() {
                        Ok(address) => dns.nameservers.push(address),
                        Err(_) => {
                            problems.add(field.value.location, format!("a DNS server is an address, not {server:?}"))
                        }
                    }
                }
            }
            "dns_search" => dns.search = wanted,
            _ => dns.options = wanted,
        }
    }

    fn network_mode(&mut self, node: &Node, problems: &mut Problems) {
        let mode = text(node, "network_mode", problems);
        match mode.as_str() {
            "host" | "none" => {
                self.attachments =
                    Some(vec![NetworkAttachmentSpec { target: mode, ..NetworkAttachmentSpec::default() }]);
            }
            // Files for a single host use these; in a cluster they mean the stack's default network.
            "bridge" | "default" => {}
            // `read_shared_networks` needs all services.
            other if network_mode::is_shared(other) && !self.names.scope.options.is_swarm => {
                self.attachments = Some(Vec::new());
            }
            other => {
                let advice = "use host, none, bridge or, with `skep apply`, service:NAME; otherwise declare a network \
                 under networks";
                problems.add(node.location, format!("the network mode {other:?} is not supported by skep: {advice}"));
            }
        }
    }

    fn finish(mut self, networks: &mut Networks, problems: &mut Problems) -> StackService {
        let entry = self.entry;
        let names = self.names;
        let key = &entry.key;
        if self.container.image.is_empty() {
            match self.build {
                // Compose's name.
                Some(_) => self.container.image = crate::stack::default_image(names.scope.stack, key),
                None => problems
                    .add(entry.location, format!("the service {key} has no image: name one under image or build")),
            }
        }
        let field = |name: &str| entry.value.get(name).map(|node| &**node);
        self.container.env = environment::lines(field("env_file"), field("environment"), names, problems);
        gpus::read(&entry.value, &mut self.container, names.scope.options.is_swarm, problems);
        if let Some(files) = field("label_file") {
            let mut labels = environment::labels_of_files(files, names, problems);
            labels.extend(std::mem::take(&mut self.container.labels));
            self.container.labels = labels;
        }
        let Self {
            mut labels, container, attachments, mut endpoint, mut deploy, older, mut other_names, build, ..
        } = self;
        let mut attachments = attachments.unwrap_or_else(|| {
            let target = networks.use_of("default", names.scope.stack, entry.location, problems);
            vec![NetworkAttachmentSpec { target, aliases: vec![key.clone()], ..NetworkAttachmentSpec::default() }]
        });
        // A long key, or one with a dot, has another name in the cluster.
        let in_cluster = service_name(names.scope.stack, key);
        other_names.extend(in_cluster.get(names.scope.stack.len() + 1..).map(str::to_owned));
        other_names.retain(|name| !name.is_empty() && name != key);
        for name in other_names.iter().filter(|name| !names.services.contains(name.as_str())) {
            links::add(name, &mut attachments);
        }
        older.apply_to(&mut deploy);
        labels.insert(IMAGE_LABEL.to_owned(), container.image.clone());
        labels.extend(deploy.labels);
        routes::name_authenticators(&mut labels, names);
        endpoint.mode = deploy.endpoint_mode;
        deploy.placement.platforms = self.platforms;
        let mode = deploy.mode.unwrap_or(ServiceMode::Replicated { replicas: 1 });
        if let (Some((location, _)), false) = (&deploy.schedule, mode.is_job()) {
            problems.add(*location, "a schedule is for jobs: set deploy.mode to replicated-job or global-job");
        }
        let mut spec = ServiceSpec {
            annotations: Annotations { name: service_name(names.scope.stack, key), labels: labels.into() },
            task: TaskSpec {
                containers: vec![container],
                resources: deploy.resources,
                restart: deploy.restart,
                placement: deploy.placement,
                networks: attachments,
                log_driver: self.log,
                pre_deploy: pre_deploy::read(&entry.value, mode, names, problems),
                ..TaskSpec::default()
            },
            mode,
            update: deploy.update,
            rollback: deploy.rollback,
            endpoint: Some(endpoint),
            order: None,
            storage: None,
        };
        if !names.scope.options.is_swarm {
            host_options::finish(&mut spec, entry, problems);
        }
        settings::service(&mut spec, entry, problems);
        let schedule = deploy.schedule.map(|(_, schedule)| schedule);
        StackService {
            key: key.clone(),
            location: entry.location,
            spec,
            depends_on: self.depends_on,
            schedule,
            other_names,
            build,
        }
    }
}

/// The name in the cluster of a service. Characters that DNS does not allow become dashes, and the key becomes an
/// alias.
pub fn service_name(stack: &str, key: &str) -> String {
    super::names::of_dns(&format!("{stack}_{key}"))
}

/// Whether the value equals the default: null, false or zero.
fn is_default(node: &Node) -> bool {
    match &node.value {
        Value::Scalar { text, .. } => node.is_null() || matches!(text.as_str(), "" | "false" | "0" | "no"),
        Value::Sequence(items) => items.is_empty(),
        Value::Mapping(entries) => entries.is_empty(),
    }
}

impl OlderKeys {
    fn apply_to(self, deploy: &mut deploy::Deploy) {
        if let (None, Some(replicas)) = (deploy.mode, self.replicas) {
            deploy.mode = Some(ServiceMode::Replicated { replicas });
        }
        if deploy.restart.is_none() {
            deploy.restart = self.restart;
        }
        if self.limits != Limits::default() && deploy.resources.limits.is_none() {
            deploy.resources.limits = Some(self.limits);
        }
        if self.reservations != Reservations::default() && deploy.resources.reservations.is_none() {
            deploy.resources.reservations = Some(self.reservations);
        }
    }
}

/// Parses `no`, `always`, `unless-stopped` or `on-failure[:N]`. `None` for the cluster's default.
fn restart(node: &Node, problems: &mut Problems) -> Option<RestartPolicy> {
    let written = text(node, "restart", problems);
    let (word, count) = written.split_once(':').map_or((written.as_str(), None), |(w, n)| (w, Some(n)));
    let policy = |condition| Some(RestartPolicy { condition, ..RestartPolicy::default() });
    match (word, count.map(str::parse::<u64>)) {
        ("always" | "unless-stopped", None) => None,
        // YAML 1.1 reads an unquoted `no` as false.
        ("no" | "false", None) => policy(RestartCondition::None),
        ("on-failure", None) => policy(RestartCondition::OnFailure),
        ("on-failure", Some(Ok(most))) => Some(RestartPolicy {
            condition: RestartCondition::OnFailure,
            max_attempts: Some(most),
            ..RestartPolicy::default()
        }),
        _ => {
            let known = "no, always, unless-stopped, on-failure or on-failure:NUMBER";
            problems.add(node.location, format!("restart is {known}, not {written:?}"));
            None
        }
    }
}

/// Parses `OS/ARCHITECTURE`.
fn platform(node: &Node, problems: &mut Problems) -> Option<Platform> {
    let written = text(node, "platform", problems);
    let mut parts = written.split('/');
    match (parts.next(), parts.next()) {
        (Some("linux"), architecture) => {
            Some(Platform { os: "linux".into(), architecture: architecture.unwrap_or_default().to_owned() })
        }
        _ => {
            problems.add(node.location, format!("a platform is linux/ARCHITECTURE, not {written:?}"));
            None
        }
    }
}

fn logging(node: &Node, problems: &mut Problems) -> Option<Driver> {
    let mut log = Driver::default();
    for field in entries(node, "logging", problems) {
        match field.key.as_str() {
            "driver" => log.name = text(&field.value, "driver", problems),
            "options" => log.options = pairs(&field.value, "options", problems),
            _ => unknown_key(field, "logging", &["driver", "options"], problems),
        }
    }
    Some(log)
}

const NETWORK_KEYS: [&str; 9] = [
    "aliases",
    "driver_opts",
    "ipv4_address",
    "ipv6_address",
    "link_local_ips",
    "mac_address",
    "priority",
    "gw_priority",
    "interface_name",
];

fn attachments(
    node: &Node,
    key: &str,
    scope: &crate::reader::Scope<'_>,
    networks: &mut Networks,
    problems: &mut Problems,
) -> Vec<NetworkAttachmentSpec> {
    let stack = scope.stack;
    let is_swarm = scope.options.is_swarm;
    let own = |target: String| {
        // The node's own networks have no aliases.
        let aliases =
            if matches!(target.as_str(), "host" | "none" | "bridge") { Vec::new() } else { vec![key.to_owned()] };
        NetworkAttachmentSpec { target, aliases, ..NetworkAttachmentSpec::default() }
    };
    if let Value::Sequence(list) = &node.value {
        return list
            .iter()
            .map(|item| own(networks.use_of(&text(item, "a network", problems), stack, item.location, problems)))
            .collect();
    }
    let mut result = Vec::new();
    for entry in entries(node, "networks", problems) {
        let mut attachment = own(networks.use_of(&entry.key, stack, entry.location, problems));
        for field in entries(&entry.value, "a network of a service", problems) {
            match field.key.as_str() {
                "aliases" => attachment.aliases.extend(texts(&field.value, "aliases", problems)),
                "driver_opts" => attachment.driver_options.extend(pairs(&field.value, "driver_opts", problems)),
                "ipv4_address" | "ipv6_address" if !is_swarm => {
                    attachment.driver_options.extend(networks.fix_address(&entry.key, key, field, problems));
                }
                "mac_address" if !is_swarm => problems.warn(field.location, format!("mac_address: {}", keys::NO_MAC)),
                "ipv4_address" | "ipv6_address" | "link_local_ips" | "mac_address" => problems.add(
                    field.location,
                    format!("{}: tasks get their addresses from the cluster: remove it, and use the name", field.key),
                ),
                "priority" | "gw_priority" | "interface_name" => {
                    problems.warn(field.location, format!("{}: it has no effect in a cluster", field.key));
                }
                key if key.starts_with("x-") => settings::foreign_extension(field, problems),
                _ => unknown_key(field, "a network of a service", &NETWORK_KEYS, problems),
            }
        }
        result.push(attachment);
    }
    result
}
