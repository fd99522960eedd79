//! Authorization by role, and the reviews with which clients query it (`kubectl auth`).

use serde_json::{Value, json};
use skep_operations::access::Token;
use skep_proto::model::Timestamp;
use skep_proto::model::kube::token::ISSUER;
use skep_proto::model::role::Role;

use crate::discovery;
use crate::kinds::{ANSWERED, DEFINITION, KINDS, Kind, known};
use crate::names::is_subdomain;
use crate::rbac::{Access, Account};
use crate::refusal::Refusal;
use crate::request::Call;
use crate::request::{RequestTarget, Verb};
use crate::selector::Selector;
use crate::token;
use crate::view::World;
use crate::view::hidden;

/// # Errors
/// 403 when the user's role does not allow the request.
pub fn authorize(user: &Token, verb: Verb, target: &RequestTarget) -> Result<(), Refusal> {
    let verb = verb.as_str();
    let resource = target.kind.resource();
    let sub = &target.sub;
    let plural = target.kind.custom().is_none().then(|| target.kind.plural());
    if is_allowed(user.role, verb, plural, sub) {
        return Ok(());
    }
    let needed = if is_allowed(Role::Operator, verb, plural, sub) { Role::Operator } else { Role::Admin };
    let of = if sub.is_empty() { String::new() } else { format!("/{sub}") };
    Err(Refusal::forbidden(format!(
        "{resource}{of} is forbidden: \"{}\" has the role {}, which cannot {verb} it: use a kubeconfig of \
         skep kubeconfig --role {needed}",
        user.name, user.role
    )))
}

/// What is not listed here needs the role admin. `plural` is `None` for a custom kind.
fn is_allowed(role: Role, verb: &str, plural: Option<&str>, sub: &str) -> bool {
    let Some(plural) = plural else {
        return role == Role::Admin || matches!((verb, sub), ("get" | "list" | "watch", ""));
    };
    let is_visible = || KINDS.iter().any(|kind| kind.plural() == plural && hidden::is_visible(kind));
    let needed = match (verb, plural, sub) {
        ("get" | "list" | "watch", _, "" | "status" | "scale" | "log") if is_visible() => Role::Viewer,
        // Which objects and fields an operator may change is checked later, on the object.
        ("patch" | "update", _, "scale")
        | ("patch" | "update", "nodes" | "deployments" | "statefulsets" | "daemonsets", "")
        | ("create", "pods", "eviction")
        | ("delete", "pods", "") => Role::Operator,
        _ => Role::Admin,
    };
    role >= needed
}

/// # Errors
/// 403 for a selector that would reveal the fields of a custom resource to a user who sees only its metadata.
pub fn check_selector(user: &Token, kind: &Kind, selector: &Selector) -> Result<(), Refusal> {
    match user.role == Role::Admin || kind.custom().is_none() || selector.reads_metadata_only() {
        true => Ok(()),
        false => Err(Refusal::forbidden(format!("selecting {} by their fields needs the role admin", kind.resource()))),
    }
}

/// What a request about objects asks of an account. `fields` is its field selector.
pub fn of_objects<'a>(
    verb: Verb,
    target: &'a RequestTarget,
    resource: &'a str,
    watches: bool,
    fields: &'a str,
) -> Access<'a> {
    let verb = match (verb, &target.name, target.sub.as_str()) {
        // A WebSocket is opened with GET.
        (_, _, "exec" | "attach" | "portforward") => "create",
        (Verb::Get, ..) if watches => "watch",
        (Verb::Get, None, _) => "list",
        (Verb::Delete, None, _) => "deletecollection",
        (verb, ..) => verb.as_str(),
    };
    let only =
        fields.strip_prefix("metadata.name=").filter(|name| matches!(verb, "list" | "watch") && is_subdomain(name));
    let name = target.name.as_deref().or(only).unwrap_or_default();
    // A namespace is in itself.
    let namespace = if target.kind.kind == "Namespace" { target.name() } else { target.namespace() };
    Access { verb, group: target.kind.group(), resource, name, namespace }
}

/// The same for a path below `/apis/metrics.k8s.io/VERSION`.
pub fn of_metrics<'a>(path: &[&'a str]) -> Access<'a> {
    let (namespace, rest) =
        if let ["namespaces", namespace, rest @ ..] = path { (*namespace, rest) } else { ("", path) };
    let [resource, name] = [0, 1].map(|at| rest.get(at).copied().unwrap_or_default());
    let namespace = if resource == "pods" { namespace } else { "" };
    Access { verb: if name.is_empty() { "list" } else { "get" }, group: "metrics.k8s.io", resource, name, namespace }
}

