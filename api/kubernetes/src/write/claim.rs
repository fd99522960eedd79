//! Rules for writes of claims and of their classes.

use serde_json::{Value, json};
use skep_manifest::kube::quantity;
use skep_manifest::kube::{PROVISIONER, claim_generation};
use skep_proto::model::Document;

use super::object::to_document;
use crate::kinds::known;
use crate::refusal::Refusal;
use crate::selector::matches_label_selector;
use crate::view::{World, meta};

/// The PersistentVolume of a claim.
pub enum Binding {
    None,
    Kept,
    /// The volume's document, reserved for the claim.
    New(Document),
}

/// Binds a new claim to the smallest PersistentVolume that fits, by setting its `volumeName`. A claim without a class
/// takes only one that it names, or that is reserved for it.
///
/// # Errors
/// 422 if the claim names a volume that is reserved for another.
pub fn persistent_volume(world: &World, namespace: &str, name: &str, object: &mut Value) -> Result<Binding, Refusal> {
    let kind = known("PersistentVolumeClaim");
    let of_volumes = known("PersistentVolume");
    if !object["spec"].is_object() {
        return Ok(Binding::None);
    }
    if let Some(stored) = world.document(kind, namespace, name) {
        let volume = meta::content(&stored)["spec"]["volumeName"].take();
        if volume.as_str().is_none_or(|volume| claim_generation(namespace, namespace, name, volume).is_some()) {
            return Ok(Binding::None);
        }
        object["spec"]["volumeName"] = volume;
        return Ok(Binding::Kept);
    }
    let spec = &object["spec"];
    let asked = spec["volumeName"].as_str().unwrap_or_default();
    let size = |value: &Value| quantity::amount(value).unwrap_or(0);
    let is_own = |volume: &Value| {
        volume["spec"]["claimRef"]["namespace"] == namespace && volume["spec"]["claimRef"]["name"] == name
    };
    let is_free = |volume: &Value| volume["spec"]["claimRef"]["name"].is_null();
    let fits = |volume: &Value| {
        let offered = &volume["spec"];
        let has_mode = |mode| offered["accessModes"].as_array().is_some_and(|all| all.contains(mode));
        spec["storageClassName"].as_str() == Some(offered["storageClassName"].as_str().unwrap_or_default())
            && size(&offered["capacity"]["storage"]) >= size(&spec["resources"]["requests"]["storage"])
            && spec["accessModes"].as_array().into_iter().flatten().all(has_mode)
            && (spec["selector"].is_null() || matches_label_selector(&spec["selector"], &volume["metadata"]["labels"]))
    };
    let all = world.documents(of_volumes, None).into_iter().map(|document| (meta::content(&document), document));
    let candidates = all.filter(|(volume, document)| match asked {
        "" => is_own(volume) || (is_free(volume) && fits(volume)),
        asked => document.name() == asked,
    });
    let best = candidates.min_by_key(|(volume, _)| (!is_own(volume), size(&volume["spec"]["capacity"]["storage"])));
    let Some((mut volume, document)) = best else { return Ok(Binding::None) };
    if !is_own(&volume) && !is_free(&volume) {
        let text = format!("the volume {asked} is reserved for another claim: remove its claimRef");
        return Err(Refusal::invalid(kind, name, &[("spec.volumeName".to_owned(), text)]));
    }
    volume["spec"]["claimRef"] = json!({"apiVersion": "v1", "kind": kind.kind, "namespace": namespace, "name": name});
    object["spec"]["volumeName"] = json!(document.name());
    to_document(of_volumes, "", document.name(), Some(&document), volume).map(Binding::New)
}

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
    let volume = world.volume_of_claim(namespace, name)?;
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
    match world.set_of_claim(namespace, name) {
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

/// A warning about the deletion of a former member's claim. All members have one spec, which names its next volume.
pub fn restarted_members(world: &World, namespace: &str, name: &str) -> Option<String> {
    let (prefix, _) = name.rsplit_once('-').filter(|(_, ordinal)| ordinal.parse::<u32>().is_ok())?;
    let set = world.set_of_claim(namespace, &format!("{prefix}-0"))?;
    Some(format!("this restarts the members of the StatefulSet {}, one at a time", set.name()))
}
