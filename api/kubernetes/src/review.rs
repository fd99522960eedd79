//! Authorization by role, and the reviews with which clients query it (`kubectl auth`).

use http::Method;
use serde_json::{Value, json};
use skep_backend::ControlPlane;
use skep_backend::access::{Role, Token};

use crate::api::is_allowed;
use crate::discovery;
use crate::refusal::Refusal;
use crate::request::{Call, Target};
use crate::view::World;
use crate::write::verb;

/// # Errors
/// 403 when the user's role does not allow the request.
pub fn authorize(call: &Call, target: &Target) -> Result<(), Refusal> {
    // Streams into containers are asked for by GET, too.
    let verb = if call.method == Method::GET { "get" } else { verb(&call.method) };
    if is_allowed(call.user.role, verb, target.kind.plural, &target.sub) {
        return Ok(());
    }
    let (user, resource, sub) = (&call.user.name, target.kind.resource(), &target.sub);
    let of = if sub.is_empty() { String::new() } else { format!("/{sub}") };
    Err(Refusal::forbidden(format!(
        "{resource}{of} is forbidden: \"{user}\" has the role {}, which cannot {verb} it: use a kubeconfig of \
         skep kubeconfig --role admin",
        call.user.role
    )))
}

/// Operators may stop pods that will be replaced, but may not remove any for good.
///
/// # Errors
/// 403 for a bare pod, and for all pods at once.
pub fn may_stop(control: &dyn ControlPlane, call: &Call, target: &Target) -> Result<(), Refusal> {
    let world = World(control.state());
    let is_replaced =
        target.name.as_ref().is_some_and(|name| world.document(target.kind, target.namespace(), name).is_none());
    if call.user.role == Role::Admin || is_replaced {
        return Ok(());
    }
    Err(Refusal::forbidden(
        "operators stop single pods of a workload, which are replaced; the rest needs the role admin",
    ))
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
