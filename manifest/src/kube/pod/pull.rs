//! `imagePullSecrets`: credentials for the registries of a pod's images (core/v1, `Secret` of type `kubernetes.io/dockerconfigjson`).
//!
//! Credentials are sent to the managers with the service. Plans, revisions and inspections do not contain them.

use serde_json::Value;
use skep_proto::model::FileKind;
use skep_proto::model::credentials::Credentials;

use super::Context;
use crate::decode::{items, text};
use crate::problem::Problems;
use crate::yaml::Node;

/// Types of Secrets with credentials, and their keys.
const TYPES: [(&str, &str); 2] =
    [("kubernetes.io/dockerconfigjson", ".dockerconfigjson"), ("kubernetes.io/dockercfg", ".dockercfg")];

const ADVICE: &str = "the cluster does not return secrets: apply it together with this, or use --with-registry-auth";

/// Whether a Secret of this type has credentials. These are sent to the managers, and never to containers.
pub fn is_credentials(of_type: &str) -> bool {
    TYPES.iter().any(|(known, _)| *known == of_type)
}

pub fn secrets(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Vec<Credentials> {
    let mut found = Vec::new();
    for item in items(node, "imagePullSecrets", problems) {
        let name = item.get("name").map(|node| text(node, "name", problems)).unwrap_or_default();
        let Some(secret) = context.objects.data(FileKind::Secret, &context.owner.namespace, &name) else {
            problems.warn(item.location, format!("there is no Secret {name:?} in the files: {ADVICE}"));
            continue;
        };
        let Some((of_type, key)) = TYPES.iter().find(|(of_type, _)| *of_type == secret.of_type) else {
            let [(json, _), _] = TYPES;
            problems.add(
                item.location,
                format!("the Secret {name} is of type {:?}: credentials are in one of type {json}", secret.of_type),
            );
            continue;
        };
        // The Secret is from an earlier file that no longer exists.
        let Some((content, _)) = secret.values.get(*key) else {
            problems.warn(item.location, format!("the Secret {name} has no {key} here: {ADVICE}"));
            continue;
        };
        if !context.spend(content.0.len(), item.location, problems) {
            break;
        }
        let json: Option<Value> = serde_json::from_slice(&content.0).ok();
        // The older type has no `auths` object around the registries.
        let auths = json.as_ref().map(|json| if *of_type == TYPES[0].0 { &json["auths"] } else { json });
        match auths.and_then(Value::as_object) {
            Some(auths) => found.push(Credentials::from_auths(auths)),
            // Not reported at the Secret's location, because the excerpt would show its content.
            None => {
                problems.add(
                    item.location,
                    format!("{key} of the Secret {name} does not have credentials as JSON: {{\"auths\": {{REGISTRY: {{…}}}}}}"),
                );
            }
        }
    }
    found
}
