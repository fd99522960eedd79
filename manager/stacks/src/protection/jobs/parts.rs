//! Has nodes fetch the parts of a point beside their present data, and then put them in place.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_core::view::View;
use skep_core::volumes::parts::PartRestore;
use skep_core::volumes::protection::points;
use skep_proto::ControlError;
use skep_proto::model::ClusterVolume;
use skep_proto::model::recovery::Origin;
use skep_proto::model::stack::points::Restore;

use super::Run;
use super::wait::{self, Replacement, Wait};
use crate::StackError;
use crate::protection::point::Part;
use crate::protection::{failed, placement};

impl Run {
    /// Can be repeated. [`check_fetched`] has the result once the returned wait is over.
    pub async fn fetch_parts(
        &self,
        parts: &[Part],
        restore: &Restore,
        nodes: &BTreeMap<String, String>,
    ) -> Result<Wait, StackError> {
        for part in parts {
            let node = placement::node_of(part, nodes).ok_or_else(|| failed(format!("{} has no node", part.name)))?;
            let origin =
                Origin { volume: part.repository.clone(), target: restore.target.clone(), name: part.backup.clone() };
            let order = PartRestore {
                stack: self.stack.clone(),
                name: part.record.clone(),
                folder: part.folder.clone(),
                origin,
                node,
                node_is_off: restore.node_is_off,
                settings: part.settings.clone(),
            };
            self.work()?.commit(&|state, env| points::fetch(state, &order, env)).await?;
        }
        Ok(Wait::FetchedParts { records: parts.iter().map(|part| part.record.clone()).collect() })
    }

    /// Has the nodes put all these fetched parts in place, or none. Can be repeated.
    pub async fn replace_parts(&self, records: &[String]) -> Result<(), ControlError> {
        self.work()?.commit(&|state, _| points::replace(state, records)).await
    }

    /// Stores which lost node holds up the replacing, for the user to see. Returns the wait that remains, if any.
    pub async fn watch_replacing(&self, state: &View) -> Result<Option<Wait>, StackError> {
        let Replacement { has_ended, lost_node } = Replacement::of(state, &self.stack);
        self.change_job(|job| job.lost_node.clone_from(&lost_node)).await?;
        Ok((!has_ended).then_some(Wait::ReplacedParts { lost_node }))
    }
}

/// Fails for the first part that is no longer being restored.
pub fn check_fetched(state: &View, parts: &[Part]) -> Result<(), StackError> {
    let records = state.volumes();
    match parts.iter().find(|part| wait::fetching(&records, &part.record).is_none()) {
        Some(part) => Err(failed(failure(&records, part).unwrap_or_else(|| format!("{} was removed", part.name)))),
        None => Ok(()),
    }
}

/// Why the last restore of a part has failed.
pub fn failure(records: &[Arc<ClusterVolume>], part: &Part) -> Option<String> {
    let failure = records
        .iter()
        .filter(|record| record.name() == part.record)
        .find_map(|record| record.recovery_failure.as_ref())?;
    Some(format!("{}: {}", part.name, failure.reason))
}
