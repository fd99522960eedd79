//! What an account may write beyond the verb: nothing that gives anybody more than the account has itself.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_proto::settings::PREFIXES;

use super::{Access, Account, ENFORCED, GROUP, Rule, builtin, own_rules, rules_of, text};
use crate::kinds::Kind;
use crate::refusal::Refusal;
use crate::view::World;

/// Keys with these prefixes reach beyond a namespace: networks, secrets and backups of the cluster, privileges of nodes.
const RESERVED: [&str; 3] = [PREFIXES[0], PREFIXES[1], "com.docker."];
/// Combinations of verb, group, resource and name that are checked at most.
const MAX_GRANTS: usize = 100_000;

/// Checks the object that a write results in. `live` is the present one.
///
/// # Errors
/// 403.
pub fn check(
    world: &World,
    account: &Account,
    kind: &Kind,
    live: Option<&Value>,
    object: &Value,
) -> Result<(), Refusal> {
    let name = text(&object["metadata"]["name"]);
    let namespace = text(&object["metadata"]["namespace"]);
    let forbidden = |why: String| {
        Err(Refusal::forbidden(format!("{} {name:?} is forbidden: user {:?} {why}", kind.resource(), account.user())))
    };
    let before = live.map(reserved).unwrap_or_default();
    let after = reserved(object);
    let everything = Access { verb: "*", group: "*", resource: "*", ..Access::default() };
    if let Some(Reserved { key, .. }) = after.difference(&before).next()
        && !account.may(world, &everything)
    {
        return forbidden(format!(
            "cannot set {key}: that needs the role admin, or a ClusterRoleBinding to cluster-admin"
        ));
    }
    let namespace = if kind.namespaced { namespace } else { "" };
    let may = |verb, resource, name| account.may(world, &Access { verb, group: GROUP, resource, name, namespace });
    let granted = match kind.kind {
        "Role" | "ClusterRole" if may("escalate", kind.plural(), name) => return Ok(()),
        // It may come to include any other role.
        "ClusterRole" if !object["aggregationRule"].is_null() => {
            builtin::role("cluster-admin").map(|all| own_rules(&all))
        }
        "Role" | "ClusterRole" => Some(own_rules(object)),
        "RoleBinding" | "ClusterRoleBinding" => {
            let resource = if object["roleRef"]["kind"] == "Role" { "roles" } else { "clusterroles" };
            if may("bind", resource, text(&object["roleRef"]["name"])) {
                return Ok(());
            }
            rules_of(world, object)
        }
        _ => return Ok(()),
    };
    let Some(granted) = granted else { return forbidden("cannot bind a role that does not exist".to_owned()) };
    match covers(&account.rules(world, namespace), &granted) {
        true => Ok(()),
        false => forbidden("is attempting to grant RBAC permissions not currently held".to_owned()),
    }
}

fn covers(held: &[Rule], granted: &[Rule]) -> bool {
    let size = |rule: &Rule| {
        let objects = [rule.api_groups.len(), rule.resources.len(), rule.resource_names.len().max(1)];
        objects
            .into_iter()
            .fold(1, usize::saturating_mul)
            .saturating_add(rule.paths.len())
            .saturating_mul(rule.verbs.len())
    };
    let is_held = |rule: &Rule, verb: &str| {
        let names = rule.resource_names.iter().map(String::as_str).chain(rule.resource_names.is_empty().then_some(""));
        let resources =
            rule.api_groups.iter().flat_map(|group| rule.resources.iter().map(move |resource| (group, resource)));
        let mut all = resources.flat_map(|(group, resource)| {
            names.clone().map(move |name| Access { verb, group, resource, name, namespace: "" })
        });
        // A rule for all names is held only by one for all names.
        let is_allowed = |own: &Rule, access: &Access<'_>| {
            own.allows(access) && (own.resource_names.is_empty() || !access.name.is_empty())
        };
        all.all(|access| held.iter().any(|own| is_allowed(own, &access)))
            && rule.paths.iter().all(|path| held.iter().any(|own| own.allows_path(verb, path)))
    };
    granted.iter().map(size).fold(0, usize::saturating_add) <= MAX_GRANTS
        && granted.iter().all(|rule| rule.verbs.iter().all(|verb| is_held(rule, verb)))
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reserved<'a> {
    /// The path of its mapping.
    path: String,
    key: &'a str,
    value: &'a str,
}

/// The reserved labels, annotations and parameters at all levels of an object.
fn reserved(object: &Value) -> BTreeSet<Reserved<'_>> {
    let mut found = BTreeSet::new();
    let mut left = vec![(String::new(), object)];
    while let Some((path, value)) = left.pop() {
        let is_of_keys = ["/labels", "/annotations", "/parameters"].iter().any(|end| path.ends_with(end));
        for (key, inner) in value.as_object().into_iter().flatten() {
            // A Traefik on Docker's socket reads the labels of all containers. Its keys for Kubernetes have a slash.
            let is_for_proxy = path.ends_with("/labels") && key.starts_with("traefik.") && !key.contains('/');
            if is_for_proxy || (is_of_keys && key != ENFORCED && RESERVED.iter().any(|prefix| key.starts_with(prefix)))
            {
                found.insert(Reserved { path: path.clone(), key, value: text(inner) });
            } else if !is_of_keys && (inner.is_object() || inner.is_array()) {
                left.push((format!("{path}/{key}"), inner));
            }
        }
        left.extend(value.as_array().into_iter().flatten().map(|item| (path.clone(), item)));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_labels_of_traefik_for_docker_are_reserved_and_those_for_kubernetes_are_not() {
        let labels = json!({"app": "web", "traefik.enable": "true", "traefik.io/name": "a"});
        let object = json!({"spec": {"template": {"metadata": {"labels": labels}}}});
        assert_eq!(reserved(&object).into_iter().map(|found| found.key).collect::<Vec<_>>(), ["traefik.enable"]);
    }
}
