//! The three-way merge of one service: its files, its spec in the cluster, and the last apply.

use std::mem::discriminant;

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::Mount;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::stack::plan::Difference;

use super::life_cycle::with_life_cycle;
use super::{How, Observed, Plan, PlanStep, Refusal, ServiceSeen, Wanted, images, of_kubectl};

/// All specs are canonical.
struct Merge {
    seen: ServiceSpec,
    wanted: ServiceSpec,
    /// The specs that the files wanted before. If a field has the wanted value in all of them, a different value in the
    /// cluster is a manual change, and is kept. An empty list keeps no manual change.
    bases: Vec<ServiceSpec>,
    /// The files name platforms, or did at the last apply. Otherwise the platforms of the cluster's spec came from the
    /// image.
    names_platforms: bool,
}

pub(super) fn change(
    plan: &mut Plan,
    wanted: &ServiceSpec,
    seen: &ServiceSeen,
    files: &Wanted,
    observed: &Observed,
    how: How,
) {
    let name = &wanted.annotations.name;
    let mut refuse = |message| plan.refusals.push(Refusal { about: name.clone(), message });
    if discriminant(&seen.spec.mode) != discriminant(&wanted.mode) {
        return refuse(format!(
            "the service {name} has another mode in the cluster, and the mode cannot change: run `skep service rm \
             {name}` first"
        ));
    }
    let merge = Merge::of(wanted, &seen.spec, observed, how);
    let urgent = if how.force { merge.wanted.clone() } else { merge.without_minor(wanted, files, observed) };
    let mut difference = Difference { old: merge.seen.clone(), new: merge.towards(&urgent) };
    if difference.new != urgent {
        plan.drift.push(Difference { old: difference.new.clone(), new: urgent.clone() });
    }
    if difference.is_empty() {
        return;
    }
    if let Some(message) = of_kubectl(name, &seen.spec) {
        return refuse(message);
    }
    let replaces_tasks = observed.replaces_tasks(&difference);
    // If the tasks stay, the spec must keep the exact form that it has in the cluster. If they are replaced, it takes
    // the form that it has in the files.
    let mut spec = seen.spec.clone();
    if replaces_tasks {
        difference.new.adopt(&urgent, &merge.wanted);
        spec = wanted.clone();
        spec.adopt(&merge.wanted, &difference.new);
        merge.keep_additions(&mut spec, &seen.spec);
    } else {
        spec.adopt(&difference.old, &difference.new);
        spec.storage.clone_from(&wanted.storage);
    }
    // An update without a storage record would keep the stored record, so an empty record is sent to clear it.
    if difference.is_only_of_storage() {
        spec.storage.get_or_insert_default();
    }
    let id = seen.id.clone();
    let version = seen.version;
    let difference = Box::new(difference);
    plan.steps.push(PlanStep::ChangeService { name: name.clone(), id, version, spec, difference, replaces_tasks });
}

impl Merge {
    fn of(wanted: &ServiceSpec, seen: &ServiceSpec, observed: &Observed, how: How) -> Self {
        let name = &wanted.annotations.name;
        let last = observed.last.as_ref().and_then(|last| {
            let spec = observed.unsettled.get(name).or(last.services.get(name))?;
            Some(with_life_cycle(name, spec, last, observed))
        });
        let named = observed.last.iter().filter_map(|last| last.services.get(name)).chain([wanted]);
        let names_platforms = { named }.any(|spec| !spec.task.placement.platforms.is_empty());
        // Other clients add a digest and platforms where the files leave them open.
        let mut seen = seen.clone();
        images::without_added_digests(&mut seen.task, &wanted.task);
        if !names_platforms {
            seen.task.placement.platforms.clear();
        }
        // The cluster's own rollback is no manual change: fields that the files have ever changed are tried again.
        let released = observed.rolled_back.get(name).into_iter().flatten();
        let bases = match &last {
            Some(last) if !how.force => released.chain([last]).map(ServiceSpec::canonical).collect(),
            Some(_) | None => Vec::new(),
        };
        Self { seen: seen.canonical(), wanted: wanted.canonical(), bases, names_platforms }
    }

    /// The cluster's spec with each field that the files have changed.
    fn towards(&self, wanted: &ServiceSpec) -> ServiceSpec {
        let mut merged = if self.bases.is_empty() { wanted } else { &self.seen }.clone();
        self.bases.iter().for_each(|base| merged.adopt(base, wanted));
        ServiceSpec { storage: wanted.storage.clone(), ..merged }.canonical()
    }

    /// The wanted spec without the defaults that the present spec lacks. These defaults wait for a change that
    /// replaces the tasks anyway.
    fn without_minor(&self, written: &ServiceSpec, files: &Wanted, observed: &Observed) -> ServiceSpec {
        let Self { seen, wanted, .. } = self;
        let name = &written.annotations.name;
        let mut urgent = wanted.clone();
        if adds_update_defaults(seen, written) {
            urgent.update.clone_from(&seen.update);
            let is_usual = |own: &UpdateConfig| *own == UpdateConfig { order: own.order, ..UpdateConfig::default() };
            urgent.rollback.take_if(|own| seen.rollback.is_none() && is_usual(own));
        }
        if observed.lacks_folder.contains(name) {
            return urgent;
        }
        // A field that the files have changed since the last apply is never postponed. A revision without origins has
        // not recorded enough to find such fields.
        let is_known = observed.last.as_ref().is_some_and(|last| !last.origins.is_empty());
        let unchanged = if is_known { self.towards(wanted) } else { seen.clone() };
        for mount in urgent.task.containers.iter_mut().take(1).flat_map(|container| &mut container.mounts) {
            let is_plain = |own: &Mount| own.target == mount.target && !creates_folder(own);
            if unchanged.mounts().any(is_plain) {
                mount.bind.iter_mut().for_each(|bind| bind.create_mountpoint = false);
            }
        }
        let other_names = files.other_names.get(name).map(Vec::as_slice).unwrap_or_default();
        for network in &mut urgent.task.networks {
            let Some(own) = unchanged.task.networks.iter().find(|own| own.target == network.target) else { continue };
            let is_minor = own.aliases.iter().all(|alias| network.aliases.contains(alias))
                && network.aliases.iter().all(|alias| own.aliases.contains(alias) || other_names.contains(alias));
            if is_minor {
                network.aliases.clone_from(&own.aliases);
            }
        }
        urgent.canonical()
    }

    /// Copies into `spec` the values that clients and the cluster have added to the present spec.
    fn keep_additions(&self, spec: &mut ServiceSpec, seen: &ServiceSpec) {
        spec.task.force_update = seen.task.force_update;
        images::keep_digests(&mut spec.task, &seen.task);
        if !self.names_platforms && spec.task.images().next() == seen.task.images().next() {
            spec.task.placement.platforms.clone_from(&seen.task.placement.platforms);
        }
    }
}

fn creates_folder(mount: &Mount) -> bool {
    mount.bind.as_ref().is_some_and(|bind| bind.create_mountpoint)
}

/// Whether `new` only adds the defaults of `skep apply` to a service without an `update_config`. The defaults take
/// effect with the service's next update, so they need not be written before it.
fn adds_update_defaults(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    // A service without a route that was stored before 0.4.0 has the default of stopping first.
    let is_earlier_default = old.update == Some(UpdateConfig::of_apply(UpdateOrder::StopFirst)) && !new.has_routes();
    (old.update.is_none() || is_earlier_default)
        && new.update.as_ref().is_some_and(|update| *update == UpdateConfig::of_apply(update.order))
}
