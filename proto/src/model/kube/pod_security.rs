//! The Pod Security Standards, as the labels `pod-security.kubernetes.io/…` of a namespace ask for them. The checks are
//! those of the latest version, whatever `…-version` says.

mod checks;

use serde_json::Value;

use crate::labels::{NETWORKS_ANNOTATION, SPEC_ANNOTATION};
use crate::model::service::PublishMode;
use crate::model::{Document, Labels, ServiceSpec};

pub const PREFIX: &str = "pod-security.kubernetes.io/";
pub const LEVELS: [&str; 3] = ["privileged", "baseline", "restricted"];
const TEMPLATES: [&str; 2] = ["/spec/template", "/spec/jobTemplate/spec/template"];
const CAPABILITIES: &str =
    "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
const SYSCTLS: &str = "kernel.shm_rmid_forced net.ipv4.ip_local_port_range net.ipv4.ip_unprivileged_port_start \
                       net.ipv4.tcp_syncookies net.ipv4.ping_group_range net.ipv4.ip_local_reserved_ports \
                       net.ipv4.tcp_keepalive_time net.ipv4.tcp_fin_timeout net.ipv4.tcp_keepalive_intvl \
                       net.ipv4.tcp_keepalive_probes net.ipv4.tcp_rmem net.ipv4.tcp_wmem";

/// One of [`LEVELS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level(&'static str);

/// The levels of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Level,
    pub warn: Level,
}

impl Policy {
    pub fn path(namespace: &str) -> String {
        Document::path("namespaces", "", namespace)
    }

    /// A level that cannot be read is the strictest.
    pub fn of_document(namespace: &Document) -> Self {
        namespace.object().map_or(Self::read(|_| Some("")), |object| Self::of_object(&object))
    }

    pub fn of_object(namespace: &Value) -> Self {
        Self::read(|key| namespace["metadata"]["labels"][key].as_str())
    }

    pub fn of_labels(labels: &Labels) -> Self {
        Self::read(|key| labels.get(key).map(String::as_str))
    }

    fn read<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Self {
        let [enforce, warn] = ["enforce", "warn"].map(|mode| {
            let word = label(&format!("{PREFIX}{mode}")).unwrap_or("privileged");
            Level(LEVELS.into_iter().find(|level| *level == word).unwrap_or("restricted"))
        });
        Self { enforce, warn }
    }
}

impl Level {
    /// What a workload's manifest violates, in Kubernetes' words.
    pub fn judge(self, workload: &Value) -> Option<String> {
        self.describe(&checks::violations(workload, self.0))
    }

    /// The same for what a service without a manifest adds to `before`. The further checks of `restricted` ask for
    /// fields that only a manifest has.
    pub fn judge_service(self, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Option<String> {
        let mut found = baseline_of_service(spec);
        let known = before.map(baseline_of_service).unwrap_or_default();
        found.retain(|name| self.0 != "privileged" && !known.contains(name));
        self.describe(&found)
    }

    fn describe(self, found: &[&str]) -> Option<String> {
        (!found.is_empty()).then(|| format!("PodSecurity \"{}:latest\": {}", self.0, found.join(", ")))
    }
}

/// Whether a change of a workload gives it new pods. An annotation of its template does, as in
/// `kubectl rollout restart`.
pub fn replaces_pods(old: &Value, new: &Value) -> bool {
    judged(old) != judged(new) || TEMPLATES.iter().any(|at| old.pointer(at) != new.pointer(at))
}

fn baseline_of_service(spec: &ServiceSpec) -> Vec<&'static str> {
    let containers = || spec.task.containers.iter();
    let privileges = || containers().flat_map(|container| &container.privileges);
    let options = || containers().flat_map(|container| &container.host_options);
    let is_other = |allowed: &str, name: &str| !allowed.split(' ').any(|word| word.eq_ignore_ascii_case(name));
    let mut added = containers().flat_map(|container| &container.cap_add).map(|name| name.trim_start_matches("CAP_"));
    let is_on_host = spec.task.networks.iter().any(|network| network.target == "host");
    let checks = [
        (is_on_host || options().any(|own| own.is_privileged()), "host namespaces"),
        (privileges().any(|own| own.privileged), "privileged"),
        (
            privileges().any(|own| !own.devices.is_empty()) || options().any(|own| !own.device_rules.is_empty()),
            "devices",
        ),
        (added.any(|name| is_other(CAPABILITIES, name)), "non-default capabilities"),
        (spec.mounts().any(|mount| mount.host_path().is_some()), "hostPath volumes"),
        (spec.ports().any(|port| port.mode == PublishMode::Host), "hostPort"),
        (privileges().any(|own| own.apparmor_unconfined), "forbidden AppArmor profile"),
        (privileges().any(|own| own.seccomp_unconfined), "seccompProfile"),
        (containers().flat_map(|own| own.sysctls.keys()).any(|name| is_other(SYSCTLS, name)), "forbidden sysctls"),
    ];
    checks.into_iter().filter_map(|(is_violated, name)| is_violated.then_some(name)).collect()
}

/// The pod template, and skep's annotations that change the service made of it.
fn judged(object: &Value) -> (&Value, [&Value; 2]) {
    let template = TEMPLATES.iter().find_map(|at| object.pointer(at));
    let annotations = [SPEC_ANNOTATION, NETWORKS_ANNOTATION].map(|key| &object["metadata"]["annotations"][key]);
    (&template.unwrap_or(object)["spec"], annotations)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::checks::violations;
    use super::*;

    /// The first pod is the example of "Apply Pod Security Standards at the Namespace Level" in Kubernetes' manual.
    #[test]
    fn a_plain_pod_is_baseline_and_a_hardened_one_is_restricted() {
        let mut pod = json!({"spec": {"containers": [{"image": "nginx", "ports": [{"containerPort": 80}]}]}});
        assert_eq!(violations(&pod, "baseline"), [""; 0]);
        let expected = [
            "allowPrivilegeEscalation != false",
            "unrestricted capabilities",
            "runAsNonRoot != true",
            "seccompProfile is not set",
        ];
        assert_eq!(violations(&pod, "restricted"), expected);
        pod["spec"]["securityContext"] = json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
        pod["spec"]["containers"][0]["securityContext"] =
            json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}});
        assert_eq!(violations(&json!({"spec": {"template": pod}}), "restricted"), [""; 0]);
    }

    #[test]
    fn baseline_refuses_each_way_to_the_node() {
        let with = |context: Value| json!({"initContainers": [{"securityContext": context}]});
        for spec in [
            json!({"volumes": [{"hostPath": {"path": "/"}}]}),
            json!({"hostNetwork": true}),
            json!({"containers": [{"ports": [{"hostPort": 22}]}]}),
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}]}}),
            with(json!({"privileged": true})),
            with(json!({"capabilities": {"add": ["NET_RAW"]}})),
            with(json!({"seccompProfile": {"type": "Unconfined"}})),
            with(json!({"seLinuxOptions": {"type": "spc_t"}})),
        ] {
            let pod = json!({"spec": spec});
            assert_eq!([violations(&pod, "baseline").len(), violations(&pod, "privileged").len()], [1, 0], "{pod}");
        }
        assert_eq!(violations(&json!({"metadata": {"annotations": {SPEC_ANNOTATION: "{}"}}}), "baseline").len(), 1);
    }
}
