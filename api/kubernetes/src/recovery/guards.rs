//! A restore brings back no right that was taken away, and removes no guard that was added. `docs/reference/protection.md`
//! has the rules as a table.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;
use skep_core::namespace_objects::Review;
use skep_manifest::kube::IngressGuard;
use skep_proto::ControlError;
use skep_proto::model::{Document, Labels};

use super::{Object, is_transient, items, listed, restore, text};
use crate::kinds::{KINDS, known};
use crate::view::{World, meta};
use crate::write::admit_pod_security;

const TOKEN: &str = "kubernetes.io/service-account-token";

/// Today's rights and guards of a namespace.
struct Today<'a> {
    world: &'a World,
    namespace: &'a str,
    /// Nothing is left of the namespace, so nothing in it was revoked.
    is_gone: bool,
    /// Of all namespaces, and of the cluster.
    bindings: Vec<Value>,
    has_policies: bool,
    /// Somebody has rights in it, and so could have deleted an account, and could ask for tokens of one that returns.
    has_bindings: bool,
    guarded: Vec<Rule>,
    open: Vec<Rule>,
    /// The paths of its NetworkPolicies, its Ingresses with a guard, and the Secrets with their users.
    guards: BTreeSet<String>,
}

/// Of an Ingress.
#[derive(PartialEq, Eq)]
struct Rule {
    host: String,
    path: String,
}

