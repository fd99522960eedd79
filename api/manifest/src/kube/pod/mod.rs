//! Pod templates (core/v1, `PodTemplateSpec`, `PodSpec`): the containers of a task and their common settings.

mod container;
mod env;
mod files;
mod placement;
mod probe;
mod pull;
pub mod quantity;
mod resources;
mod security;
mod volume;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use skep_docker_json::credentials::Credentials;
use skep_proto::model::container::DnsConfig;
use skep_proto::model::pod::{PodContainer, Role};
use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::task::{Placement, Resources};
use skep_proto::model::{ContainerSpec, Labels};

use crate::decode::{boolean, entries, items, parsed, text, texts};
use crate::problem::{Problems, SourceLocation};
use crate::stack::DeclaredVolume;
use crate::yaml::Node;

pub use container::default_pull;
pub use files::File;
pub use pull::is_credentials;
pub use resources::{Amount, PLAIN_DOMAIN};

use super::build::Uses;
use super::claim::Claim;
use super::extension;
use super::meta::{self, Meta};
use super::object::Objects;
use super::unread_keys::UnreadKeys;

/// Kubernetes' default time between the stop signal and SIGKILL.
const GRACE: Duration = Duration::from_secs(30);

/// Bytes of a pod once its references are expanded, without the contents of mounted files.
const MAX_BYTES: usize = 1 << 20;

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

/// What pods of a workload can refer to.
pub struct Context<'a> {
    pub objects: &'a Objects,
    pub stack: &'a str,
    pub owner: &'a Meta,
    /// Metadata of the pod template.
    pub meta: &'a Meta,
    /// The name of a pod; a template if each pod has another name.
    pub pod_name: String,
    /// Templates of claims that each pod of a StatefulSet has for itself.
    pub own_claims: &'a [Claim],
    /// Bytes that the pod has spent.
    pub spent: Cell<usize>,
}

