//! Access to one namespace: a service account with a binding there.

use serde_json::{Value, json};
use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_proto::ControlError;
use skep_proto::model::kube::pod_security::Policy;
use skep_proto::model::kube::token::{Claims, ISSUER, user};
use skep_proto::model::role::Role;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, Timestamp};

use crate::kinds::known;
use crate::rbac::{ENFORCED, GROUP};
use crate::token;
use crate::view::{World, meta};

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// Returns the token, and a warning.
pub async fn create(
    control: &dyn ControlPlane,
    namespace: &str,
    name: &str,
    role: Role,
    expires: Timestamp,
) -> Result<(String, Option<String>), ControlError> {
    let world = World(control.current_state().await?);
    let invalid = |text| Err(ControlError::InvalidArgument(text));
    let (cluster_role, aud) = match role {
        Role::Admin => ("admin", vec![ISSUER.into()]),
        Role::Viewer => ("view", vec![ISSUER.into(), token::OF_VIEWER.into()]),
        Role::Operator => return invalid("the roles for one namespace are admin and viewer".to_owned()),
    };
    if !world.has_namespace(namespace) || world.is_ending(namespace) {
        return invalid(format!("there is no namespace {namespace:?}: create it with kubectl first"));
    }
    let put = |kind: &str, mut object: Value| {
        let kind = known(kind);
        let identity = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name, "namespace": namespace}});
        crate::patch::merge(&mut object, &identity);
        let path = Document::path(&kind.resource(), namespace, name);
        let document = Draft::new(None, path, SecretData(object.to_string().into())).into_document(&mut rand::rng());
        control.put_document(document)
    };
    let warning = if role == Role::Admin { enforce_baseline(control, &world, namespace).await? } else { None };
    let uid = meta::uid(put("ServiceAccount", json!({})).await?.id.0);
    let owner = json!({"apiVersion": "v1", "kind": "ServiceAccount", "name": name, "uid": uid});
    let binding = json!({"metadata": {"ownerReferences": [owner], "annotations": {ENFORCED: "true"}},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": cluster_role}});
    put("RoleBinding", binding).await?;
    let iat = world.0.now().0 / 1000;
    let exp = expires.0 / 1000;
    let claims = Claims { iss: ISSUER.into(), sub: user(namespace, name), aud, iat, exp, jti: uid };
    Ok((token::sign(&world, &claims)?, warning))
}

/// Enforces the baseline Pod Security Standard, since a user who can create privileged pods has root on their nodes.
/// Keeps a level that an admin has set. Returns a warning.
async fn enforce_baseline(
    control: &dyn ControlPlane,
    world: &World,
    namespace: &str,
) -> Result<Option<String>, ControlError> {
    let stored = world.document(known("Namespace"), "", namespace);
    let mut object = match &stored {
        Some(document) => document.object()?,
        None => json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}),
    };
    match object["metadata"]["labels"][ENFORCE].as_str() {
        Some("privileged") => {
            return Ok(Some(format!("{namespace} is privileged, so its pods can mount any file of a node")));
        }
        Some(_) => return Ok(None),
        None => {}
    }
    crate::patch::merge(&mut object, &json!({"metadata": {"labels": {ENFORCE: "baseline"}}}));
    let draft = Draft::new(stored.as_deref(), Policy::path(namespace), SecretData(object.to_string().into()));
    let document = draft.into_document(&mut rand::rng());
    control.put_document(document).await?;
    Ok(Some(format!("{namespace} now has the label {ENFORCE}=baseline, which forbids privileged pods")))
}
