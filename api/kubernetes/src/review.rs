//! Authorization by role, and the reviews with which clients query it (`kubectl auth`).

use serde_json::{Value, json};
use skep_operations::access::Token;
use skep_proto::model::role::Role;

use crate::discovery;
use crate::kinds::KINDS;
use crate::refusal::Refusal;
use crate::request::{Target, Verb};
use crate::view::hidden;

/// # Errors
/// 403 when the user's role does not allow the request.
pub fn authorize(user: &Token, verb: Verb, target: &Target) -> Result<(), Refusal> {
    let (verb, resource, sub) = (verb.as_str(), target.kind.resource(), &target.sub);
    if is_allowed(user.role, verb, target.kind.plural, sub) {
        return Ok(());
    }
    let needed = if is_allowed(Role::Operator, verb, target.kind.plural, sub) { Role::Operator } else { Role::Admin };
    let of = if sub.is_empty() { String::new() } else { format!("/{sub}") };
    Err(Refusal::forbidden(format!(
        "{resource}{of} is forbidden: \"{}\" has the role {}, which cannot {verb} it: use a kubeconfig of \
         skep kubeconfig --role {needed}",
        user.name, user.role
    )))
}

/// What is not listed here needs the role admin.
fn is_allowed(role: Role, verb: &str, plural: &str, sub: &str) -> bool {
    let is_visible = || KINDS.iter().any(|kind| kind.plural == plural && hidden::is_visible(kind));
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

/// `SelfSubjectReview`, `SelfSubjectAccessReview` and `SelfSubjectRulesReview`.
pub fn answer(plural: &str, user: &Token, mut review: Value) -> Result<Value, Refusal> {
    review["status"] = match plural {
        "selfsubjectreviews" => {
            json!({"userInfo": {"username": user.name, "groups": [format!("skep:{}", user.role), "system:authenticated".to_owned()]}})
        }
        "selfsubjectaccessreviews" => {
            let asked = &review["spec"]["resourceAttributes"];
            let text = |key: &str| asked[key].as_str().unwrap_or_default();
            // Paths such as /version are for everyone.
            let allowed = asked.is_null() || is_allowed(user.role, text("verb"), text("resource"), text("subresource"));
            json!({"allowed": allowed})
        }
        "selfsubjectrulesreviews" => {
            let is_admin = user.role == Role::Admin;
            json!({"resourceRules": discovery::rules(is_admin), "incomplete": false,
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["*"]}]})
        }
        _ => return Err(Refusal::no_path()),
    };
    Ok(review)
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
                assert_eq!(is_allowed(role, verb, kind, sub), role >= lowest, "{role} {verb} {kind}/{sub}");
            }
        }
    }
}
