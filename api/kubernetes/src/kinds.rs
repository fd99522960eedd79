//! The kinds advertised to clients: one table that drives discovery, OpenAPI and routing.

/// How objects of a kind are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Stored; the planner makes a service of it.
    Workload,
    /// Stored, and used by the planner.
    Stored,
    /// A function of the cluster's state. Nothing is stored.
    Computed,
    /// Stored without an effect. The text says why.
    Kept(&'static str),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Kind {
    pub group: &'static str,
    pub version: &'static str,
    pub plural: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
    pub class: Class,
    pub short: &'static [&'static str],
    /// Sub-resources. Those that are missing here do not exist for kubectl.
    pub sub: &'static [&'static str],
}

impl Kind {
    /// `deployments.apps`, also the first part of a document's path.
    pub fn resource(&self) -> String {
        if self.group.is_empty() { self.plural.to_owned() } else { format!("{}.{}", self.plural, self.group) }
    }

    pub fn api_version(&self) -> String {
        api_version(self.group, self.version)
    }

    /// Key of its schema.
    pub fn schema(&self) -> String {
        format!("{}.{}", self.api_version(), self.kind)
    }

    /// Whether the planner makes services of its objects.
    pub fn is_read(&self) -> bool {
        self.is_workload()
            || matches!(
                self.kind,
                "Service"
                    | "ConfigMap"
                    | "Secret"
                    | "PersistentVolumeClaim"
                    | "Ingress"
                    | "HorizontalPodAutoscaler"
                    | "NetworkPolicy"
                    | "ServiceAccount"
            )
    }

    pub fn is_workload(&self) -> bool {
        self.class == Class::Workload
    }
}

const NAMESPACED: bool = true;
const GLOBAL: bool = false;

#[allow(clippy::too_many_arguments, reason = "a row of the table")]
const fn row(
    group: &'static str,
    version: &'static str,
    plural: &'static str,
    kind: &'static str,
    namespaced: bool,
    class: Class,
    short: &'static [&'static str],
    sub: &'static [&'static str],
) -> Kind {
    Kind { group, version, plural, kind, namespaced, class, short, sub }
}

