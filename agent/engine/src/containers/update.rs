//! Changes limits and the restart policy of a container, whether it runs or not.

use skep_proto::model::ContainerId;
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::engine::ContainerConfig;
use skep_proto::model::task::Limits;
use skep_shim::protocol::CgroupValue;

use super::{ContainerError, Containers, blocking, run};
use crate::runtime::cgroups::Cgroups;
use crate::runtime::resources::apply::apply;
use crate::runtime::resources::check::{UNLIMITED_WITHOUT_OOM_KILLER, check};
use crate::runtime::resources::support::{Support, ignores_soft_limit};
use crate::runtime::resources::update::merge;

const SOFT_LIMIT_IGNORED: &str =
    "This kernel ignores --memory-reservation on cgroup version 1. Boot the host with cgroup version 2 to use it.";

/// Score adjustment of a task that reserves memory: the kernel kills it after other containers, and before the daemon.
const RESERVED_SCORE: i32 = -250;

impl Containers {
    /// The limits that the kernel supports. `None` only if the daemon stops.
    pub async fn supported_limits(&self) -> Option<Support> {
        let cgroups = self.inner.cgroups.clone();
        skep_io::task::spawn_blocking(move || Support::detect(&cgroups)).await.ok()
    }

    /// Removes the limits that the kernel does not support from the configuration of a new container, and returns a
    /// warning for each.
    ///
    /// # Errors
    /// [`ContainerError::Invalid`] for a limit that this node cannot fulfil.
    pub async fn check_limits(
        &self,
        mut config: ContainerConfig,
    ) -> Result<(ContainerConfig, Vec<String>), ContainerError> {
        // Docker's CLI sends limits of zero.
        config.resources.limits.take_if(|limits| *limits == Limits::default());
        if config.resources.limits.is_none() && config.cgroup == Default::default() {
            return Ok((config, Vec::new()));
        }
        let cgroups = self.inner.cgroups.clone();
        blocking(move || {
            let mut warnings = check(&mut config, &Support::detect(&cgroups)).map_err(ContainerError::Invalid)?;
            if config.task.is_none()
                && config.cgroup.memory_reservation > 0
                && ignores_soft_limit(&cgroups, &config.id.to_string())
            {
                warnings.push(SOFT_LIMIT_IGNORED.to_owned());
            }
            let reserves = config.resources.reservations.as_ref().is_some_and(|reserved| reserved.memory > 0);
            // Only with that capability can a score be lowered.
            if reserves && config.cgroup.oom_score_adj == 0 && run::may_raise_limits() {
                config.cgroup.oom_score_adj = RESERVED_SCORE;
            }
            Ok((config, warnings))
        })
        .await
    }

    /// Changes a container: everything, or nothing if one value is refused. Returns warnings.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] for a value that contradicts the present ones or that the kernel refuses,
    /// [`ContainerError::Invalid`] for one that this node cannot fulfil.
    pub async fn update(&self, id: ContainerId, change: ContainerUpdate) -> Result<Vec<String>, ContainerError> {
        let entry = self.entry(id)?;
        let run_state = entry.run_state.lock().await;
        if run_state.removed {
            return Err(entry.not_found());
        }
        let refused = move |text: String| ContainerError::Conflict(format!("Cannot update container {id}: {text}"));
        let before = entry.record().config;
        let mut merged = before.clone();
        merge(&mut merged, &change).map_err(refused)?;
        let (config, mut warnings) = self.check_limits(merged).await?;
        // As with dockerd, warnings concern the request, not settings that were accepted earlier.
        warnings.retain(|warning| match warning.as_str() {
            SOFT_LIMIT_IGNORED => change.cgroup.memory_reservation > 0,
            other => other != UNLIMITED_WITHOUT_OOM_KILLER,
        });
        if entry.state().pid != 0 {
            let cgroups = self.cgroups_of(&entry);
            let after = config.clone();
            blocking(move || apply(&changes(&cgroups, &before, &after)?).map_err(|error| refused(error.to_string())))
                .await?;
        }
        entry.update(|record| {
            record.config.resources = config.resources;
            record.config.cgroup = config.cgroup;
            record.config.restart = config.restart;
        });
        Ok(warnings)
    }
}

/// The files of every controller with a changed value: some values must be set together.
fn changes(
    cgroups: &Cgroups,
    before: &ContainerConfig,
    after: &ContainerConfig,
) -> Result<Vec<CgroupValue>, ContainerError> {
    let old = run::limits(cgroups, before)?;
    let new = run::limits(cgroups, after)?;
    let controller = |value: &CgroupValue| {
        let file = value.path.rsplit('/').next().unwrap_or_default();
        file.split('.').next().unwrap_or_default().to_owned()
    };
    let changed: Vec<String> = new.iter().filter(|value| !old.contains(value)).map(controller).collect();
    let is_gone = |value: &&CgroupValue| !new.iter().any(|other| other.path == value.path);
    // Only the limit of processes can be removed.
    let removed = old.iter().filter(is_gone).map(|value| CgroupValue { value: "max".to_owned(), ..value.clone() });
    let removed: Vec<CgroupValue> = removed.filter(|value| value.path.ends_with("/pids.max")).collect();
    Ok(new.into_iter().filter(|value| changed.contains(&controller(value))).chain(removed).collect())
}
