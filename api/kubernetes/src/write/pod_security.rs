//! The Pod Security Standards, as the labels `pod-security.kubernetes.io/…` of a namespace ask for them.
//!
//! Kubernetes stores a workload that violates them, and refuses its pods. Here the workload is refused. The checks are
//! those of the latest version, whatever `…-version` says.

use serde_json::Value;
use skep_proto::labels::{NETWORKS_ANNOTATION, SPEC_ANNOTATION};

use crate::kinds::{Kind, known};
use crate::refusal::Refusal;
use crate::view::{World, meta};

const PREFIX: &str = "pod-security.kubernetes.io/";
const LEVELS: [&str; 3] = ["privileged", "baseline", "restricted"];
const TEMPLATES: [&str; 2] = ["/spec/template", "/spec/jobTemplate/spec/template"];
const CAPABILITIES: &str =
    "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
const SYSCTLS: &str = "kernel.shm_rmid_forced net.ipv4.ip_local_port_range net.ipv4.ip_unprivileged_port_start \
                       net.ipv4.tcp_syncookies net.ipv4.ping_group_range net.ipv4.ip_local_reserved_ports \
                       net.ipv4.tcp_keepalive_time net.ipv4.tcp_fin_timeout net.ipv4.tcp_keepalive_intvl \
                       net.ipv4.tcp_keepalive_probes net.ipv4.tcp_rmem net.ipv4.tcp_wmem";
const SELINUX_TYPES: &str = "container_t container_init_t container_kvm_t container_engine_t";
const VOLUMES: &str = "name configMap csi downwardAPI emptyDir ephemeral image persistentVolumeClaim projected secret";

/// Returns warnings. Pods that exist are left alone, so an unchanged template passes.
///
/// # Errors
/// 403 for a pod that violates the enforced level, 422 for a namespace with an unknown level.
pub fn admit(
    world: &World,
    kind: &Kind,
    namespace: &str,
    old: Option<&Value>,
    object: &Value,
) -> Result<Vec<String>, Refusal> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if kind.kind == "Namespace" {
        return check_labels(object).map_err(|cause| Refusal::invalid(kind, name, &[cause])).map(|()| Vec::new());
    }
    let is_new = kind.is_workload() && old.is_none_or(|old| judged(old) != judged(object));
    let Some(record) = world.document(known("Namespace"), "", namespace).filter(|_| is_new) else {
        return Ok(Vec::new());
    };
    let labels = record.check().is_ok().then(|| meta::content(&record)["metadata"]["labels"].take());
    let violated = |mode: &str| {
        // A level that cannot be read is the strictest.
        let level = labels.as_ref().map_or(Some(""), |labels| labels[format!("{PREFIX}{mode}")].as_str())?;
        let level = if LEVELS.contains(&level) { level } else { "restricted" };
        let found = violations(object, level);
        (!found.is_empty()).then(|| format!("PodSecurity \"{level}:latest\": {}", found.join(", ")))
    };
    match violated("enforce") {
        Some(text) => Err(Refusal::forbidden(format!("{} \"{name}\" is forbidden: violates {text}", kind.plural()))),
        None => Ok(violated("warn").map(|text| format!("would violate {text}")).into_iter().collect()),
    }
}

fn check_labels(namespace: &Value) -> Result<(), (String, String)> {
    let labels = namespace["metadata"]["labels"].as_object().into_iter().flatten();
    labels.filter_map(|(key, value)| Some((key, key.strip_prefix(PREFIX)?, value))).try_for_each(
        |(key, name, value)| {
            let why = match name.strip_suffix("-version") {
                mode if !["enforce", "audit", "warn"].contains(&mode.unwrap_or(name)) => "unknown label",
                None if !LEVELS.iter().any(|level| value == level) => "must be one of privileged, baseline, restricted",
                Some(_) | None => return Ok(()),
            };
            Err((format!("metadata.labels[{key}]"), format!("Invalid value: {value}: {why}")))
        },
    )
}

/// The pod template, and skep's annotations that change the service made of it.
fn judged(object: &Value) -> (&Value, [&Value; 2]) {
    let template = TEMPLATES.iter().find_map(|at| object.pointer(at));
    let annotations = [SPEC_ANNOTATION, NETWORKS_ANNOTATION].map(|key| &object["metadata"]["annotations"][key]);
    (&template.unwrap_or(object)["spec"], annotations)
}

