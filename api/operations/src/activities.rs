//! Records what a client does without changing the cluster's state, so that `skep changes` lists it on every manager.
//!
//! Each manager derives its list from the replicated log. So an activity is written as a document, which a later
//! activity removes again.

use std::time::Duration;

use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_proto::ControlError;
use skep_proto::digest::Digest;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::{Activity, ActivityKind};
use skep_proto::model::{ContainerId, Version};

use crate::Backend;

/// An activity is not recorded again for this long, since a script may run a command many times a second.
const QUIET: Duration = Duration::from_secs(60);

impl Backend {
    /// Records an activity of this backend's author in the background. A console must also work without a leader, so
    /// nothing waits for the record. `object` is the name or id that the client has given.
    pub fn record(&self, kind: ActivityKind, object: &str) {
        let (Ok(control), Some(author)) = (self.control(), &self.author) else { return };
        let activity = Activity { kind, object: object.to_owned(), author: author.to_string() };
        skep_io::task::spawn(async move {
            if let Err(error) = write(&*control, activity).await {
                tracing::warn!(%error, "an activity is missing from the record of changes");
            }
        });
    }
}

async fn write(control: &dyn ControlPlane, mut activity: Activity) -> Result<(), ControlError> {
    let state = control.state();
    let name = Digest::of(format!("{:?} {} {}", activity.kind, activity.object, activity.author).as_bytes()).hex();
    let path = Kind::Activity.path("", &name);
    let mut old = state.documents(&Kind::Activity.prefix());
    old.retain(|document| state.now().since(document.meta.created_at) >= QUIET);
    if state.document(&path).is_some() && old.iter().all(|document| document.path != path) {
        return Ok(());
    }
    if let Ok(container) = activity.object.parse::<ContainerId>()
        && let Some(task) = state.tasks().into_iter().find(|task| ContainerId::of_task(task.id, 0) == container)
    {
        activity.object = task.service_name;
    }
    for document in old {
        match control.remove_document(document.id, Version(0)).await {
            Ok(()) | Err(ControlError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let document = Draft::create("", &name, &activity).into_document(&mut rand::rng());
    match control.put_document(document).await {
        Ok(_) | Err(ControlError::NameConflict(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
