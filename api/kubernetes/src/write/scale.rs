//! `…/scale` (autoscaling/v1, `Scale`): the number of replicas of any workload that has one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_proto::model::autoscale::Autoscale;

use super::change::{PatchKind, RequestedChange};
use super::object;
use super::store::{Answer, Decide, Decision, Store};
use crate::custom::definition::{ScalePaths, at};
use crate::kinds::Kind;
use crate::options::{WriteOptions, typed};
use crate::patch;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;
use crate::webhook::admission::Attempt;
use crate::webhook::config::Operation;

const REPLICAS: &str = ".spec.replicas";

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

pub fn get_scale(world: &World, target: &RequestTarget) -> Result<Value, Refusal> {
    let object = world.get(&target.kind, target.namespace(), target.name());
    Ok(show(&target.kind, &object.ok_or_else(|| Refusal::not_found(&target.kind, target.name()))?))
}

/// `PUT` of a `Scale`, or a patch of it.
pub async fn set(
    store: &Store<'_>,
    target: &RequestTarget,
    change: RequestedChange,
    options: WriteOptions,
) -> Result<Answer, Refusal> {
    // The patch of the workload is no apply.
    let options = WriteOptions { force: false, ..options };
    let answer = store.settle(target, Arc::new(Scaling { change, options })).await?;
    Ok(Answer { object: show(&target.kind, &answer.object), ..answer })
}

struct Scaling {
    change: RequestedChange,
    options: WriteOptions,
}

impl Decide for Scaling {
    fn attempt(&self, world: &World, target: &RequestTarget) -> Result<Attempt, Refusal> {
        let old = get_scale(world, target)?;
        let mut scale = old.clone();
        match &self.change {
            RequestedChange::Create(body) | RequestedChange::Replace(body) | RequestedChange::Mutated(body) => {
                scale.clone_from(body)
            }
            RequestedChange::Patch(body, PatchKind::Json) => patch::json(&mut scale, body)?,
            RequestedChange::Patch(body, PatchKind::Merge | PatchKind::Strategic | PatchKind::Apply) => {
                patch::merge(&mut scale, body)
            }
        }
        patch::merge(&mut scale, &json!({"apiVersion": old["apiVersion"], "kind": old["kind"]}));
        Ok(Attempt::new(Operation::Update, scale, old))
    }

    fn decide(&self, world: &World, target: &RequestTarget, mutated: Option<Value>) -> Result<Decision, Refusal> {
        let scale = mutated.unwrap_or(self.attempt(world, target)?.object);
        if let Some(negative) = scale["spec"]["replicas"].as_i64().filter(|replicas| *replicas < 0) {
            let why = format!("Invalid value: {negative}: must be greater than or equal to 0");
            return Err(Refusal::invalid(&target.kind, target.name(), &[("spec.replicas".to_owned(), why)]));
        }
        let WantedScale { metadata: Precondition { resource_version }, spec } = typed("the scale", scale)?;
        let spec = spec.ok_or_else(|| Refusal::bad("spec.replicas is a whole number"))?;
        let path = paths(&target.kind).map_or(REPLICAS, |paths| &paths.spec_replicas_path);
        let mut patch =
            path.rsplit('.').filter(|key| !key.is_empty()).fold(json!(spec.replicas), |value, key| json!({key: value}));
        patch["metadata"] = json!({"resourceVersion": resource_version});
        let mut decision =
            object::decide(world, target, &RequestedChange::Patch(patch, PatchKind::Merge), &self.options)?;
        decision.answer.warnings.extend(autoscaling(world, target).map(|Autoscale { min, max, .. }| {
            format!("replicas has no effect while {} is autoscaled from {min} to {max}", target.name())
        }));
        Ok(decision)
    }
}

fn autoscaling(world: &World, target: &RequestTarget) -> Option<Autoscale> {
    let kind = &target.kind;
    let namespace = target.namespace();
    let name = target.name();
    let service = match world.document(kind, namespace, name) {
        Some(document) => world.service_of(&document)?,
        None => world.docker_service(kind, namespace, name)?.0,
    };
    Autoscale::of(&service.spec)
}

fn paths(kind: &Kind) -> Option<&ScalePaths> {
    kind.custom()?.version().scale.as_ref()
}

fn show(kind: &Kind, object: &Value) -> Value {
    let selector = &object["spec"]["selector"];
    let labels = selector.get("matchLabels").unwrap_or(selector).as_object();
    let selector: Vec<String> = labels
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    let meta = &object["metadata"];
    let (wanted, present, selector) = match paths(kind) {
        Some(paths) => {
            let selector = at(object, &paths.label_selector_path).as_str().unwrap_or_default();
            (&*paths.spec_replicas_path, &*paths.status_replicas_path, selector.to_owned())
        }
        None => (REPLICAS, ".status.replicas", selector.join(",")),
    };
    let replicas = |path: &str| at(object, path).as_u64().unwrap_or(0);
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1",
        "metadata": {"name": meta["name"], "namespace": meta["namespace"], "uid": meta["uid"],
            "resourceVersion": meta["resourceVersion"], "creationTimestamp": meta["creationTimestamp"]},
        "spec": Spec { replicas: replicas(wanted) },
        "status": Status { replicas: replicas(present), selector }})
}
