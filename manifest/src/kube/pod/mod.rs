//! Pod templates (core/v1, `PodTemplateSpec`, `PodSpec`): the containers of a task and their common settings.

mod attached;
mod container;
mod context;
mod details;
mod env;
mod files;
mod folder;
mod names;
mod placement;
mod pod_term;
mod probe;
mod pull;
pub mod quantity;
mod resources;
mod security;
mod volume;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use skep_proto::model::container::DnsConfig;
use skep_proto::model::credentials::Credentials;
use skep_proto::model::kube::placement::WeightedTerm;
use skep_proto::model::pod::{PodContainer, Role};
use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::task::{Placement, Resources};
use skep_proto::model::{ContainerSpec, Labels};

use crate::decode::{boolean, entries, items, parsed, text, texts};
use crate::problem::{Problems, SourceLocation};
use crate::stack::DeclaredVolume;
use crate::yaml::Node;

pub use attached::attach;
pub use container::default_pull;
pub use context::{Context, ORDINAL, name_prefix};
pub use files::File;
pub use folder::ROOTS;
pub use names::name;
pub use pull::is_credentials;
pub use resources::{Amount, PLAIN_DOMAIN};
pub use skep_proto::model::kube::namespace::NamedPort as ContainerPort;
pub use volume::check_persistent_volume;

use super::extension;
use super::known::{NEEDS_DETAILS, NEEDS_RELAY};
use super::meta::{self, Meta};
use super::unread_keys::UnreadKeys;
use super::uses::Uses;

/// Kubernetes' default time between the stop signal and SIGKILL.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub struct Template {
    /// Services select pods by its labels.
    pub meta: Meta,
    pub spec: Option<Rc<Node>>,
}

/// Reads `template` without its spec, which refers to other objects.
pub fn template(node: &Node, problems: &mut Problems) -> Template {
    let mut template = Template::default();
    for field in entries(node, "a pod template", problems) {
        match field.key.as_str() {
            "metadata" => template.meta = meta::read(Some(&field.value), field.location, false, problems),
            "spec" => template.spec = Some(field.value.clone()),
            _ => crate::decode::unknown_key(field, "a pod template", &["metadata", "spec"], problems),
        }
    }
    template
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Restart {
    #[default]
    Always,
    OnFailure,
    Never,
}

/// The result of a pod template.
#[derive(Debug, Clone, Default)]
pub struct Pod {
    /// Main containers first.
    pub containers: Vec<ContainerSpec>,
    /// Sum of the reservations.
    pub resources: Resources,
    pub placement: Placement,
    /// The labels of its service that concern placement.
    pub placement_labels: skep_proto::model::Labels,
    pub avoids: Vec<WeightedTerm>,
    pub ports: Vec<ContainerPort>,
    /// Ports that are published only on the pod's node.
    pub host_ports: Vec<PortConfig>,
    pub host_network: bool,
    /// As written, or empty; like `subdomain`.
    pub hostname: String,
    pub subdomain: String,
    /// The restart policy, with its location.
    pub restart: Option<(Restart, SourceLocation)>,
    pub volumes: Vec<DeclaredVolume>,
    pub credentials: Vec<Credentials>,
}

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a pod",
    known: &[
        "containers",
        "initContainers",
        "volumes",
        "restartPolicy",
        "terminationGracePeriodSeconds",
        "nodeSelector",
        "nodeName",
        "affinity",
        "tolerations",
        "topologySpreadConstraints",
        "priorityClassName",
        "securityContext",
        "hostNetwork",
        "hostAliases",
        "hostname",
        "subdomain",
        "dnsPolicy",
        "dnsConfig",
        "imagePullSecrets",
    ],
    refused: &[
        ("hostPID", NEEDS_DETAILS),
        ("hostIPC", NEEDS_DETAILS),
        ("shareProcessNamespace", NEEDS_DETAILS),
        ("runtimeClassName", "there is one runtime"),
        ("schedulerName", "there is one scheduler: remove it"),
        ("activeDeadlineSeconds", "let the program end itself, as with timeout(1)"),
        ("ephemeralContainers", "add them to a running pod with kubectl debug"),
        ("overhead", "add it to the requests of a container"),
        ("resources", "set resources of the containers"),
        ("setHostnameAsFQDN", "remove it"),
        ("hostUsers", "remove it"),
        ("resourceClaims", "devices are generic resources of nodes"),
        ("os", "use nodeSelector with kubernetes.io/os"),
    ],
    ignored: &[
        ("serviceAccountName", NEEDS_DETAILS),
        ("serviceAccount", NEEDS_DETAILS),
        ("priority", "name a PriorityClass"),
        ("preemptionPolicy", "name a PriorityClass"),
        ("readinessGates", "a task is ready when its containers are"),
        ("schedulingGates", "tasks are placed at once"),
    ],
};

