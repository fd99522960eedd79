//! What a Compose file calls the fields of Docker's API.

use skep_proto::labels::{CONTAINER_NAME_LABEL, DEPENDS_ON_LABEL, EXPOSE_LABEL};

use crate::fields::{Field, shown};

/// The names that are not the API's in snake case.
const KEYS: [(&str, &str); 18] = [
    ("Args", "command"),
    ("CapabilityAdd", "cap_add"),
    ("CapabilityDrop", "cap_drop"),
    ("Command", "entrypoint"),
    ("DNSConfig", "dns"),
    ("Dir", "working_dir"),
    ("Groups", "group_add"),
    ("Hosts", "extra_hosts"),
    ("LogDriver", "logging"),
    ("MaxReplicas", "max_replicas_per_node"),
    ("MemoryBytes", "memory"),
    ("Mode", "endpoint_mode"),
    ("NanoCPUs", "cpus"),
    ("OpenStdin", "stdin_open"),
    ("PublishMode", "mode"),
    ("PublishedPort", "published"),
    ("TTY", "tty"),
    ("TargetPort", "target"),
];

/// The fields whose parts have the user's own names.
const MAPPINGS: [&str; 5] = ["Networks", "Options", "StorageOpt", "Sysctls", "Ulimits"];

/// `command` is the entry point in a pod and the arguments in a Compose file, so the fields of a service that may be a
/// pod keep the names of Docker's API.
pub(super) fn word(field: &Field, may_be_pod: bool) -> String {
    if let Some(Item { name, length, key }) = item(&field.path) {
        let rest: Vec<_> = field.path[length..].iter().filter(|part| *part != "File" && *part != key).collect();
        return rest.into_iter().fold(name, |name, part| match part.as_str() {
            "Mode" | "UID" | "GID" => format!("{name}, {}", part.to_lowercase()),
            part => format!("{name}, {}", key_of(part)),
        });
    }
    let name = shown(&field.path);
    let parts: Vec<_> = field.path.iter().map(String::as_str).collect();
    let own = match &parts[..] {
        [.., "Image"] | [.., "Replicas"] if !name.contains([' ', '.']) => return name.to_lowercase(),
        [.., "Mounts", target, "VolumeOptions", "Files", _] => return format!("files at {target}"),
        ["Labels", DEPENDS_ON_LABEL] if !may_be_pod => return "depends_on".to_owned(),
        ["Labels", CONTAINER_NAME_LABEL] if !may_be_pod => return "container_name".to_owned(),
        ["Labels", EXPOSE_LABEL] if !may_be_pod => return "expose".to_owned(),
        // Labels, variables and mounts have a phrase.
        _ if may_be_pod || name.contains(' ') => return name,
        ["TaskTemplate", "ContainerSpec", rest @ ..] | ["TaskTemplate" | "EndpointSpec" | "Mode", rest @ ..] => rest,
        all => all,
    };
    let is_users = |at: usize| at > 0 && MAPPINGS.contains(&own[at - 1]);
    let words = own.iter().enumerate().map(|(at, part)| if is_users(at) { (*part).to_owned() } else { key_of(part) });
    words.into_iter().collect::<Vec<_>>().join(".")
}

pub(super) struct Item {
    pub name: String,
    /// The length of its path.
    pub length: usize,
    /// A field that each item of its kind has.
    pub key: &'static str,
}

/// The port, secret or config that a field belongs to.
pub(super) fn item(path: &[String]) -> Option<Item> {
    match path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["EndpointSpec", "Ports", port, _, ..] => {
            Some(Item { name: format!("port {}", port.trim_prefix("0:")), length: 3, key: "TargetPort" })
        }
        ["TaskTemplate", "ContainerSpec", "Secrets", name, _, ..] => {
            Some(Item { name: format!("secret {name}"), length: 4, key: "SecretName" })
        }
        ["TaskTemplate", "ContainerSpec", "Configs", name, _, ..] => {
            Some(Item { name: format!("config {name}"), length: 4, key: "ConfigName" })
        }
        _ => None,
    }
}

fn key_of(name: &str) -> String {
    if let Some((_, key)) = KEYS.iter().find(|(own, _)| *own == name) {
        return (*key).to_owned();
    }
    let mut key = String::new();
    let mut follows_lower = false;
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && follows_lower {
            key.push('_');
        }
        follows_lower = letter.is_ascii_lowercase();
        key.push(letter.to_ascii_lowercase());
    }
    key
}
