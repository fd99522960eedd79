//! The three-way merge of one service: its files, its spec in the cluster, and the last apply.

use std::mem::discriminant;

use skep_proto::model::ServiceSpec;
use skep_proto::model::kube::namespace::POD_NETWORK;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};

use super::life_cycle::with_life_cycle;
use super::{Drift, Field, Fields, How, Observed, Plan, Refusal, ServiceSeen, Step, Wanted, images, of_kubectl};

/// The fields in which a service differs from its files.
#[derive(Default)]
struct Differences {
    changes: Vec<Field>,
    /// Changed by hand, and kept.
    drift: Vec<Field>,
    /// They wait for a change that replaces the tasks anyway.
    minor: Vec<Field>,
    /// The files name platforms, or did. Otherwise they came with the image.
    names_platforms: bool,
}

impl Plan {
    pub(super) fn change(
        &mut self,
        wanted: &ServiceSpec,
        seen: &ServiceSeen,
        files: &Wanted,
        observed: &Observed,
        how: How,
    ) {
        let name = &wanted.annotations.name;
        let mut refuse = |message| self.refusals.push(Refusal { about: name.clone(), message });
        if discriminant(&seen.spec.mode) != discriminant(&wanted.mode) {
            return refuse(format!(
                "the service {name} has another mode in the cluster, and the mode cannot change: `skep service rm {name}` first"
            ));
        }
        let found = Differences::of(wanted, &seen.spec, files, observed, how);
        if !found.drift.is_empty() {
            self.drift.push(Drift { service: name.clone(), fields: found.drift.clone() });
        }
        if found.changes.is_empty() {
            return;
        }
        if let Some(message) = of_kubectl(name, &seen.spec) {
            return refuse(message);
        }
        let replaces_tasks = observed.replaces_tasks(&seen.spec, &found.changes);
        match found.merged(wanted, &seen.spec, replaces_tasks) {
            Ok((spec, fields)) => {
                let (id, version) = (seen.id.clone(), seen.version);
                self.steps.push(Step::ChangeService { name: name.clone(), id, version, spec, fields, replaces_tasks });
            }
            Err(why) => {
                refuse(format!("the service {name} cannot keep its manual changes ({why}); --force undoes them"))
            }
        }
    }
}

impl Differences {
    fn of(wanted: &ServiceSpec, seen: &ServiceSpec, files: &Wanted, observed: &Observed, how: How) -> Self {
        let name = &wanted.annotations.name;
        let of_last = |last: &Wanted| Some(with_life_cycle(name, last.services.get(name)?, last, observed));
        let last = observed.last.as_ref().and_then(of_last);
        let names_platforms = last.iter().chain([wanted]).any(|spec| !spec.task.placement.platforms.is_empty());
        let mut found = Self { names_platforms, ..Self::default() };
        // Other clients add a digest and platforms where the files leave them open.
        let mut old = seen.clone();
        images::without_added_digests(&mut old.task, &wanted.task);
        if !names_platforms {
            old.task.placement.platforms.clear();
        }
        let last = last.as_ref().map(Fields::of);
        // Earlier releases did not add the minor fields, so the last apply does not have them.
        let is_known = observed.last.as_ref().is_some_and(|last| !last.origins.is_empty());
        let other_names = files.other_names.get(name).map(Vec::as_slice).unwrap_or_default();
        // The cluster's own rollback is no manual change: fields that the files have ever changed are tried again.
        let released = Vec::from_iter(observed.rolled_back.get(name).into_iter().flatten().map(Fields::of));
        for field in Fields::of(&old).diff(&Fields::of(wanted)) {
            let is_unsettled = observed.last.as_ref().is_some_and(|last| last.is_unsettled(name, &field.path));
            let was_wanted = !is_unsettled
                && !field.is_of_storage()
                && last.as_ref().is_some_and(|last| last.has(&field))
                && released.iter().all(|spec| spec.has(&field));
            let may_wait = (was_wanted || !is_known) && !observed.lacks_folder.contains(name);
            if how.force {
                found.changes.push(field);
            } else if is_update_default(&field, seen, wanted) || (may_wait && field.is_minor(other_names)) {
                found.minor.push(field);
            } else if was_wanted {
                found.drift.push(field);
            } else {
                found.changes.push(field);
            }
        }
        found
    }

    /// The spec to write, and the fields that it changes.
    fn merged(
        self,
        wanted: &ServiceSpec,
        seen: &ServiceSpec,
        replaces_tasks: bool,
    ) -> Result<(ServiceSpec, Vec<Field>), String> {
        let Self { mut changes, drift: mut kept, minor, names_platforms } = self;
        if changes.iter().all(Field::is_of_storage) {
            // Nothing else may change, or tasks would be replaced.
            return Ok((
                ServiceSpec { storage: Some(wanted.storage.clone().unwrap_or_default()), ..seen.clone() },
                changes,
            ));
        }
        if replaces_tasks {
            changes.extend(minor);
        } else {
            kept.extend(minor);
        }
        let mut spec = if kept.is_empty() { wanted.clone() } else { Fields::of(wanted).without(&kept).spec()? };
        order_networks(&mut spec, wanted);
        // Without these, tasks would be replaced for no reason.
        spec.task.force_update = seen.task.force_update;
        images::keep_digests(&mut spec.task, &seen.task);
        if !names_platforms && spec.task.images().next() == seen.task.images().next() {
            spec.task.placement.platforms.clone_from(&seen.task.placement.platforms);
        }
        Ok((spec, changes))
    }
}

/// Whether the difference only adds the defaults of `skep apply` to a service without an `update_config`. They count
/// from its next update on, so they can wait for that.
fn is_update_default(field: &Field, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_unset =
        |config: &Option<UpdateConfig>| config.as_ref().is_none_or(|config| *config == UpdateConfig::default());
    let Some(update) = &new.update else { return false };
    // Until 0.4.0, only a route made a service start first.
    let is_earlier_default = old.update == Some(UpdateConfig::of_apply(UpdateOrder::StopFirst)) && !new.has_routes();
    let is_added = (is_unset(&old.update) || is_earlier_default) && *update == UpdateConfig::of_apply(update.order);
    let is_usual = |config: &UpdateConfig| *config == UpdateConfig { order: config.order, ..UpdateConfig::default() };
    let adds_rollback = is_unset(&old.rollback) && new.rollback.as_ref().is_none_or(is_usual);
    is_added && (field.is_of_update_config() || (field.is_of_rollback_config() && adds_rollback))
}

/// Restores the order of a pod's networks, which [`Fields`] lose. The first one has the pod's address.
pub fn order_networks(spec: &mut ServiceSpec, like: &ServiceSpec) {
    let order = &like.task.networks;
    if order.iter().any(|network| network.target == POD_NETWORK) {
        spec.task.networks.sort_by_key(|network| order.iter().position(|other| other.target == network.target));
    }
}
