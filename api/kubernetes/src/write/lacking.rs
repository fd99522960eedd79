//! Warnings for objects that skep accepts, but whose programs need a part of Kubernetes that it lacks by design.
//!
//! No object says what its program needs. The rights that it asks for and the paths that it mounts do.

use std::path::Path;

use serde_json::Value;

use crate::kinds::Kind;
use crate::rbac;

/// Each completes the sentence "skep has no".
const KUBELET: &str = "kubelet API, so metrics of nodes and cAdvisor cannot be read there: scrape skep's own metrics";
const CSI: &str = "CSI, so no driver or snapshot controller is called: a claim is a volume of one node, or NFS";
const PLUGINS: &str = "kubelet, so no CSI driver or device plugin can register";
const CNI: &str = "CNI, so no network plugin is called";
const RUNTIME: &str = "containerd or CRI socket: mount /var/run/docker.sock for Docker's API";
const LOG_FILES: &str = "log files of pods on its nodes: read logs through the API, as kubectl logs does";
const CONTROL_PLANE: &str = "files of a control plane or a kubelet on its nodes";
const AGGREGATION: &str = "aggregated APIs, so no APIService can be registered";
const SIGNING: &str = "CertificateSigningRequests";
const SCHEDULING: &str = "second scheduler, so no pod can be bound to a node";

/// (API group, resource, whether reading it is a sign too, part). Exporters list most kinds, and need none of them.
const RIGHTS: [(&str, &str, bool, &str); 11] = [
    ("", "nodes/proxy", true, KUBELET),
    ("", "nodes/metrics", true, KUBELET),
    ("", "nodes/stats", true, KUBELET),
    ("", "nodes/log", true, KUBELET),
    ("", "pods/binding", false, SCHEDULING),
    ("storage.k8s.io", "volumeattachments", false, CSI),
    ("storage.k8s.io", "volumeattachments/status", false, CSI),
    ("storage.k8s.io", "csidrivers", false, CSI),
    ("snapshot.storage.k8s.io", "volumesnapshotcontents/status", false, CSI),
    ("apiregistration.k8s.io", "apiservices", false, AGGREGATION),
    ("certificates.k8s.io", "certificatesigningrequests", false, SIGNING),
];
const READS: [&str; 3] = ["get", "list", "watch"];

/// Folders of a node. The first one that contains a path counts.
const PATHS: [(&str, &str); 15] = [
    ("/var/lib/kubelet/plugins", PLUGINS),
    ("/var/lib/kubelet/plugins_registry", PLUGINS),
    ("/var/lib/kubelet/device-plugins", PLUGINS),
    ("/var/lib/kubelet", CONTROL_PLANE),
    ("/etc/kubernetes", CONTROL_PLANE),
    ("/etc/cni", CNI),
    ("/opt/cni", CNI),
    ("/run/containerd", RUNTIME),
    ("/var/run/containerd", RUNTIME),
    ("/run/k3s/containerd", RUNTIME),
    ("/run/crio", RUNTIME),
    ("/var/run/crio", RUNTIME),
    ("/var/log/pods", LOG_FILES),
    ("/var/log/containers", LOG_FILES),
    ("/var/lib/docker/containers", LOG_FILES),
];

/// One warning for each part, unless the object needed it before.
pub fn warnings(kind: &Kind, old: Option<&Value>, object: &Value) -> Vec<String> {
    let mut known: Vec<_> = old.into_iter().flat_map(|old| signs(kind, old)).map(|(_, part)| part).collect();
    let mut found = Vec::new();
    for (sign, part) in signs(kind, object) {
        if !known.contains(&part) {
            known.push(part);
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            found.push(format!("the {} {name} {sign}, but skep has no {part}", kind.kind));
        }
    }
    found
}

fn signs(kind: &Kind, object: &Value) -> Vec<(String, &'static str)> {
    if kind.group() == rbac::GROUP {
        return items(&object["rules"]).flat_map(of_rule).collect();
    }
    let pod = ["/spec/jobTemplate/spec/template/spec", "/spec/template/spec", "/spec"].iter();
    let volumes = pod.filter(|_| kind.is_workload()).find_map(|at| object.pointer(at)).map(|pod| &pod["volumes"]);
    let of_path = |path: &str| {
        let (_, part) = PATHS.iter().find(|(folder, _)| Path::new(path).starts_with(folder))?;
        Some((format!("mounts {path}"), *part))
    };
    volumes.into_iter().flat_map(items).filter_map(|volume| of_path(volume["hostPath"]["path"].as_str()?)).collect()
}

/// A wildcard names no need.
fn of_rule(rule: &Value) -> impl Iterator<Item = (String, &'static str)> {
    let has = move |key: &str, name: &str| items(&rule[key]).any(|own| own == name);
    let writes = items(&rule["verbs"]).any(|verb| !READS.iter().any(|read| verb == read));
    let asked = RIGHTS.into_iter().filter(move |(group, resource, counts_reads, _)| {
        has("apiGroups", group) && has("resources", resource) && (writes || *counts_reads)
    });
    asked.map(|(_, resource, _, part)| (format!("grants {resource}"), part))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::known;

    #[test]
    fn a_role_names_each_missing_part_once_and_only_when_it_is_new() {
        let role = json!({"metadata": {"name": "prometheus"}, "rules": [
            {"apiGroups": [""], "resources": ["pods", "nodes/proxy", "nodes/metrics"], "verbs": ["get"]},
            {"apiGroups": ["storage.k8s.io"], "resources": ["volumeattachments"], "verbs": ["list", "watch"]},
            {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]});
        let expected = format!("the ClusterRole prometheus grants nodes/proxy, but skep has no {KUBELET}");
        assert_eq!(warnings(known("ClusterRole"), None, &role), [expected]);
        assert!(warnings(known("ClusterRole"), Some(&role), &role).is_empty());
    }

    #[test]
    fn a_workload_names_the_parts_whose_folders_it_mounts() {
        let paths = ["/var/log/pods/", "/var/lib/kubelet/plugins/nfs", "/var/log/podsX", "/srv"];
        let volumes = paths.map(|path| json!({"hostPath": {"path": path}}));
        let set = json!({"metadata": {"name": "agent"}, "spec": {"template": {"spec": {"volumes": volumes}}}});
        let expected = [(paths[0], LOG_FILES), (paths[1], PLUGINS)]
            .map(|(path, part)| format!("the DaemonSet agent mounts {path}, but skep has no {part}"));
        assert_eq!(warnings(known("DaemonSet"), None, &set), expected);
    }
}
