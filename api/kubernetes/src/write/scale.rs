//! `…/scale` (autoscaling/v1, `Scale`): the number of replicas of any workload that has one.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::change::{Change, PatchKind};
use super::object;
use super::store::{Answer, Store};
use crate::options::{WriteOptions, typed};
use crate::patch;
use crate::refusal::Refusal;
use crate::request::Target;
use crate::view::World;

/// What a client may set. The rest of a `Scale` is ignored, as in Kubernetes.
#[derive(Default, Deserialize)]
struct WantedScale {
    #[serde(default)]
    metadata: Precondition,
    spec: Option<Spec>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Precondition {
    resource_version: Option<String>,
}

/// An unknown key is refused: a misspelt `replicas` would scale to zero, which Go's clients leave out.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Spec {
    replicas: u64,
}

#[derive(Serialize)]
struct Status {
    replicas: u64,
    selector: String,
}

pub fn get_scale(world: &World, target: &Target) -> Result<Value, Refusal> {
    let object = world.get(target.kind, target.namespace(), target.name());
    Ok(show(&object.ok_or_else(|| Refusal::not_found(target.kind, target.name()))?))
}

/// `PUT` of a `Scale`, or a patch of it.
pub async fn set(store: &Store<'_>, target: &Target, change: Change, options: WriteOptions) -> Result<Answer, Refusal> {
    // The patch of the workload is no apply.
    let options = WriteOptions { force: false, ..options };
    let decide = move |world: &World, target: &Target| {
        let mut scale = get_scale(world, target)?;
        match &change {
            Change::Create(body) | Change::Replace(body) => scale.clone_from(body),
            Change::Patch(body, PatchKind::Json) => patch::json(&mut scale, body)?,
            Change::Patch(body, PatchKind::Merge | PatchKind::Strategic | PatchKind::Apply) => {
                patch::merge(&mut scale, body)
            }
        }
        let WantedScale { metadata: Precondition { resource_version }, spec } = typed("the scale", scale)?;
        let spec = spec.ok_or_else(|| Refusal::bad("spec.replicas is a whole number"))?;
        let patch = json!({"metadata": {"resourceVersion": resource_version}, "spec": spec});
        object::decide(world, target, &Change::Patch(patch, PatchKind::Merge), &options)
    };
    let answer = store.settle(target, decide).await?;
    Ok(Answer { object: show(&answer.object), ..answer })
}

fn show(object: &Value) -> Value {
    let selector = &object["spec"]["selector"];
    let labels = selector.get("matchLabels").unwrap_or(selector).as_object();
    let selector: Vec<String> = labels
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    let meta = &object["metadata"];
    let replicas = |of: &str| object[of]["replicas"].as_u64().unwrap_or(0);
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1",
        "metadata": {"name": meta["name"], "namespace": meta["namespace"], "uid": meta["uid"],
            "resourceVersion": meta["resourceVersion"], "creationTimestamp": meta["creationTimestamp"]},
        "spec": Spec { replicas: replicas("spec") },
        "status": Status { replicas: replicas("status"), selector: selector.join(",") }})
}