impl Context<'_> {
    fn own_claim(&self, name: &str) -> Option<&Claim> {
        self.own_claims.iter().find(|claim| claim.meta.name == name)
    }

    /// Spends bytes before they are copied into the pod. False, with a problem, when the pod would be too large.
    #[must_use]
    pub fn spend(&self, bytes: usize, location: SourceLocation, problems: &mut Problems) -> bool {
        let before = self.spent.replace(self.spent.get().saturating_add(bytes));
        let most = MAX_BYTES.min(problems.budget());
        if before <= most && self.spent.get() > most {
            let text = match most {
                MAX_BYTES => format!("the pod has more than {MAX_BYTES} bytes once its references are expanded: mount large values as files"),
                _ => "the pods together have too many bytes once their references are expanded: use several namespaces or stacks".to_owned(),
            };
            problems.add(location, text);
        }
        self.spent.get() <= most
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Restart {
    #[default]
    Always,
    OnFailure,
    Never,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerPort {
    /// May be empty.
    pub name: String,
    pub number: u16,
    pub protocol: Protocol,
}

/// The result of a pod template.
#[derive(Debug, Clone, Default)]
pub struct Pod {
    /// Main containers first.
    pub containers: Vec<ContainerSpec>,
    /// Sum of the reservations.
    pub resources: Resources,
    pub placement: Placement,
    pub ports: Vec<ContainerPort>,
    /// Ports that are published only on the pod's node.
    pub host_ports: Vec<PortConfig>,
    pub host_network: bool,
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
        ("hostPID", "tasks have their own processes"),
        ("hostIPC", "tasks have their own shared objects"),
        ("shareProcessNamespace", "containers of a task have their own processes: signal others by a file or a port"),
        ("runtimeClassName", "there is one runtime"),
        ("schedulerName", "there is one scheduler: remove it"),
        ("activeDeadlineSeconds", "let the program end itself, as with timeout(1)"),
        ("ephemeralContainers", "use skep exec"),
        ("overhead", "add it to the requests of a container"),
        ("resources", "set resources of the containers"),
        ("setHostnameAsFQDN", "remove it"),
        ("hostUsers", "remove it"),
        ("resourceClaims", "devices are generic resources of nodes"),
        ("os", "use nodeSelector with kubernetes.io/os"),
    ],
    ignored: &[
        ("serviceAccountName", "tasks have no account: there is no API server that they could ask"),
        ("serviceAccount", "tasks have no account: there is no API server that they could ask"),
        ("priorityClassName", "no task is ended to make room for another"),
        ("priority", "no task is ended to make room for another"),
        ("preemptionPolicy", "no task is ended to make room for another"),
        ("readinessGates", "a task is ready when its containers are"),
        ("schedulingGates", "tasks are placed at once"),
    ],
};

pub fn read(template: &Template, context: &Context<'_>, uses: &mut Uses, problems: &mut Problems) -> Pod {
    let mut pod = Pod::default();
    let Some(spec) = &template.spec else {
        problems.add(context.owner.location, "the pod template has no spec");
        return pod;
    };
    let mut security = security::Pod::default();
    let is_docker = context.owner.is_docker();
    let (mut grace, mut host_name, mut hosts) = ((!is_docker).then_some(GRACE), String::new(), Vec::new());
    let (mut dns, mut dns_policy) = (None, None);
    let mut volumes = volume::Volumes::default();
    let mut lists: Vec<(Role, &Rc<Node>)> = Vec::new();
    for field in entries(spec, "a pod", problems) {
        let value = &field.value;
        match field.key.as_str() {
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
            "affinity" => placement::affinity(value, &template.meta.labels, &mut pod.placement, problems),
            "topologySpreadConstraints" => placement::spread(value, &mut pod.placement, problems),
            // Nodes have no taints.
            "tolerations" => drop(items(value, "tolerations", problems)),
            "securityContext" => security = security::pod(value, problems),
            "hostNetwork" => pod.host_network = boolean(value, "hostNetwork", problems),
            "hostAliases" => hosts = host_aliases(value, problems),
            "hostname" => host_name = escaped(&text(value, "hostname", problems)),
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
            // Tasks have neither tokens nor variables for Services.
            "automountServiceAccountToken" | "enableServiceLinks" => drop(boolean(value, &field.key, problems)),
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    if let Some((policy, location)) = dns_policy
        && !matches!(policy.as_str(), "ClusterFirst" | "ClusterFirstWithHostNet" | "None" | "Default")
    {
        problems.add(location, format!("dnsPolicy is ClusterFirst, Default or None, not {policy:?}"));
    }
    // Each container gets a copy of these.
    let common = ["hostname", "hostAliases", "dnsConfig", "securityContext"].iter().filter_map(|key| spec.get(key));
    let pairs = template.meta.labels.iter().chain(&template.meta.annotations);
    let common: usize = common.map(|node| node.bytes()).chain(pairs.map(|(key, value)| key.len() + value.len())).sum();
    for (role, list) in lists {
        for item in items(list, "containers", problems) {
            if !context.spend(common + size_of::<ContainerSpec>(), item.location, problems) {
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
        container.hostname.clone_from(&host_name);
        container.hosts.clone_from(&hosts);
        container.dns.clone_from(&dns);
    }
    if pod.containers.iter().all(|container| container.pod.as_ref().is_some_and(|pod| pod.role != Role::Main)) {
        problems.add(spec.location, "a pod needs at least one container under containers");
    }
    pod.resources = resources::whole(&pod.containers, uses);
    if let (true, [only]) = (is_docker, pod.containers.as_mut_slice()) {
        plain(only, &mut pod.resources);
    }
    uses.requests.clear();
    pod.volumes = volumes.declared;
    pod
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
        let (mut ip, mut names) = (String::new(), Vec::new());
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
                    let (name, value) = (part("name"), part("value"));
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
