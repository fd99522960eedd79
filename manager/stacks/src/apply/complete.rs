//! The questions that depend on the decision: only the services that it changes are asked about.
//!
//! The answers add digests, and the ports and pages that new tasks must serve. A plan compares none of these, so they
//! cannot change the decision.

use futures_util::{StreamExt, stream};
use skep_control::gateway;
use skep_core::apply::{ApplyChange, Object};
use skep_core::stacks::Resolve;
use skep_proto::model::Dialect;

use super::gather::Gathered;
use crate::release::ports;
use crate::{ResolveImage, Stacks};

/// Services whose images are looked up at a time.
const PARALLEL_PINS: usize = 16;

pub(super) struct Completed {
    /// The decided changes, as they are stored.
    pub changes: Vec<ApplyChange>,
    pub warnings: Vec<String>,
}

impl Stacks {
    pub(super) async fn complete(&self, gathered: &Gathered, decided: &[ApplyChange]) -> Completed {
        let Gathered { request, remarks, .. } = gathered;
        let mut changes = decided.to_vec();
        let mut warnings = Vec::new();
        if request.resolve != ResolveImage::Never {
            warnings = self.pin(&mut changes).await;
        }
        if request.wanted.has(Dialect::Compose)
            && let Some(surveys) = self.surveys.as_deref()
        {
            ports::record(surveys, &self.documents.state(), &remarks.takeover, &mut changes).await;
            ports::record_pages(surveys, &self.documents.state(), &mut changes).await;
        }
        let state = self.documents.state();
        warnings.extend(changes.iter().filter_map(ApplyChange::service).find_map(|spec| gateway::terms(spec, &state)));
        Completed { changes, warnings }
    }

    /// Pins the images of new and changed services. What a name stands for depends on the node that the user works on.
    /// Returns warnings.
    async fn pin(&self, changes: &mut [ApplyChange]) -> Vec<String> {
        let Some(backend) = &self.backend else { return Vec::new() };
        let mut searches = Vec::new();
        for ApplyChange { name, wanted, .. } in changes {
            if let Object::Service { spec, replaces, .. } = wanted {
                let changed = replaces.is_some().then_some(name.as_str());
                searches.push(backend.pin_images(spec, changed, Resolve::Changed));
            }
        }
        let mut warnings = stream::iter(searches).buffered(PARALLEL_PINS).concat().await;
        warnings.sort();
        warnings.dedup();
        warnings
    }
}
