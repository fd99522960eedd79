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

/// A right that shows which part of Kubernetes a program needs.
struct Right {
    group: &'static str,
    resource: &'static str,
    /// Whether reading is a sign too. Exporters list most kinds, and need none of them.
    counts_reads: bool,
    part: &'static str,
}

impl Right {
    const fn any_verb(group: &'static str, resource: &'static str, part: &'static str) -> Self {
        Self { group, resource, counts_reads: true, part }
    }

    const fn writing(group: &'static str, resource: &'static str, part: &'static str) -> Self {
        Self { group, resource, counts_reads: false, part }
    }
}

const RIGHTS: [Right; 11] = [
    Right::any_verb("", "nodes/proxy", KUBELET),
    Right::any_verb("", "nodes/metrics", KUBELET),
    Right::any_verb("", "nodes/stats", KUBELET),
    Right::any_verb("", "nodes/log", KUBELET),
    Right::writing("", "pods/binding", SCHEDULING),
    Right::writing("storage.k8s.io", "volumeattachments", CSI),
    Right::writing("storage.k8s.io", "volumeattachments/status", CSI),
    Right::writing("storage.k8s.io", "csidrivers", CSI),
    Right::writing("snapshot.storage.k8s.io", "volumesnapshotcontents/status", CSI),
    Right::writing("apiregistration.k8s.io", "apiservices", AGGREGATION),
    Right::writing("certificates.k8s.io", "certificatesigningrequests", SIGNING),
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
    if !kind.is_workload() {
        return Vec::new();
    }
    let pointers = ["/spec/jobTemplate/spec/template/spec", "/spec/template/spec", "/spec"];
    let volumes = pointers.iter().find_map(|at| object.pointer(at)).map(|pod| &pod["volumes"]);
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
    let asked = RIGHTS.into_iter().filter(move |right| {
        has("apiGroups", right.group) && has("resources", right.resource) && (writes || right.counts_reads)
    });
    asked.map(|right| (format!("grants {}", right.resource), right.part))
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