/// Sorted by group, as discovery shows them.
pub static KINDS: &[Kind] = &[
    row("", "v1", "namespaces", "Namespace", GLOBAL, Class::Stored, &["ns"], &["status", "finalize"]),
    row("", "v1", "nodes", "Node", GLOBAL, Class::Computed, &["no"], &["status"]),
    row(
        "",
        "v1",
        "pods",
        "Pod",
        NAMESPACED,
        Class::Workload,
        &["po"],
        &["status", "log", "exec", "attach", "portforward", "eviction", "ephemeralcontainers"],
    ),
    row("", "v1", "services", "Service", NAMESPACED, Class::Stored, &["svc"], &["status"]),
    row("", "v1", "configmaps", "ConfigMap", NAMESPACED, Class::Stored, &["cm"], &[]),
    row("", "v1", "secrets", "Secret", NAMESPACED, Class::Stored, &[], &[]),
    row("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim", NAMESPACED, Class::Stored, &["pvc"], &["status"]),
    row(
        "",
        "v1",
        "replicationcontrollers",
        "ReplicationController",
        NAMESPACED,
        Class::Workload,
        &["rc"],
        &["status", "scale"],
    ),
    row("", "v1", "events", "Event", NAMESPACED, Class::Computed, &["ev"], &[]),
    row("", "v1", "endpoints", "Endpoints", NAMESPACED, Class::Computed, &["ep"], &[]),
    row("", "v1", "serviceaccounts", "ServiceAccount", NAMESPACED, Class::Stored, &["sa"], &[]),
    row(
        "",
        "v1",
        "resourcequotas",
        "ResourceQuota",
        NAMESPACED,
        Class::Kept("nothing limits what a namespace uses as a whole"),
        &["quota"],
        &["status"],
    ),
    row(
        "",
        "v1",
        "limitranges",
        "LimitRange",
        NAMESPACED,
        Class::Kept("set resources of the containers"),
        &["limits"],
        &[],
    ),
    row("", "v1", "persistentvolumes", "PersistentVolume", GLOBAL, Class::Stored, &["pv"], &["status"]),
    row("apps", "v1", "deployments", "Deployment", NAMESPACED, Class::Workload, &["deploy"], &["status", "scale"]),
    row("apps", "v1", "replicasets", "ReplicaSet", NAMESPACED, Class::Workload, &["rs"], &["status", "scale"]),
    row("apps", "v1", "statefulsets", "StatefulSet", NAMESPACED, Class::Workload, &["sts"], &["status", "scale"]),
    row("apps", "v1", "daemonsets", "DaemonSet", NAMESPACED, Class::Workload, &["ds"], &["status"]),
    row("apps", "v1", "controllerrevisions", "ControllerRevision", NAMESPACED, Class::Stored, &[], &[]),
    row(
        "autoscaling",
        "v2",
        "horizontalpodautoscalers",
        "HorizontalPodAutoscaler",
        NAMESPACED,
        Class::Stored,
        &["hpa"],
        &["status"],
    ),
    row("batch", "v1", "jobs", "Job", NAMESPACED, Class::Workload, &[], &["status"]),
    row("batch", "v1", "cronjobs", "CronJob", NAMESPACED, Class::Workload, &["cj"], &["status"]),
    row("coordination.k8s.io", "v1", "leases", "Lease", NAMESPACED, Class::Stored, &[], &[]),
    row("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice", NAMESPACED, Class::Computed, &[], &[]),
    row("networking.k8s.io", "v1", "ingresses", "Ingress", NAMESPACED, Class::Stored, &["ing"], &["status"]),
    row(
        "networking.k8s.io",
        "v1",
        "ingressclasses",
        "IngressClass",
        GLOBAL,
        Class::Kept("the gateway serves the classes skep, nginx and traefik"),
        &[],
        &[],
    ),
    row("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy", NAMESPACED, Class::Stored, &["netpol"], &[]),
    row(
        "policy",
        "v1",
        "poddisruptionbudgets",
        "PodDisruptionBudget",
        NAMESPACED,
        Class::Stored,
        &["pdb"],
        &["status"],
    ),
    row(
        "rbac.authorization.k8s.io",
        "v1",
        "clusterrolebindings",
        "ClusterRoleBinding",
        GLOBAL,
        Class::Stored,
        &[],
        &[],
    ),
    row("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole", GLOBAL, Class::Stored, &[], &[]),
    row("rbac.authorization.k8s.io", "v1", "rolebindings", "RoleBinding", NAMESPACED, Class::Stored, &[], &[]),
    row("rbac.authorization.k8s.io", "v1", "roles", "Role", NAMESPACED, Class::Stored, &[], &[]),
    row(
        "scheduling.k8s.io",
        "v1",
        "priorityclasses",
        "PriorityClass",
        GLOBAL,
        Class::Kept("no pod makes way for another"),
        &["pc"],
        &[],
    ),
    row(
        "storage.k8s.io",
        "v1",
        "storageclasses",
        "StorageClass",
        GLOBAL,
        Class::Kept("only a class with the provisioner skep has one"),
        &["sc"],
        &[],
    ),
];

/// A kind whose requests are answered immediately and never stored.
pub struct Answered {
    pub group: &'static str,
    pub version: &'static str,
    pub plural: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
    pub verbs: &'static [&'static str],
}

const fn review(group: &'static str, plural: &'static str, kind: &'static str) -> Answered {
    Answered { group, version: "v1", plural, kind, namespaced: GLOBAL, verbs: &["create"] }
}

const fn metrics(plural: &'static str, kind: &'static str, namespaced: bool) -> Answered {
    Answered { group: "metrics.k8s.io", version: "v1beta1", plural, kind, namespaced, verbs: &["get", "list"] }
}

pub const ANSWERED: &[Answered] = &[
    review("authentication.k8s.io", "selfsubjectreviews", "SelfSubjectReview"),
    review("authentication.k8s.io", "tokenreviews", "TokenReview"),
    review("authorization.k8s.io", "subjectaccessreviews", "SubjectAccessReview"),
    review("authorization.k8s.io", "selfsubjectaccessreviews", "SelfSubjectAccessReview"),
    review("authorization.k8s.io", "selfsubjectrulesreviews", "SelfSubjectRulesReview"),
    metrics("nodes", "NodeMetrics", GLOBAL),
    metrics("pods", "PodMetrics", NAMESPACED),
];

pub fn find(group: &str, plural: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.group == group && kind.plural == plural)
}

/// By the name in manifests.
pub fn named(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.kind == name)
}

/// A kind that the program itself needs.
pub fn known(name: &str) -> &'static Kind {
    named(name).expect("the kind is in the table")
}

pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_sorted_and_kinds_are_unique() {
        assert!(KINDS.is_sorted_by_key(|kind| kind.group));
        let names: std::collections::BTreeSet<_> = KINDS.iter().map(Kind::resource).collect();
        assert_eq!(names.len(), KINDS.len());
    }
}
