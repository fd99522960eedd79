//! A container of a pod (core/v1, `Container`).

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::model::ContainerSpec;
use skep_proto::model::container::Healthcheck;
use skep_proto::model::kube::details::TerminationMessage;
use skep_proto::model::pod::{Action, PodContainer, Pull, Role};
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::reference::Parts;

use super::env::{self, Environment};
use super::resources;
use super::volume::{MountInputs, Volumes};
use super::{ContainerPort, Context, Pod, details, escaped, part, probe, security, unescaped};
use crate::decode::{boolean, entries, items, text, texts, unknown_key};
use crate::kube::service::port_number;
use crate::kube::unread_keys::UnreadKeys;
use crate::kube::uses::Uses;
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

/// What the containers of a pod have in common.
pub struct Shared<'a> {
    pub security: &'a security::Pod,
    pub volumes: &'a mut Volumes,
    /// Time between the stop signal and SIGKILL; `None` for Docker's default.
    pub grace: Option<Duration>,
    /// The role of the containers in this list.
    pub role: Role,
}

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a container",
    known: &[
        "name",
        "image",
        "command",
        "args",
        "workingDir",
        "env",
        "envFrom",
        "ports",
        "resources",
        "volumeMounts",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle",
        "imagePullPolicy",
        "securityContext",
        "stdin",
        "tty",
        "restartPolicy",
    ],
    refused: &[
        ("volumeDevices", "block devices cannot be claimed"),
        ("resizePolicy", "a change of resources replaces the task"),
        ("stdinOnce", "remove it"),
    ],
    ignored: &[
        ("terminationMessagePath", "what a container says at its end is in its log"),
        ("terminationMessagePolicy", "what a container says at its end is in its log"),
    ],
};

fn name(node: &Node, uses: &mut Uses, problems: &mut Problems) -> String {
    let name = text(node, "name", problems);
    if !super::meta::is_name(&name) || name.contains('.') || name.len() > 63 {
        let text = format!("{name:?} is not a valid name of a container: use lower-case letters, digits and -");
        problems.add(node.location, text);
    }
    if !uses.names.insert(name.clone()) {
        problems.add(node.location, format!("two containers of the pod have the name {name:?}"));
    }
    name
}

