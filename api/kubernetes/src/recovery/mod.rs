//! The objects of a namespace in its recovery points. Pure, except for random ids.
//!
//! | file | decides |
//! |---|---|
//! | `save` | which objects a point has |
//! | `guards` | which ones a restore leaves alone, because who may do what is today's decision |
//! | `restore` | the writes that bring the others back |

mod guards;
mod restore;
mod save;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skep_core::namespace_objects::{NamespaceObjects, Review, SavedObjects};
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::{Document, Timestamp};

use crate::collector::roots;
use crate::kinds::known;
use crate::planner::{HELM_RELEASE, Inputs, plan};
use crate::view::{World, guest, meta};

/// Helm's own default. A release that is pending for longer has lost its client.
const HELM_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Recovery;

/// A saved object, parsed.
struct Object<'a> {
    path: &'a str,
    uid: &'a str,
    value: Value,
}

impl NamespaceObjects for Recovery {
    /// Helm refuses to upgrade a release that was restored as pending.
    fn is_changing(&self, state: &Arc<View>, namespace: &str) -> bool {
        let is_pending = |secret: Value| {
            secret["type"] == HELM_RELEASE && text(&secret["metadata"]["labels"]["status"]).starts_with("pending-")
        };
        let secrets = world(state).documents(known("Secret"), Some(namespace));
        secrets
            .iter()
            .any(|one| state.now().since(one.meta.updated_at) < HELM_TIMEOUT && is_pending(meta::content(one)))
    }

    fn save(&self, state: &Arc<View>, namespace: &str) -> Result<Option<SavedObjects>, ControlError> {
        check_active(&world(state), namespace)?;
        save::objects(&world(state), namespace).map_err(|error| ControlError::FailedPrecondition(error.to_string()))
    }

    /// Controllers write other objects all the time, so these must not repeat a backup.
    fn has_changed(&self, [before, after]: [&Arc<View>; 2], namespace: &str, moment: Timestamp) -> bool {
        let kinds = ["Deployment", "StatefulSet", "Secret"].map(known);
        let all = kinds.into_iter().flat_map(|kind| world(after).documents(kind, Some(namespace)));
        all.filter(|document| document.meta.updated_at <= moment)
            .filter(|document| before.document(&document.path).is_none_or(|old| old.content != document.content))
            .any(|document| document.resource() != "secrets" || meta::content(&document)["type"] == HELM_RELEASE)
    }

    fn check(&self, state: &Arc<View>, saved: &SavedObjects) -> Result<(), ControlError> {
        check_active(&world(state), &saved.namespace)?;
        guards::check_pod_security(&world(state), &saved.namespace, &parse(saved)?)
    }

    fn review(&self, state: &Arc<View>, saved: &SavedObjects) -> Result<Review, ControlError> {
        self.check(state, saved)?;
        let world = world(state);
        let objects = parse(saved)?;
        let mut review = guards::review(&world, &saved.namespace, &objects);
        review.notes.extend(restore::notes(&world, saved, &objects, &review.kept));
        Ok(review)
    }

    fn restore(
        &self,
        state: &Arc<View>,
        saved: &SavedObjects,
        kept: &BTreeSet<String>,
    ) -> Result<Vec<Step>, ControlError> {
        Ok(restore::steps(&world(state), saved, parse(saved)?, kept))
    }

    fn is_planned(&self, state: &Arc<View>, namespace: &str) -> bool {
        plan(&Inputs::of(&world(state), namespace)).steps.is_empty()
    }
}

impl Object<'_> {
    fn is_shared(&self) -> bool {
        self.path.contains("//")
    }

    /// Whether it is of this built-in kind. A custom one may have the same name.
    fn is(&self, kind: &str) -> bool {
        self.path.split('/').next() == Some(&known(kind).resource())
    }
}

fn parse(saved: &SavedObjects) -> Result<Vec<Object<'_>>, ControlError> {
    let mut objects = Vec::new();
    for one in &saved.objects {
        let damaged = |why: &str| {
            let path = &one.path;
            ControlError::FailedPrecondition(format!(
                "the recovery point has a damaged object {path} ({why}): choose another"
            ))
        };
        let value: Value = serde_json::from_str(&one.content).map_err(|error| damaged(&error.to_string()))?;
        if !value["metadata"].is_object() {
            return Err(damaged("it has no metadata"));
        }
        objects.push(Object { path: &one.path, uid: &one.uid, value });
    }
    Ok(objects)
}

/// Whether an object belongs to the moment, or to skep. A point does not have it, and a restore does not remove it.
fn is_transient(document: &Document, object: &Value) -> bool {
    matches!(document.resource(), "events" | "leases.coordination.k8s.io")
        || roots::is_own(object)
        || guest::of(object).is_some()
}

fn check_active(world: &World, namespace: &str) -> Result<(), ControlError> {
    if !world.is_ending(namespace) {
        return Ok(());
    }
    Err(ControlError::FailedPrecondition(format!(
        "the namespace {namespace} is being deleted: `kubectl get namespace {namespace} -o yaml` shows what that waits for"
    )))
}

/// Paths as kubectl takes them, for a note: `secrets/db and deployments.apps/web`.
fn listed<'a>(paths: impl Iterator<Item = &'a str>) -> Option<String> {
    let short = |path: &str| Some(format!("{}/{}", path.split_once('/')?.0, path.rsplit_once('/')?.1));
    let names: Vec<_> = paths.filter_map(short).collect();
    (!names.is_empty()).then(|| skep_proto::text::listed(&names, "and"))
}

fn world(state: &Arc<View>) -> World {
    World(Arc::clone(state))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