/// The size of what each container gets a copy of.
fn copied_bytes(template: &Template, spec: &Node) -> usize {
    let keys = ["hostname", "hostAliases", "dnsConfig", "securityContext", "affinity", "tolerations"];
    let fields = keys.iter().filter_map(|key| spec.get(key)).map(|node| node.bytes());
    let pairs = template.meta.labels.iter().chain(&template.meta.annotations);
    fields.chain(pairs.map(|(key, value)| key.len() + value.len())).sum()
}

pub fn read(template: &Template, context: &Context<'_>, uses: &mut Uses, problems: &mut Problems) -> Pod {
    let mut pod = Pod::default();
    let Some(spec) = &template.spec else {
        problems.add(context.owner.location, "the pod template has no spec");
        return pod;
    };
    pod.placement_labels = context.objects.priority_classes.labels(spec, problems);
    let mut security = security::Pod::default();
    let is_docker = context.owner.is_docker();
    let mut grace = (!is_docker).then_some(GRACE);
    let mut hosts = Vec::new();
    let mut dns = None;
    let mut dns_policy = None;
    let mut volumes = volume::Volumes::default();
    let mut lists: Vec<(Role, &Rc<Node>)> = Vec::new();
    let mut common = context.has_details().then(|| details::Common::new(context));
    for field in entries(spec, "a pod", problems) {
        let value = &field.value;
        match field.key.as_str() {
            _ if common.as_mut().is_some_and(|common| common.read(field, &mut pod.placement, problems)) => {}
            "containers" => lists.insert(0, (Role::Main, value)),
            "initContainers" => lists.push((Role::Init, value)),
            "volumes" => volumes = volume::read(value, context, problems),
            "restartPolicy" => pod.restart = restart(value, problems).map(|restart| (restart, value.location)),
            "terminationGracePeriodSeconds" => {
                if let Some(seconds) =
                    parsed::<u32>(value, "terminationGracePeriodSeconds", "a number of seconds", problems)
                {
                    grace = Some(Duration::from_secs(seconds.into()));
                }
            }
            "nodeSelector" => placement::node_selector(value, &mut pod.placement, problems),
            "nodeName" => {
                pod.placement.constraints.push(format!("node.hostname=={}", text(value, "nodeName", problems)))
            }
            "affinity" => {
                let details = common.as_mut().map(|common| &mut common.details);
                pod.avoids = placement::affinity(value, context, &mut pod.placement, details, problems);
            }
            "topologySpreadConstraints" => placement::spread(value, &mut pod, problems),
            "priorityClassName" => drop(text(value, "priorityClassName", problems)),
            // Taints concern only pods with details.
            "tolerations" => drop(items(value, "tolerations", problems)),
            "securityContext" => security = security::pod(value, problems),
            "hostNetwork" => pod.host_network = boolean(value, "hostNetwork", problems),
            "hostAliases" => hosts = host_aliases(value, problems),
            "hostname" => pod.hostname = text(value, "hostname", problems),
            // The Service of a StatefulSet gives the pods their names.
            "subdomain" => {
                problems.warn(field.location, "subdomain is left out: members of a StatefulSet have names of their own")
            }
            "imagePullSecrets" => pod.credentials = pull::secrets(value, context, problems),
            "dnsPolicy" => dns_policy = Some((text(value, "dnsPolicy", problems), value.location)),
            "dnsConfig" => dns = Some(dns_config(value, problems)),
            "schedulerName" if value.as_text() == Some("default-scheduler") => {}
            "hostPID" | "hostIPC" | "shareProcessNamespace" | "setHostnameAsFQDN"
                if value.as_text() == Some("false") => {}
            "serviceAccountName" | "serviceAccount" if value.as_text() == Some("default") => {}
            // Only pods with details have tokens.
            "automountServiceAccountToken" => drop(boolean(value, &field.key, problems)),
            "enableServiceLinks" => {
                if boolean(value, &field.key, problems) {
                    problems.warn(field.location, "pods get no variables for Services: use their names");
                }
            }
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    let has_names = uses_cluster_resolver(dns_policy, pod.host_network, context, problems);
    let copied = copied_bytes(template, spec);
    for (role, list) in lists {
        for item in items(list, "containers", problems) {
            if !context.spend(copied + size_of::<ContainerSpec>(), item.location, problems) {
                break;
            }
            let shared = container::Shared { security: &security, volumes: &mut volumes, grace, role };
            if let Some(container) = container::read(item, shared, context, uses, &mut pod, problems) {
                pod.containers.push(container);
            }
        }
    }
    // A pod that is too large keeps nothing, so that it leaves the stack's budget to the others.
    if !context.spend(0, spec.location, problems) || !problems.spend(context.spent.get(), spec.location) {
        uses.requests.clear();
        return Pod::default();
    }
    for container in &mut pod.containers {
        container.hostname = escaped(&pod.hostname);
        container.hosts.clone_from(&hosts);
        container.dns.clone_from(&dns);
    }
    if pod.containers.iter().all(|container| container.pod.as_ref().is_some_and(|pod| pod.role != Role::Main)) {
        problems.add(spec.location, "a pod needs at least one container under containers");
    }
    if let Some(common) = common {
        common.complete(&mut pod, &volumes.affinity, has_names, security.fs_group, context);
    }
    pod.resources = resources::whole(&pod.containers, uses);
    if let (true, [only]) = (is_docker, pod.containers.as_mut_slice()) {
        plain(only, &mut pod.resources);
    }
    uses.requests.clear();
    pod.volumes = volumes.declared;
    pod
}

/// Checks `dnsPolicy`. On the node's network, `ClusterFirst` means the node's resolver (core/v1, `DNSPolicy`).
fn uses_cluster_resolver(
    policy: Option<(String, SourceLocation)>,
    host_network: bool,
    context: &Context<'_>,
    problems: &mut Problems,
) -> bool {
    let Some((policy, location)) = policy else { return !host_network };
    match policy.as_str() {
        "ClusterFirst" => return !host_network,
        "ClusterFirstWithHostNet" if !host_network || context.has_host_relay() => return true,
        "ClusterFirstWithHostNet" if context.has_details() => {
            problems.warn(location, format!("the pods get no names of Services: {NEEDS_RELAY}"));
        }
        "ClusterFirstWithHostNet" | "None" | "Default" => {}
        _ => problems.add(location, format!("dnsPolicy is ClusterFirst, Default or None, not {policy:?}")),
    }
    false
}

/// Removes the extension for pods from a task's only container, if Docker's API can express it.
fn plain(container: &mut ContainerSpec, whole: &mut Resources) {
    whole.limits = part(container).limits.take();
    container.hostname = unescaped(&container.hostname);
    if *part(container) == PodContainer::default() {
        container.pod = None;
        container.name.clear();
    }
}

fn restart(node: &Node, problems: &mut Problems) -> Option<Restart> {
    match text(node, "restartPolicy", problems).as_str() {
        "Always" => Some(Restart::Always),
        "OnFailure" => Some(Restart::OnFailure),
        "Never" => Some(Restart::Never),
        other => {
            problems.add(node.location, format!("restartPolicy is Always, OnFailure or Never, not {other:?}"));
            None
        }
    }
}

fn host_aliases(node: &Node, problems: &mut Problems) -> Vec<String> {
    let mut lines = Vec::new();
    for item in items(node, "hostAliases", problems) {
        let mut ip = String::new();
        let mut names = Vec::new();
        for field in entries(item, "a host alias", problems) {
            match field.key.as_str() {
                "ip" => ip = text(&field.value, "ip", problems),
                "hostnames" => names = texts(&field.value, "hostnames", problems),
                _ => crate::decode::unknown_key(field, "a host alias", &["ip", "hostnames"], problems),
            }
        }
        // `host-gateway` is the task's node. Kubernetes cannot express it, but exports of Compose files need it.
        if ip != "host-gateway" && ip.parse::<std::net::IpAddr>().is_err() {
            problems.add(item.location, format!("ip of a host alias is an address, not {ip:?}"));
        }
        lines.push(format!("{ip} {}", names.join(" ")));
    }
    lines
}

fn dns_config(node: &Node, problems: &mut Problems) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for field in entries(node, "dnsConfig", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "nameservers" => {
                for server in items(value, "nameservers", problems) {
                    dns.nameservers.extend(parsed::<std::net::IpAddr>(server, "a name server", "an address", problems));
                }
            }
            "searches" => dns.search = texts(value, "searches", problems),
            "options" => {
                for item in items(value, "options", problems) {
                    let part = |key: &str| item.get(key).and_then(|node| node.as_text()).unwrap_or_default().to_owned();
                    let name = part("name");
                    let value = part("value");
                    dns.options.push(if value.is_empty() { name } else { format!("{name}:{value}") });
                }
            }
            _ => crate::decode::unknown_key(field, "dnsConfig", &["nameservers", "searches", "options"], problems),
        }
    }
    dns
}

pub fn protocol(node: &Node, problems: &mut Problems) -> Protocol {
    match text(node, "protocol", problems).as_str() {
        "TCP" => Protocol::Tcp,
        "UDP" => Protocol::Udp,
        other => {
            problems.add(node.location, format!("a protocol is TCP or UDP, not {other:?}"));
            Protocol::Tcp
        }
    }
}

/// Escapes placeholders, so that the text is used literally.
pub fn escaped(text: &str) -> String {
    text.replace("{{", "{{\"{{\"}}")
}

/// Undoes [`escaped`].
fn unescaped(text: &str) -> String {
    text.replace("{{\"{{\"}}", "{{")
}

/// A container has the labels and annotations of its pod template.
fn labels(context: &Context<'_>) -> Labels {
    let own = context.meta.labels.iter().chain(&context.meta.annotations).filter(|(key, _)| !extension::is_ours(key));
    let own: BTreeMap<String, String> = own.map(|(k, v)| (k.clone(), v.clone())).collect();
    own.into_iter().chain([(crate::stack::STACK_LABEL.to_owned(), context.stack.to_owned())]).collect()
}

/// The extension for pods.
fn part(container: &mut ContainerSpec) -> &mut PodContainer {
    container.pod.get_or_insert_default()
}