pub fn read(
    node: &Node,
    shared: Shared<'_>,
    context: &Context<'_>,
    uses: &mut Uses,
    pod: &mut Pod,
    problems: &mut Problems,
) -> Option<ContainerSpec> {
    let is_docker = context.owner.is_docker();
    // Kubernetes ignores the image's health check.
    let no_check = || Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() };
    let mut container = ContainerSpec {
        labels: super::labels(context),
        stop_grace: shared.grace,
        healthcheck: (!is_docker).then(no_check),
        pod: Some(PodContainer { role: shared.role, ..PodContainer::default() }),
        ..ContainerSpec::default()
    };
    uses.paths.clear();
    let fields = entries(node, "a container", problems);
    let of = |key: &str| fields.iter().find(|field| field.key == key).map(|field| &field.value);
    // Resources, ports and variables come first, because other fields refer to them.
    let amounts = of("resources").map_or_else(Default::default, |node| resources::read(node, is_docker, problems));
    let own_ports = of("ports").map(|node| ports(node, pod, problems)).unwrap_or_default();
    let env_from = of("envFrom").map(|node| &**node);
    let env = of("env").map(|node| &**node);
    let (environment, is_resolved) = variables(env_from, env, context, &amounts, &mut container, problems);
    // The node expands references to variables that it resolves.
    let known = is_resolved.then_some(&environment);
    for field in fields {
        let value = &field.value;
        match field.key.as_str() {
            "name" => container.name = name(value, uses, problems),
            "image" => {
                container.image = text(value, "image", problems);
                if let Some(message) = crate::check::image(&container.image) {
                    problems.add(value.location, message);
                }
            }
            "command" => container.command = words(value, known, context, problems),
            "args" => container.args = words(value, known, context, problems),
            "workingDir" => container.dir = text(value, "workingDir", problems),
            "volumeMounts" => {
                let inputs = MountInputs { gid: shared.security.fs_group, known };
                shared.volumes.mount(value, context, inputs, &mut container, uses, problems);
            }
            "livenessProbe" => {
                part(&mut container).liveness = probe::read(value, "livenessProbe", &own_ports, problems)
            }
            "readinessProbe" => {
                part(&mut container).readiness = probe::read(value, "readinessProbe", &own_ports, problems)
            }
            "startupProbe" => part(&mut container).startup = probe::read(value, "startupProbe", &own_ports, problems),
            "lifecycle" => lifecycle(value, &own_ports, &mut container, problems),
            "imagePullPolicy" => part(&mut container).pull = pull(value, problems),
            "restartPolicy" => match text(value, "restartPolicy", problems).as_str() {
                "Always" if shared.role == Role::Init => part(&mut container).role = Role::Sidecar,
                other => {
                    let text = "restartPolicy of a container is Always, for an init container that stays as a sidecar";
                    problems.add(value.location, format!("{text}; not {other:?}"));
                }
            },
            "stdin" => container.open_stdin = boolean(value, "stdin", problems),
            "stdinOnce" if context.has_details() => {
                details::of(&mut container).stdin_once = boolean(value, "stdinOnce", problems)
            }
            "stdinOnce" if context.objects.known.is_api => {}
            "tty" => container.tty = boolean(value, "tty", problems),
            "env" | "envFrom" | "ports" | "resources" | "securityContext" => {}
            "terminationMessagePath" | "terminationMessagePolicy" if context.has_termination_messages() => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    security::container(
        of("securityContext").map(|node| &**node),
        node.location,
        shared.security,
        context.has_details(),
        &mut container,
        problems,
    );
    if context.has_termination_messages() {
        super::details::of(&mut container).termination = Some(termination_message(node, problems));
    }
    if container.name.is_empty() || container.image.is_empty() {
        problems.add(node.location, "a container needs a name and an image");
        return None;
    }
    let by_default = if is_docker { None } else { default_pull(&container.image) };
    let own = part(&mut container);
    own.limits = resources::limits(&amounts.limits);
    check_probes(own, node, problems);
    if context.has_details() {
        expand_probes(own, &environment, |bytes| context.spend(bytes, node.location, problems));
    }
    if own.pull.is_none() {
        own.pull = by_default;
    }
    if is_docker {
        // Docker's services can have placeholders.
        let texts = [&mut container.env, &mut container.command, &mut container.args];
        texts.into_iter().flatten().for_each(|text| *text = unescaped(text));
    } else {
        container.labels.insert(crate::stack::IMAGE_LABEL.to_owned(), container.image.clone());
    }
    uses.requests.push(amounts.requests);
    pod.ports.extend(own_ports);
    Some(container)
}

fn check_probes(own: &PodContainer, node: &Node, problems: &mut Problems) {
    let has_probe = own.liveness.is_some() || own.readiness.is_some() || own.startup.is_some();
    if own.role == Role::Init && has_probe {
        problems.add(
            node.location,
            "an init container ends by itself: it has no probes unless restartPolicy: Always makes it a sidecar",
        );
    }
}

/// Reads `envFrom` and `env`. Returns the variables that are known now, and whether those are all.
fn variables(
    from: Option<&Node>,
    own: Option<&Node>,
    context: &Context<'_>,
    amounts: &resources::Amounts,
    container: &mut ContainerSpec,
    problems: &mut Problems,
) -> (Environment, bool) {
    let mut environment = Environment::default();
    if context.has_details() && env::has_references(from, own) {
        details::of(container).variables = env::unresolved(from, own, context, amounts, &mut environment, problems);
        return (environment, false);
    }
    if let Some(node) = from {
        env::from(node, context, &mut environment, problems);
    }
    if let Some(node) = own {
        env::read(node, context, amounts, &mut environment, problems);
    }
    container.env = environment.lines();
    (environment, true)
}

fn words(node: &Node, known: Option<&Environment>, context: &Context<'_>, problems: &mut Problems) -> Vec<String> {
    let words = texts(node, "a command", problems);
    words.iter().map(|word| expanded(word, known, context, node.location, problems)).collect()
}

/// The text as a template, with its references expanded if the variables are `known`.
pub fn expanded(
    text: &str,
    known: Option<&Environment>,
    context: &Context<'_>,
    location: SourceLocation,
    problems: &mut Problems,
) -> String {
    let text = escaped(text);
    known.map_or(text.clone(), |known| known.expand(&text, |bytes| context.spend(bytes, location, problems)))
}

/// Expands the references in the commands of probes, which are no templates.
fn expand_probes(own: &mut PodContainer, environment: &Environment, mut spend: impl FnMut(usize) -> bool) {
    for probe in [&mut own.startup, &mut own.readiness, &mut own.liveness].into_iter().flatten() {
        if let Action::Exec { command } = &mut probe.action {
            command.iter_mut().for_each(|word| *word = unescaped(&environment.expand(word, &mut spend)));
        }
    }
}

fn pull(node: &Node, problems: &mut Problems) -> Option<Pull> {
    match text(node, "imagePullPolicy", problems).as_str() {
        "Always" => Some(Pull::Always),
        "IfNotPresent" => Some(Pull::IfNotPresent),
        "Never" => Some(Pull::Never),
        other => {
            problems.add(node.location, format!("imagePullPolicy is Always, IfNotPresent or Never, not {other:?}"));
            None
        }
    }
}

/// The default policy: `Always` for `latest` or without a tag, otherwise `IfNotPresent`.
pub fn default_pull(image: &str) -> Option<Pull> {
    let is_latest = matches!(Parts::of(image), Parts { tag: None | Some("latest"), digest: None, .. });
    Some(if is_latest { Pull::Always } else { Pull::IfNotPresent })
}

fn termination_message(container: &Node, problems: &mut Problems) -> TerminationMessage {
    let written = |key| container.get(key).and_then(|node| node.as_text()).filter(|text| !text.is_empty());
    let policy = written("terminationMessagePolicy").unwrap_or("File");
    if !matches!(policy, "File" | "FallbackToLogsOnError") {
        problems.add(
            container.location,
            format!("terminationMessagePolicy is File or FallbackToLogsOnError, not {policy:?}"),
        );
    }
    let path =
        format!("/{}", written("terminationMessagePath").unwrap_or("/dev/termination-log").trim_start_matches('/'));
    TerminationMessage { path, falls_back_to_log: policy != "File" }
}

fn lifecycle(node: &Node, ports: &[ContainerPort], container: &mut ContainerSpec, problems: &mut Problems) {
    for field in entries(node, "lifecycle", problems) {
        match field.key.as_str() {
            "preStop" => part(container).pre_stop = probe::hook(&field.value, "preStop", ports, problems),
            "postStart" => part(container).post_start = probe::hook(&field.value, "postStart", ports, problems),
            "stopSignal" => container.stop_signal = text(&field.value, "stopSignal", problems),
            _ => unknown_key(field, "lifecycle", &["preStop", "postStart", "stopSignal"], problems),
        }
    }
}

fn ports(node: &Node, pod: &mut Pod, problems: &mut Problems) -> Vec<ContainerPort> {
    let mut ports = Vec::new();
    let mut names = BTreeSet::new();
    for item in items(node, "ports", problems) {
        let mut name = String::new();
        let mut number = None;
        let mut host = None;
        let mut protocol = skep_proto::model::service::Protocol::Tcp;
        for field in entries(item, "a port", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "name" => name = text(value, "name", problems),
                "containerPort" => number = port_number(value, "containerPort", problems),
                "protocol" => protocol = super::protocol(value, problems),
                "hostPort" => host = port_number(value, "hostPort", problems),
                "hostIP" => {
                    problems.warn(field.location, "hostIP is left out: the port is open on every address of the node")
                }
                _ => unknown_key(field, "a port", &["name", "containerPort", "protocol", "hostPort"], problems),
            }
        }
        let Some(number) = number else {
            problems.add(item.location, "a port needs a containerPort from 1 to 65535");
            continue;
        };
        if !name.is_empty() && !names.insert(name.clone()) {
            problems.add(item.location, format!("two ports of the container have the name {name:?}"));
        }
        if let Some(host) = host {
            pod.host_ports.push(PortConfig {
                name: name.clone(),
                protocol,
                target: number,
                published: Some(host),
                mode: PublishMode::Host,
                address: None,
            });
        }
        ports.push(ContainerPort { name, number, protocol });
    }
    ports
}
