//! Removes old Events, and the records of pods that have ended.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_core::stacks::Step;
use skep_proto::model::{Document, Timestamp};

use super::Plan;
use crate::kinds::known;
use crate::view::origin::Origin;
use crate::view::{World, meta};

/// As in Kubernetes.
const EVENT_LIFE: Duration = Duration::from_secs(3600);
/// Stored Events of one namespace. They are in the managers' memory, and a controller in a loop writes many.
const MAX_EVENTS: usize = 1000;

pub fn plan(world: &World, now: Timestamp, plan: &mut Plan) {
    let remove = |plan: &mut Plan, document: &Document| {
        plan.add(document, Some(Step::RemoveDocument(document.id, document.meta.version)));
    };
    let mut events = world.documents(known("Event"), None);
    events.sort_by_key(|event| std::cmp::Reverse(event.meta.version));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for event in &events {
        let count = counts.entry(event.namespace()).and_modify(|count| *count += 1).or_insert(1);
        match EVENT_LIFE.saturating_sub(now.since(event.meta.updated_at)) {
            left if left.is_zero() || *count > MAX_EVENTS => remove(plan, event),
            left => plan.recheck(left),
        }
    }
    for record in world.records(None) {
        let pod = world.pod_task(record.document.namespace(), record.document.name());
        let uid = pod.map(|pod| meta::uid(Origin::of_task(&pod.task).pod_id(&pod.task)));
        // Finalizers hold it only while no other pod has the name.
        if uid.map_or_else(|| record.ended_pod().is_none(), |uid| uid != record.uid) {
            remove(plan, &record.document);
        }
    }
}