/// Refuses the workloads that today's level of the namespace forbids.
pub fn check_pod_security(world: &World, namespace: &str, saved: &[Object<'_>]) -> Result<(), ControlError> {
    for object in saved.iter().filter(|object| crate::view::revision::owner(&object.value).is_none()) {
        let Some(kind) = KINDS.iter().find(|kind| kind.is_workload() && object.is(kind.kind)) else { continue };
        let present = world.0.document(object.path).map(|present| meta::content(&present));
        if let Err(refusal) = admit_pod_security(world, kind, namespace, present.as_ref(), &object.value) {
            let advice = "lower the level of the namespace, or restore only the data with --path";
            return Err(ControlError::FailedPrecondition(format!("{}; {advice}", refusal.message)));
        }
    }
    Ok(())
}

pub fn review(world: &World, namespace: &str, saved: &[Object<'_>]) -> Review {
    let today = Today::of(world, namespace);
    let mut kept = today.guards.clone();
    let mut withheld = Vec::new();
    let mut changed = today.guards.clone();
    for object in saved {
        let present = world.0.document(object.path);
        let is_same = present.as_ref().is_some_and(|present| restore::is_same(&meta::content(present), &object.value));
        if is_same {
            changed.remove(object.path);
        }
        match (today.keeps(object, present.is_some()), present) {
            (false, _) => continue,
            (true, None) => withheld.push(object.path),
            (true, Some(_)) if is_same || object.is_shared() => {}
            (true, Some(_)) => _ = changed.insert(object.path.to_owned()),
        }
        kept.insert(object.path.to_owned());
    }
    let withheld = listed(withheld.into_iter())
        .map(|names| format!("not restored, because that could undo a revocation or a guard: {names}"));
    let changed =
        listed(changed.iter().map(String::as_str)).map(|names| format!("today's rights and guards stay: {names}"));
    Review { kept, notes: withheld.into_iter().chain(changed).collect() }
}

impl<'a> Today<'a> {
    fn of(world: &'a World, namespace: &'a str) -> Self {
        let policies = world.documents(known("NetworkPolicy"), Some(namespace));
        let bindings =
            ["RoleBinding", "ClusterRoleBinding"].into_iter().flat_map(|kind| world.documents(known(kind), None));
        let mut today = Self {
            world,
            namespace,
            is_gone: world.document(known("Namespace"), "", namespace).is_none()
                && world.contents(namespace).iter().all(|one| is_transient(one, &meta::content(one))),
            bindings: bindings.map(|binding| meta::content(&binding)).collect(),
            has_policies: !policies.is_empty(),
            has_bindings: !world.documents(known("RoleBinding"), Some(namespace)).is_empty(),
            guarded: Vec::new(),
            open: Vec::new(),
            guards: policies.iter().map(|policy| policy.path.clone()).collect(),
        };
        for ingress in world.documents(known("Ingress"), Some(namespace)) {
            let object = meta::content(&ingress);
            let annotations = Labels::deserialize(&object["metadata"]["annotations"]).unwrap_or_default();
            let Some(IngressGuard { users }) = IngressGuard::of(annotations) else {
                today.open.extend(Rule::all(&object));
                continue;
            };
            today.guarded.extend(Rule::all(&object));
            let users = users.map(|name| Document::path("secrets", namespace, &name));
            today.guards.extend(users.into_iter().chain([ingress.path.clone()]));
        }
        today
    }

    /// Whether the saved object must not be written.
    fn keeps(&self, object: &Object<'_>, exists: bool) -> bool {
        let value = &object.value;
        if object.is("RoleBinding") || object.is("ClusterRoleBinding") {
            exists || (!self.is_gone && self.grants_to_present(value))
        } else if object.is("Role") || object.is("ClusterRole") {
            exists || self.is_bound(value)
        } else if object.is("NetworkPolicy") {
            self.has_policies
        } else if object.is("Ingress") {
            let mut new = Rule::all(value).into_iter().filter(|rule| !self.open.contains(rule));
            new.any(|rule| self.guarded.iter().any(|guarded| rule.takes_from(guarded)))
        } else {
            // A token whose Secret was deleted is revoked.
            (exists && object.is_shared()) || (object.is("Secret") && value["type"] == TOKEN)
        }
    }

    /// Whether somebody who exists would get the rights of a role that returns.
    fn is_bound(&self, role: &Value) -> bool {
        let meta = &role["metadata"];
        let names_it = |binding: &&Value| {
            (&binding["roleRef"]["kind"], &binding["roleRef"]["name"]) == (&role["kind"], &meta["name"])
                && (role["kind"] == "ClusterRole" || binding["metadata"]["namespace"] == self.namespace)
        };
        let is_aggregated =
            meta["labels"].as_object().into_iter().flatten().any(|(key, _)| key.contains("aggregate-to"));
        (is_aggregated && !self.is_gone) || self.bindings.iter().filter(names_it).any(|one| self.grants_to_present(one))
    }

    /// Whether anybody could use a binding who exists today. A deleted account returns with another uid, so its earlier
    /// tokens stay invalid.
    fn grants_to_present(&self, binding: &Value) -> bool {
        let is_deleted = |subject: &Value| {
            let name = text(&subject["name"]);
            let of = subject["namespace"].as_str().unwrap_or_else(|| text(&binding["metadata"]["namespace"]));
            (text(&subject["kind"]), of) == ("ServiceAccount", self.namespace)
                && name != "default"
                && self.world.document(known("ServiceAccount"), of, name).is_none()
        };
        self.has_bindings || !items(&binding["subjects"]).all(is_deleted)
    }
}

impl Rule {
    fn all(ingress: &Value) -> Vec<Self> {
        let mut all = Vec::new();
        for rule in items(&ingress["spec"]["rules"]) {
            let paths = items(&rule["http"]["paths"]).map(|one| text(&one["path"]).trim_end_matches('/').to_owned());
            all.extend(paths.map(|path| Self { host: text(&rule["host"]).to_owned(), path }));
        }
        all
    }

    /// Whether it would get requests that the other one gets now. A narrower host wins, and then a longer path.
    fn takes_from(&self, other: &Self) -> bool {
        let is_narrower =
            other.host.is_empty() || other.host.strip_prefix('*').is_some_and(|end| self.host.ends_with(end));
        if self.host == other.host { self.path.starts_with(&other.path) } else { is_narrower }
    }
}
