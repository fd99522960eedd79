//! Security contexts of pods and containers.

use std::collections::BTreeMap;

use skep_proto::model::ContainerSpec;
use skep_proto::model::container::Privileges;

use crate::decode::{boolean, entries, items, parsed, text, texts, unknown_key};
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::{Problems, SourceLocation};
use crate::yaml::{Entry, Node};

/// The security context of a pod, which its containers inherit.
#[derive(Debug, Clone, Default)]
pub struct Pod {
    user: User,
    /// Group of the volumes.
    pub fs_group: Option<u32>,
    groups: Vec<String>,
    sysctls: BTreeMap<String, String>,
    seccomp_unconfined: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct User {
    user: Option<u32>,
    group: Option<u32>,
    not_root: bool,
}

impl User {
    /// Reads a field about the user. Returns false for other fields.
    fn field(&mut self, field: &Entry, problems: &mut Problems) -> bool {
        let value = &field.value;
        match field.key.as_str() {
            "runAsUser" => self.user = parsed(value, "runAsUser", "a user's number", problems),
            "runAsGroup" => self.group = parsed(value, "runAsGroup", "a group's number", problems),
            "runAsNonRoot" => self.not_root = boolean(value, "runAsNonRoot", problems),
            _ => return false,
        }
        true
    }
}

const REFUSED: [(&str, &str); 1] = [("windowsOptions", "nodes run Linux")];
/// The kubelet ignores it too where SELinux is off.
const SELINUX: (&str, &str) = ("seLinuxOptions", "nodes do not label processes");

const UNREAD_POD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a pod's securityContext",
    known: &["runAsUser", "runAsGroup", "runAsNonRoot", "fsGroup", "supplementalGroups", "sysctls", "seccompProfile"],
    refused: &REFUSED,
    ignored: &[
        SELINUX,
        ("seLinuxChangePolicy", SELINUX.1),
        ("fsGroupChangePolicy", "the root of a volume is given to the group, what is below it keeps its owner"),
        ("supplementalGroupsPolicy", "groups of the image's user are merged"),
        ("appArmorProfile", "the node's default profile holds"),
    ],
};

pub fn pod(node: &Node, problems: &mut Problems) -> Pod {
    let mut pod = Pod::default();
    for field in entries(node, "a pod's securityContext", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "fsGroup" => pod.fs_group = parsed(value, "fsGroup", "a group's number", problems),
            "supplementalGroups" => pod.groups = texts(value, "supplementalGroups", problems),
            "sysctls" => {
                for item in items(value, "sysctls", problems) {
                    let part = |key: &str| item.get(key).and_then(|node| node.as_text()).unwrap_or_default().to_owned();
                    pod.sysctls.insert(part("name"), part("value"));
                }
            }
            "seccompProfile" => pod.seccomp_unconfined = seccomp(value, problems),
            _ if pod.user.field(field, problems) => {}
            _ => UNREAD_POD_KEYS.report(field, problems),
        }
    }
    pod
}

const UNREAD_CONTAINER_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a container's securityContext",
    known: &[
        "runAsUser",
        "runAsGroup",
        "runAsNonRoot",
        "privileged",
        "allowPrivilegeEscalation",
        "readOnlyRootFilesystem",
        "capabilities",
        "seccompProfile",
    ],
    refused: &REFUSED,
    ignored: &[SELINUX, ("appArmorProfile", "the node's default profile holds")],
};

/// Combines the security contexts of pod and container. `location` is that of the container.
pub fn container(
    node: Option<&Node>,
    location: SourceLocation,
    pod: &Pod,
    has_details: bool,
    container: &mut ContainerSpec,
    problems: &mut Problems,
) {
    let mut user = pod.user;
    let mut privileges = Privileges { seccomp_unconfined: pod.seccomp_unconfined, ..Privileges::default() };
    for field in node.map(|node| entries(node, "a container's securityContext", problems)).unwrap_or_default() {
        let value = &field.value;
        match field.key.as_str() {
            "privileged" => privileges.privileged = boolean(value, "privileged", problems),
            "allowPrivilegeEscalation" => {
                privileges.no_new_privileges = !boolean(value, "allowPrivilegeEscalation", problems);
            }
            "readOnlyRootFilesystem" => container.read_only = boolean(value, "readOnlyRootFilesystem", problems),
            "capabilities" => capabilities(value, container, problems),
            "seccompProfile" => privileges.seccomp_unconfined = seccomp(value, problems),
            "procMount" if value.as_text() == Some("Default") => {}
            "procMount" => {
                problems.add(value.location, "procMount is not supported by skep: only the value Default is accepted")
            }
            _ if user.field(field, problems) => {}
            _ => UNREAD_CONTAINER_KEYS.report(field, problems),
        }
    }
    let location = node.map_or(location, |node| node.location);
    if has_details {
        super::details::of(container).non_root = user.not_root;
    } else if user.not_root && user.user.is_none() {
        problems.warn(location, "runAsNonRoot without runAsUser is not enforced: the image's user runs the program");
    }
    if user.not_root && user.user == Some(0) {
        problems.add(location, "runAsNonRoot and runAsUser: 0 contradict each other");
    }
    container.user = match (user.user, user.group) {
        (Some(user), Some(group)) => format!("{user}:{group}"),
        (Some(user), None) => user.to_string(),
        // The image's user with this group.
        (None, Some(group)) => format!(":{group}"),
        (None, None) => String::new(),
    };
    container.groups = pod.groups.iter().cloned().chain(pod.fs_group.map(|group| group.to_string())).collect();
    container.sysctls.clone_from(&pod.sysctls);
    if privileges != Privileges::default() {
        container.privileges = Some(privileges);
    }
}

fn capabilities(node: &Node, container: &mut ContainerSpec, problems: &mut Problems) {
    let whole = |name: &String| {
        let upper = name.to_ascii_uppercase();
        if upper == "ALL" || upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") }
    };
    for field in entries(node, "capabilities", problems) {
        let names: Vec<String> = texts(&field.value, "capabilities", problems).iter().map(whole).collect();
        match field.key.as_str() {
            "add" => container.cap_add = names,
            "drop" => container.cap_drop = names,
            _ => unknown_key(field, "capabilities", &["add", "drop"], problems),
        }
    }
}

fn seccomp(node: &Node, problems: &mut Problems) -> bool {
    let mut kind = String::new();
    for field in entries(node, "seccompProfile", problems) {
        match field.key.as_str() {
            "type" => kind = text(&field.value, "type", problems),
            "localhostProfile" => {}
            _ => unknown_key(field, "seccompProfile", &["type"], problems),
        }
    }
    match kind.as_str() {
        "Unconfined" => return true,
        "RuntimeDefault" => {}
        other => {
            problems.add(node.location, format!("a seccomp profile is RuntimeDefault or Unconfined, not {other:?}"))
        }
    }
    false
}
