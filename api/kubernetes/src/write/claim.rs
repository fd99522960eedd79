//! Rules for writes of claims and of their classes.

use serde_json::Value;
use skep_manifest::kube::{PROVISIONER, claim_generation};

use crate::kinds::known;
use crate::refusal::Refusal;
use crate::view::{World, meta};

/// Keeps `spec.volumeName` only where a new claim asks for an earlier or later volume of its own name. Returns a warning
/// about any other name.
///
/// # Errors
/// 422 if the volume of a claim would change.
pub fn bind(world: &World, namespace: &str, name: &str, object: &mut Value) -> Result<Option<String>, Refusal> {
    let kind = known("PersistentVolumeClaim");
    let Some(spec) = object["spec"].as_object_mut() else { return Ok(None) };
    let asked = spec.remove("volumeName");
    let asked = asked.as_ref().and_then(Value::as_str).filter(|asked| !asked.is_empty());
    let own = asked.filter(|asked| claim_generation(namespace, namespace, name, asked).is_some());
    let volume = world.volume_of_claim(namespace, name);
    let kept = match world.document(kind, namespace, name) {
        Some(_) if own.is_some_and(|own| own != volume) => {
            let text = "field is immutable: delete the object and create it again".to_owned();
            return Err(Refusal::invalid(kind, name, &[("spec.volumeName".to_owned(), text)]));
        }
        Some(document) => meta::content(&document)["spec"].get("volumeName").cloned(),
        None => own.map(Value::from),
    };
    spec.extend(kept.map(|kept| ("volumeName".to_owned(), kept)));
    let is_foreign = asked.is_some() && own.is_none();
    Ok(is_foreign.then(|| format!("spec.volumeName is left out: the claim has the volume {volume}")))
}

/// Refuses to delete the claim of a present member of a StatefulSet, which would restart empty at once.
///
/// # Errors
/// 403 with what to do.
pub fn check_unused(world: &World, namespace: &str, name: &str) -> Result<(), Refusal> {
    let sets = world.documents(known("StatefulSet"), Some(namespace));
    let has_it = |claim: &Value| claim["metadata"]["name"] == name;
    match sets.iter().find(|set| world.claims_of_members(set, u64::MAX).iter().any(has_it)) {
        Some(set) => Err(Refusal::forbidden(format!(
            "persistentvolumeclaims \"{name}\" is in use by the StatefulSet {}: scale that down, or delete it first",
            set.name()
        ))),
        None => Ok(()),
    }
}

/// A warning about the deletion of a class whose parameters apply to claims.
pub fn left_unprotected(world: &World, class: &Value) -> Option<String> {
    let is_of_class = |claim: &&Value| claim["spec"]["storageClassName"] == class["metadata"]["name"];
    let claims = if class["provisioner"] == PROVISIONER { world.claims(None) } else { Vec::new() };
    let claims = Some(claims.iter().filter(is_of_class).count()).filter(|claims| *claims > 0)?;
    Some(format!("the backups and standbys of this class end for {}", skep_proto::quantity::count(claims, "claim")))
}
