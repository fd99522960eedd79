//! The checks of a manifest's pods, and the fields that they read.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{CAPABILITIES, SYSCTLS, TEMPLATES, judged};

const SELINUX_TYPES: &str = "container_t container_init_t container_kvm_t container_engine_t";
const VOLUMES: &str = "name configMap csi downwardAPI emptyDir ephemeral image persistentVolumeClaim projected secret";

/// Manifests may have null for any field.
type List<T> = Option<Vec<T>>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Template {
    metadata: Option<Metadata>,
    spec: Option<Pod>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    annotations: Option<BTreeMap<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pod {
    host_network: Option<bool>,
    #[serde(rename = "hostPID")]
    host_pid: Option<bool>,
    #[serde(rename = "hostIPC")]
    host_ipc: Option<bool>,
    security_context: Option<SecurityContext>,
    containers: List<Container>,
    init_containers: List<Container>,
    ephemeral_containers: List<Container>,
    /// Each has a name, and a key for its kind.
    volumes: List<BTreeMap<String, Option<IgnoredAny>>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    security_context: Option<SecurityContext>,
    ports: List<Port>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    host_port: Option<i64>,
}

/// Of a pod or a container.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecurityContext {
    privileged: Option<bool>,
    allow_privilege_escalation: Option<bool>,
    run_as_non_root: Option<bool>,
    run_as_user: Option<i64>,
    proc_mount: Option<String>,
    capabilities: Option<Capabilities>,
    app_armor_profile: Option<Profile>,
    seccomp_profile: Option<Profile>,
    se_linux_options: Option<SeLinux>,
    sysctls: List<Sysctl>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Capabilities {
    add: List<String>,
    drop: List<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    r#type: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SeLinux {
    r#type: Option<String>,
    user: Option<String>,
    role: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Sysctl {
    name: String,
}

/// By the names of Kubernetes' checks.
pub fn violations(workload: &Value, level: &str) -> Vec<&'static str> {
    if level == "privileged" {
        return Vec::new();
    }
    let template = TEMPLATES.iter().find_map(|at| workload.pointer(at)).unwrap_or(workload);
    let Ok(Template { metadata, spec }) = Template::deserialize(template) else {
        return vec!["a field has a wrong type"];
    };
    let pod = spec.unwrap_or_default();
    let annotations = metadata.and_then(|own| own.annotations).unwrap_or_default();
    // The older way to choose a profile.
    let lifts_apparmor = annotations
        .iter()
        .any(|(key, value)| key.starts_with("container.apparmor.security.beta.") && value == "unconfined");
    let mut checks =
        vec![(judged(workload).1.iter().any(|value| !value.is_null()), "annotations that change the service")];
    checks.extend(pod.baseline(lifts_apparmor));
    if level != "baseline" {
        checks.extend(pod.restricted());
    }
    checks.into_iter().filter_map(|(is_violated, name)| is_violated.then_some(name)).collect()
}

impl Pod {
    fn baseline(&self, lifts_apparmor: bool) -> [(bool, &'static str); 10] {
        let mut ports = self.containers().flat_map(|container| container.ports.iter().flatten());
        [
            ([self.host_network, self.host_pid, self.host_ipc].contains(&Some(true)), "host namespaces"),
            (self.any(|one| one.privileged == Some(true)), "privileged"),
            (self.adds_other(CAPABILITIES), "non-default capabilities"),
            (self.volume_keys().any(|key| key == "hostPath"), "hostPath volumes"),
            (ports.any(|port| port.host_port.is_some_and(|number| number != 0)), "hostPort"),
            (
                lifts_apparmor || self.any(|one| one.app_armor_profile.iter().any(Profile::is_unconfined)),
                "forbidden AppArmor profile",
            ),
            (self.any(|one| one.se_linux_options.iter().any(SeLinux::is_custom)), "seLinuxOptions"),
            (self.any(|one| one.proc_mount.as_deref() == Some("Unmasked")), "procMount"),
            (self.any(|one| one.seccomp_profile.iter().any(Profile::is_unconfined)), "seccompProfile"),
            (
                self.any(|one| one.sysctls.iter().flatten().any(|sysctl| !is_in(SYSCTLS, &sysctl.name))),
                "forbidden sysctls",
            ),
        ]
    }

    fn restricted(&self) -> [(bool, &'static str); 6] {
        type Has = fn(&SecurityContext) -> bool;
        let one_lacks = |has: Has| !self.containers().all(|container| container.security_context.iter().any(has));
        let is_unset = |has: Has| one_lacks(has) && !self.security_context.iter().any(has);
        let keeps_some =
            one_lacks(|own| own.capabilities.iter().flat_map(|all| &all.drop).flatten().any(|name| name == "ALL"));
        let may_be_root =
            is_unset(|own| own.run_as_non_root.is_some()) || self.any(|one| one.run_as_non_root == Some(false));
        [
            (self.volume_keys().any(|key| !is_in(VOLUMES, key)), "restricted volume types"),
            (one_lacks(|own| own.allow_privilege_escalation == Some(false)), "allowPrivilegeEscalation != false"),
            (keeps_some || self.adds_other("NET_BIND_SERVICE"), "unrestricted capabilities"),
            (may_be_root, "runAsNonRoot != true"),
            (self.any(|one| one.run_as_user == Some(0)), "runAsUser=0"),
            (
                is_unset(|own| own.seccomp_profile.iter().any(|profile| profile.r#type.is_some())),
                "seccompProfile is not set",
            ),
        ]
    }

    fn containers(&self) -> impl Iterator<Item = &Container> {
        [&self.containers, &self.init_containers, &self.ephemeral_containers].into_iter().flatten().flatten()
    }

    fn any(&self, is_bad: impl Fn(&SecurityContext) -> bool) -> bool {
        self.containers().flat_map(|container| &container.security_context).chain(&self.security_context).any(is_bad)
    }

    fn adds_other(&self, allowed: &str) -> bool {
        self.any(|one| one.capabilities.iter().flat_map(|all| &all.add).flatten().any(|name| !is_in(allowed, name)))
    }

    fn volume_keys(&self) -> impl Iterator<Item = &String> {
        self.volumes.iter().flatten().flatten().filter(|(_, value)| value.is_some()).map(|(key, _)| key)
    }
}

impl Profile {
    fn is_unconfined(&self) -> bool {
        self.r#type.as_deref() == Some("Unconfined")
    }
}

impl SeLinux {
    fn is_custom(&self) -> bool {
        let other_type = self.r#type.iter().filter(|name| !is_in(SELINUX_TYPES, name));
        other_type.chain(&self.user).chain(&self.role).any(|name| !name.is_empty())
    }
}

fn is_in(words: &str, name: &str) -> bool {
    words.split(' ').any(|word| word == name)
}
