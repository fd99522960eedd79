//! The kinds advertised to clients. One table has the built-in ones; [`crate::custom`] adds others at run time.

use skep_proto::model::Document;

use crate::custom::CustomKind;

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
    /// Stored for the controller of a CustomResourceDefinition.
    Custom,
}

#[derive(Debug, Clone)]
pub struct Kind {
    group: &'static str,
    version: &'static str,
    plural: &'static str,
    /// The name of a built-in kind. It is empty for a custom one, which may be called `Service` too: see [`Self::name`].
    pub kind: &'static str,
    pub namespaced: bool,
    pub class: Class,
    short: &'static [&'static str],
    /// Sub-resources. Those that are missing here do not exist for kubectl.
    pub sub: &'static [&'static str],
    custom: Option<CustomKind>,
}

impl From<CustomKind> for Kind {
    fn from(custom: CustomKind) -> Self {
        let sub: &[&str] = match (custom.version().has_status, custom.version().scale.is_some()) {
            (true, true) => &["status", "scale"],
            (true, false) => &["status"],
            (false, true) => &["scale"],
            (false, false) => &[],
        };
        let namespaced = custom.definition().is_namespaced;
        Self { custom: Some(custom), ..row("", "", "", "", namespaced, Class::Custom, &[], sub) }
    }
}

impl Kind {
    pub fn custom(&self) -> Option<&CustomKind> {
        self.custom.as_ref()
    }

    pub fn group(&self) -> &str {
        self.custom().map_or(self.group, |custom| &custom.definition().group)
    }

    pub fn version(&self) -> &str {
        self.custom().map_or(self.version, |custom| &custom.version().name)
    }

    pub fn plural(&self) -> &str {
        self.custom().map_or(self.plural, |custom| &custom.definition().names.plural)
    }

    /// As manifests have it.
    pub fn name(&self) -> &str {
        self.custom().map_or(self.kind, |custom| &custom.definition().names.kind)
    }

    pub fn list_name(&self) -> String {
        self.custom().map_or_else(|| format!("{}List", self.kind), |custom| custom.definition().names.list_kind.clone())
    }

    pub fn short_names(&self) -> Vec<&str> {
        let custom = self.custom().into_iter().flat_map(|custom| &custom.definition().names.short_names);
        custom.map(String::as_str).chain(self.short.iter().copied()).collect()
    }

    /// `deployments.apps`.
    pub fn resource(&self) -> String {
        if self.group().is_empty() { self.plural.to_owned() } else { format!("{}.{}", self.plural(), self.group()) }
    }

    /// The first part of its documents' paths. The Events of both groups are the same objects.
    pub fn stored_as(&self) -> String {
        if self.kind == "Event" { self.plural.to_owned() } else { self.resource() }
    }

    pub fn api_version(&self) -> String {
        api_version(self.group(), self.version())
    }

    /// Key of its message in the table of fields; empty for a custom kind.
    pub fn schema(&self) -> &'static str {
        crate::schema::key(&format!("{}.{}", api_version(self.group, self.version), self.kind))
    }

    /// Whether each object is a function of its document alone.
    pub fn is_plain(&self) -> bool {
        matches!(self.class, Class::Kept(_) | Class::Custom)
            || matches!(self.group, crate::rbac::GROUP | ADMISSION)
            || matches!(
                self.kind,
                "ConfigMap"
                    | "Secret"
                    | "Lease"
                    | "IngressClass"
                    | "PriorityClass"
                    | "NetworkPolicy"
                    | "ControllerRevision"
                    | "PodTemplate"
                    | DEFINITION
            )
    }

    /// Whether clients write a status that is stored. Those of other kinds are computed.
    pub fn stores_status(&self) -> bool {
        self.sub.contains(&"status") && (self.is_plain() || matches!(self.kind, "Ingress" | "Pod"))
    }

    /// Every document has a generation, but clients see it only where Kubernetes has one.
    pub fn shows_generation(&self) -> bool {
        matches!(self.class, Class::Workload | Class::Custom)
            || matches!(self.group, "networking.k8s.io" | ADMISSION)
            || matches!(
                self.kind,
                "PodDisruptionBudget" | "PodTemplate" | "EndpointSlice" | "PriorityClass" | DEFINITION
            )
    }

    /// Whether the plan of a namespace depends on its objects.
    pub fn is_planned(&self) -> bool {
        self.is_read() || matches!(self.kind, "PodDisruptionBudget" | "ControllerRevision")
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

pub const DEFINITION: &str = "CustomResourceDefinition";

pub const ADMISSION: &str = "admissionregistration.k8s.io";
pub const MUTATING: &str = "MutatingWebhookConfiguration";
pub const VALIDATING: &str = "ValidatingWebhookConfiguration";
const NO_POLICIES: Class = Class::Kept("skep enforces no admission policy, so use a webhook");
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
    Kind { group, version, plural, kind, namespaced, class, short, sub, custom: None }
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
        &["status", "log", "exec", "attach", "portforward", "eviction", "ephemeralcontainers", "proxy"],
    ),
    row("", "v1", "services", "Service", NAMESPACED, Class::Stored, &["svc"], &["status", "proxy"]),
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
    row("", "v1", "events", "Event", NAMESPACED, Class::Stored, &["ev"], &[]),
    row("", "v1", "endpoints", "Endpoints", NAMESPACED, Class::Stored, &["ep"], &[]),
    row("", "v1", "podtemplates", "PodTemplate", NAMESPACED, Class::Stored, &[], &[]),
    row("", "v1", "serviceaccounts", "ServiceAccount", NAMESPACED, Class::Stored, &["sa"], &["token"]),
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
    row(ADMISSION, "v1", "mutatingwebhookconfigurations", MUTATING, GLOBAL, Class::Stored, &[], &[]),
    row(
        ADMISSION,
        "v1",
        "validatingadmissionpolicies",
        "ValidatingAdmissionPolicy",
        GLOBAL,
        NO_POLICIES,
        &[],
        &["status"],
    ),
    row(
        ADMISSION,
        "v1",
        "validatingadmissionpolicybindings",
        "ValidatingAdmissionPolicyBinding",
        GLOBAL,
        NO_POLICIES,
        &[],
        &[],
    ),
    row(ADMISSION, "v1", "validatingwebhookconfigurations", VALIDATING, GLOBAL, Class::Stored, &[], &[]),
    row(
        "apiextensions.k8s.io",
        "v1",
        "customresourcedefinitions",
        DEFINITION,
        GLOBAL,
        Class::Stored,
        &["crd", "crds"],
        &["status"],
    ),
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
    row("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice", NAMESPACED, Class::Stored, &[], &[]),
    row("events.k8s.io", "v1", "events", "Event", NAMESPACED, Class::Stored, &["ev"], &[]),
    row("networking.k8s.io", "v1", "ingresses", "Ingress", NAMESPACED, Class::Stored, &["ing"], &["status"]),
    row("networking.k8s.io", "v1", "ingressclasses", "IngressClass", GLOBAL, Class::Stored, &[], &[]),
    row("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy", NAMESPACED, Class::Stored, &["netpol"], &[]),
    row("node.k8s.io", "v1", "runtimeclasses", "RuntimeClass", GLOBAL, Class::Kept("there is one runtime"), &[], &[]),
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
    row("scheduling.k8s.io", "v1", "priorityclasses", "PriorityClass", GLOBAL, Class::Stored, &["pc"], &[]),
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

/// The built-in kind of a document.
pub fn of(document: &Document) -> Option<&'static Kind> {
    let (plural, group) = document.resource().split_once('.').unwrap_or((document.resource(), ""));
    find(group, plural)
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