/// By the names of Kubernetes' checks.
fn violations(object: &Value, level: &str) -> Vec<&'static str> {
    let baseline = baseline(object).into_iter().filter(|_| level != "privileged");
    let all = baseline.chain(restricted(judged(object).0).into_iter().filter(|_| level == "restricted"));
    all.filter(|(is_violated, _)| *is_violated).map(|(_, name)| name).collect()
}

fn baseline(object: &Value) -> [(bool, &'static str); 11] {
    let (pod, annotations) = judged(object);
    let any = |is_bad: &dyn Fn(&Value) -> bool| contexts(pod).chain([&pod["securityContext"]]).any(is_bad);
    let is_set = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let has_label = |options: &Value| {
        let has_type = is_set(&options["type"]) && !is_in(SELINUX_TYPES, &options["type"]);
        has_type || is_set(&options["user"]) || is_set(&options["role"])
    };
    let mut ports = containers(pod).flat_map(|container| items(&container["ports"]));
    let is_unconfined = any(&|one| one["appArmorProfile"]["type"] == "Unconfined");
    [
        (annotations.iter().any(|value| !value.is_null()), "annotations that change the service"),
        (["hostNetwork", "hostPID", "hostIPC"].iter().any(|key| pod[key] == true), "host namespaces"),
        (any(&|one| one["privileged"] == true), "privileged"),
        (adds_other(pod, CAPABILITIES), "non-default capabilities"),
        (items(&pod["volumes"]).any(|volume| !volume["hostPath"].is_null()), "hostPath volumes"),
        (ports.any(|port| port["hostPort"].as_i64().is_some_and(|number| number != 0)), "hostPort"),
        (is_unconfined || profile_annotations(object).any(|one| one == "unconfined"), "forbidden AppArmor profile"),
        (any(&|one| has_label(&one["seLinuxOptions"])), "seLinuxOptions"),
        (any(&|one| one["procMount"] == "Unmasked"), "procMount"),
        (any(&|one| one["seccompProfile"]["type"] == "Unconfined"), "seccompProfile"),
        (items(&pod["securityContext"]["sysctls"]).any(|one| !is_in(SYSCTLS, &one["name"])), "forbidden sysctls"),
    ]
}

fn restricted(pod: &Value) -> [(bool, &'static str); 6] {
    let shared = &pod["securityContext"];
    let inherited =
        |pointer: &'static str| contexts(pod).map(move |own| own.pointer(pointer).or(shared.pointer(pointer)));
    let mut kinds = items(&pod["volumes"]).filter_map(Value::as_object).flat_map(|volume| volume.keys());
    let keeps_some = contexts(pod).any(|own| !items(&own["capabilities"]["drop"]).any(|name| name == "ALL"));
    let may_be_root = inherited("/runAsNonRoot").any(|flag| flag.is_none_or(|flag| flag != true));
    [
        (kinds.any(|key| !VOLUMES.split(' ').any(|known| known == key)), "restricted volume types"),
        (contexts(pod).any(|own| own["allowPrivilegeEscalation"] != false), "allowPrivilegeEscalation != false"),
        (keeps_some || adds_other(pod, "NET_BIND_SERVICE"), "unrestricted capabilities"),
        (may_be_root || shared["runAsNonRoot"] == false, "runAsNonRoot != true"),
        (contexts(pod).chain([shared]).any(|one| one["runAsUser"] == 0), "runAsUser=0"),
        (inherited("/seccompProfile/type").any(|kind| kind.is_none()), "seccompProfile is not set"),
    ]
}

fn adds_other(pod: &Value, allowed: &str) -> bool {
    contexts(pod).flat_map(|own| items(&own["capabilities"]["add"])).any(|name| !is_in(allowed, name))
}

/// The older way to choose an AppArmor profile.
fn profile_annotations(object: &Value) -> impl Iterator<Item = &Value> {
    let all = TEMPLATES.into_iter().chain([""]);
    let annotations = all.filter_map(|at| object.pointer(at)?["metadata"]["annotations"].as_object()).flatten();
    annotations.filter(|(key, _)| key.starts_with("container.apparmor.security.beta.")).map(|(_, value)| value)
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["containers", "initContainers", "ephemeralContainers"].into_iter().flat_map(|key| items(&pod[key]))
}

fn contexts(pod: &Value) -> impl Iterator<Item = &Value> {
    containers(pod).map(|container| &container["securityContext"])
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_in(words: &str, value: &Value) -> bool {
    words.split(' ').any(|word| value == word)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        assert!(check_labels(&json!({"metadata": {"labels": {format!("{PREFIX}enforce"): "strict"}}})).is_err());
    }
}