/// The reviews of a client about itself, and those of servers in pods about their clients.
pub fn answer(world: &World, plural: &str, call: &Call, mut review: Value, now: Timestamp) -> Result<Value, Refusal> {
    let Call { user, account, .. } = call;
    let spec = &review["spec"];
    if let Some(asked) = ANSWERED.iter().find(|kind| kind.plural == plural && !plural.starts_with("self")) {
        match account {
            Some(account) => account.authorize(
                world,
                &Access { verb: "create", group: asked.group, resource: plural, ..Access::default() },
            )?,
            None if user.role < Role::Admin => return Err(Refusal::forbidden(format!("{plural} need the role admin"))),
            None => {}
        }
    }
    review["status"] = match (plural, account) {
        ("selfsubjectreviews", _) => json!({"userInfo": user_info(call)}),
        ("selfsubjectaccessreviews", Some(account)) => json!({"allowed": may(world, account, spec)}),
        ("selfsubjectaccessreviews", None) => {
            let asked = &spec["resourceAttributes"];
            let text = |key: &str| asked[key].as_str().unwrap_or_default();
            // Paths such as /version are for everyone.
            let is_custom =
                world.document(known(DEFINITION), "", &format!("{}.{}", text("resource"), text("group"))).is_some();
            let plural = (!is_custom).then(|| text("resource"));
            let allowed = asked.is_null() || is_allowed(user.role, text("verb"), plural, text("subresource"));
            json!({"allowed": allowed})
        }
        ("selfsubjectrulesreviews", _) => {
            let of_account =
                |account: &Account| json!(account.rules(world, spec["namespace"].as_str().unwrap_or_default()));
            let rules = account.as_ref().map_or_else(|| discovery::rules(user.role == Role::Admin), of_account);
            json!({"resourceRules": rules, "incomplete": false,
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["*"]}]})
        }
        ("subjectaccessreviews", _) => {
            let other = spec["user"].as_str().and_then(Account::parse);
            json!({"allowed": other.is_some_and(|other| may(world, &other, spec))})
        }
        ("tokenreviews", _) => {
            let asked = spec["audiences"].as_array().filter(|all| !all.is_empty());
            let is_wanted = |own: &String| asked.map_or(own == ISSUER, |all| all.iter().any(|one| one == own));
            match token::verify(world, spec["token"].as_str().unwrap_or_default(), now) {
                Some(token::Verified { account: other, claims, .. }) if claims.aud.iter().any(is_wanted) => {
                    json!({"authenticated": true, "user": info(&other), "audiences": claims.aud})
                }
                _ => json!({"authenticated": false, "error": "invalid bearer token"}),
            }
        }
        _ => return Err(Refusal::no_path()),
    };
    Ok(review)
}

pub fn user_info(Call { user, account, .. }: &Call) -> Value {
    let groups = [format!("skep:{}", user.role), "system:authenticated".to_owned()];
    account.as_ref().map_or_else(|| json!({"username": user.name, "groups": groups}), info)
}

fn info(account: &Account) -> Value {
    json!({"username": account.user(), "groups": account.groups()})
}

/// Answers the `spec` of an access review.
fn may(world: &World, account: &Account, spec: &Value) -> bool {
    let of_path = &spec["nonResourceAttributes"];
    let asked = if of_path.is_object() { of_path } else { &spec["resourceAttributes"] };
    let [verb, path, group, resource, sub, name, namespace] =
        ["verb", "path", "group", "resource", "subresource", "name", "namespace"]
            .map(|key| asked[key].as_str().unwrap_or_default());
    let resource = format!("{resource}/{sub}");
    match of_path.is_object() {
        true => account.may_use_path(world, verb, path),
        false => account.may(world, &Access { verb, group, resource: resource.trim_end_matches('/'), name, namespace }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn viewers_read_everything_but_secrets_and_operators_change_what_runs() {
        for (verb, kind, sub, lowest) in [
            ("get", "pods", "", Role::Viewer),
            ("watch", "deployments", "", Role::Viewer),
            ("get", "pods", "log", Role::Viewer),
            ("patch", "deployments", "scale", Role::Operator),
            ("create", "pods", "eviction", Role::Operator),
            ("patch", "nodes", "", Role::Operator),
            ("get", "secrets", "", Role::Admin),
            ("get", "*", "", Role::Admin),
            ("get", "pods", "eviction", Role::Admin),
            ("get", "pods", "exec", Role::Admin),
            ("create", "pods", "", Role::Admin),
            ("delete", "deployments", "", Role::Admin),
        ] {
            for role in Role::ALL {
                assert_eq!(is_allowed(role, verb, Some(kind), sub), role >= lowest, "{role} {verb} {kind}/{sub}");
            }
        }
    }
}
