//! Objects that are removed because of what tasks do: finished Jobs with a time to live, and ephemeral containers whose
//! pod has ended. Planners are not told about tasks, so a namespace that has such objects is planned at intervals.

use std::time::Duration;

use skep_core::stacks::Step;
use skep_proto::model::{Document, TaskState, Timestamp};

use super::inputs::Inputs;
use super::manifest::Manifest;
use crate::kinds::known;

const INTERVAL: Duration = Duration::from_secs(5);

/// The removals that are due, and when to look again.
pub fn due(inputs: &Inputs<'_>, now: Timestamp) -> (Vec<Step>, Option<Timestamp>) {
    let mut steps = Vec::new();
    let mut later = Vec::new();
    for (document, manifest) in &inputs.manifests {
        match end(inputs, document, manifest, now) {
            Some(at) if at <= now => steps.push(Step::RemoveDocument(document.id, document.meta.version)),
            at => later.extend(at),
        }
    }
    (steps, later.into_iter().min())
}

/// When the object is to be removed, or else looked at again; `None` if it stays.
fn end(inputs: &Inputs<'_>, document: &Document, manifest: &Manifest, now: Timestamp) -> Option<Timestamp> {
    if let Some(guest) = manifest.guest() {
        let host = inputs.world.0.task(guest.host);
        let runs = host.is_some_and(|task| task.desired <= TaskState::Running && !task.status.state.is_terminal());
        return Some(if runs { now.after(INTERVAL) } else { now });
    }
    let seconds = manifest.controls.ttl_seconds_after_finished?;
    if !manifest.is("Job") {
        return None;
    }
    let job = inputs.world.workload(known("Job"), inputs.namespace, document.name())?;
    let ended = job["status"]["conditions"][0]["lastTransitionTime"].as_str();
    let ended = ended.and_then(|time| u64::try_from(time.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok());
    let kept = Duration::from_secs(seconds.min(u32::MAX.into()));
    Some(ended.map_or(now.after(kept.max(INTERVAL)), |at| Timestamp(at).after(kept)))
}
