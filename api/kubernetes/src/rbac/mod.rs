//! The service accounts of pods, and what Roles and their bindings allow them (rbac.authorization.k8s.io/v1).
//!
//! People have the roles of skep's tokens instead ([`crate::review`]).

mod builtin;
pub mod escalation;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_core::view::View;
use skep_proto::model::TaskId;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::token;

use crate::kinds::known;
use crate::refusal::Refusal;
use crate::selector::matches_label_selector;
use crate::view::{World, meta};

pub const GROUP: &str = "rbac.authorization.k8s.io";
/// The annotation of bindings that have an effect. A stored binding without it gets it only when it is written again.
pub const ENFORCED: &str = skep_proto::labels::ENFORCED_ANNOTATION;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub namespace: String,
    pub name: String,
}

/// What a request asks for. The resource includes its subresource: `pods/log`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Access<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    /// Empty for all objects, like `namespace`.
    pub name: &'a str,
    pub namespace: &'a str,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    #[serde(default, deserialize_with = "list")]
    verbs: Vec<String>,
    #[serde(default, deserialize_with = "list")]
    api_groups: Vec<String>,
    #[serde(default, deserialize_with = "list")]
    resources: Vec<String>,
    #[serde(default, deserialize_with = "list")]
    resource_names: Vec<String>,
    #[serde(default, deserialize_with = "list", rename = "nonResourceURLs", skip_serializing)]
    paths: Vec<String>,
}

/// Null is an empty list, and in a list an empty text.
fn list<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let all = Option::<Vec<Option<String>>>::deserialize(from)?;
    Ok(all.into_iter().flatten().map(Option::unwrap_or_default).collect())
}

impl Rule {
    fn allows(&self, access: &Access<'_>) -> bool {
        let has = |list: &[String], wanted: &str| list.iter().any(|one| one == "*" || one == wanted);
        let of_any =
            access.resource.split_once('/').is_some_and(|(_, sub)| self.resources.contains(&format!("*/{sub}")));
        has(&self.verbs, access.verb)
            && has(&self.api_groups, access.group)
            && (has(&self.resources, access.resource) || of_any)
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|name| name == access.name))
    }

    fn allows_path(&self, verb: &str, path: &str) -> bool {
        let covers = |own: &String| own == path || own.strip_suffix('*').is_some_and(|start| path.starts_with(start));
        self.verbs.iter().any(|own| own == "*" || own == verb) && self.paths.iter().any(covers)
    }
}

impl Account {
    /// `None` once the task has ended, or while its account does not exist.
    pub fn of_task(state: &View, task: TaskId) -> Option<Self> {
        let task = state.task(task).filter(|task| !task.status.state.is_terminal())?;
        let PodDetails { namespace, account, .. } = PodDetails::of_task(&task.spec)?;
        let exists =
            account == "default" || state.document(&format!("serviceaccounts/{namespace}/{account}")).is_some();
        exists.then(|| Self { namespace: namespace.clone(), name: account.clone() })
    }

    /// Reads a user name.
    pub fn parse(user: &str) -> Option<Self> {
        let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
        Some(Self { namespace: namespace.to_owned(), name: name.to_owned() })
    }

    pub fn user(&self) -> String {
        token::user(&self.namespace, &self.name)
    }

    pub fn groups(&self) -> [String; 3] {
        let all = "system:serviceaccounts";
        [all.to_owned(), format!("{all}:{}", self.namespace), "system:authenticated".to_owned()]
    }

    /// Its rules in a namespace, or for an empty one those that hold everywhere.
    pub fn rules(&self, world: &World, namespace: &str) -> Vec<Rule> {
        let bindings = self.bindings(world, namespace).filter(is_enforced);
        bindings.flat_map(|binding| rules_of(world, &binding).unwrap_or_default()).collect()
    }

    pub fn may(&self, world: &World, access: &Access<'_>) -> bool {
        self.rules(world, access.namespace).iter().any(|rule| rule.allows(access))
    }

    pub fn may_use_path(&self, world: &World, verb: &str, path: &str) -> bool {
        self.rules(world, "").iter().any(|rule| rule.allows_path(verb, path))
    }

    /// # Errors
    /// 403 with the text of Kubernetes.
    pub fn authorize(&self, world: &World, access: &Access<'_>) -> Result<(), Refusal> {
        if self.may(world, access) {
            return Ok(());
        }
        let Access { verb, group, resource, namespace, .. } = access;
        let scope = if namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {namespace:?}")
        };
        let would =
            |binding: &Value| rules_of(world, binding).is_some_and(|all| all.iter().any(|rule| rule.allows(access)));
        let advice = self.bindings(world, namespace).find(would).map(|binding| {
            let kind = text(&binding["kind"]);
let name = text(&binding["metadata"]["name"]);
            format!(": an earlier release stored the {kind} {name}, which has no effect until it is annotated with {ENFORCED}=true")
        });
        Err(Refusal::forbidden(format!(
            "{resource} is forbidden: User {:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}{}",
            self.user(),
            advice.unwrap_or_default()
        )))
    }

    fn bindings(&self, world: &World, namespace: &str) -> impl Iterator<Item = Value> {
        let local = (!namespace.is_empty()).then(|| world.documents(known("RoleBinding"), Some(namespace)));
        let all = world.documents(known("ClusterRoleBinding"), None).into_iter().chain(local.into_iter().flatten());
        let user = self.user();
        let groups = self.groups();
        all.map(|document| meta::content(&document)).filter(move |binding| {
            binding["subjects"].as_array().into_iter().flatten().any(|subject| {
                let name = text(&subject["name"]);
                let namespace = [&subject["namespace"], &binding["metadata"]["namespace"]].map(text);
                match text(&subject["kind"]) {
                    "ServiceAccount" => {
                        name == self.name && namespace.into_iter().find(|one| !one.is_empty()) == Some(&self.namespace)
                    }
                    "User" => name == user,
                    "Group" => groups.iter().any(|group| group == name),
                    _ => false,
                }
            })
        })
    }
}

pub fn is_binding(kind: &str) -> bool {
    matches!(kind, "RoleBinding" | "ClusterRoleBinding")
}

pub fn is_enforced(binding: &Value) -> bool {
    binding["metadata"]["annotations"][ENFORCED] == "true"
}

/// The rules of the role that a binding names; `None` if there is no such role.
fn rules_of(world: &World, binding: &Value) -> Option<Vec<Rule>> {
    let name = text(&binding["roleRef"]["name"]);
    if binding["roleRef"]["kind"] == "Role" {
        let role = world.document(known("Role"), text(&binding["metadata"]["namespace"]), name)?;
        return Some(own_rules(&meta::content(&role)));
    }
    let stored = world.document(known("ClusterRole"), "", name).map(|role| meta::content(&role));
    let role = stored.or_else(|| builtin::role(name))?;
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array().map(Vec::as_slice).unwrap_or_default();
    let others = if selectors.is_empty() { Vec::new() } else { world.documents(known("ClusterRole"), None) };
    let is_selected =
        |other: &Value| selectors.iter().any(|one| matches_label_selector(one, &other["metadata"]["labels"]));
    let aggregated = others.iter().map(|other| meta::content(other)).filter(is_selected);
    Some(own_rules(&role).into_iter().chain(aggregated.flat_map(|other| own_rules(&other))).collect())
}

fn own_rules(role: &Value) -> Vec<Rule> {
    role["rules"].as_array().into_iter().flatten().filter_map(|rule| Rule::deserialize(rule).ok()).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
