//! Checks the labels that protect volumes, and copies them into the records.

use rand::Rng;
use skep_proto::labels::FAILOVER_LABEL;
use skep_proto::model::protection::{self, Protection};
use skep_proto::model::{ClusterVolume, Labels, ServiceSpec};
use skep_proto::settings::{Object, mistakes, normalise};

use super::{ProtectionError, Round, is_protected, is_unique, schedule};
use crate::placement::mounts;
use crate::store::{Group, State};
use crate::volumes::group::VolumeGroup;
use crate::volumes::moves::request::{self, MoveError};

pub(super) fn has_any(spec: &ServiceSpec) -> bool {
    let mut labels = mounts::named(&spec.task).flat_map(|mount| &mount.volume).flat_map(|volume| volume.labels.keys());
    labels.any(|key| protection::is_reserved(key))
}

/// Checks the labels of a service and of its volumes.
///
/// # Errors
/// A text that names the label, and says what to do.
pub fn check(spec: &ServiceSpec) -> Result<(), String> {
    protection::check::faults(spec).into_iter().next().map_or(Ok(()), Err)?;
    let mut volumes = mounts::named(&spec.task).flat_map(|mount| &mount.volume);
    volumes.try_for_each(|volume| read(&volume.labels).map(drop))
}

/// Reads the protection from labels. Also refuses a schedule whose day does not exist.
fn read(labels: &Labels) -> Result<Protection, String> {
    let protection = protection::check::read(labels).map_err(|error| error.to_string())?;
    schedule::calendar(&protection.schedule, &protection.time_zone).map_err(|error| error.to_string())?;
    Ok(protection)
}

/// Copies the labels that the volume's services have now into its record. A volume without a service keeps its last
/// labels, so that it does not lose its standby when a stack is removed and deployed again.
pub(super) fn follow_services<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let services = round.state.services();
    let users = || record.users.iter().filter_map(|user| Some((services.named(&user.service)?, user.slot)));
    if record.labels.is_empty() && !users().any(|(service, _)| has_any(&service.spec)) {
        return None;
    }
    let volumes = users().flat_map(|(service, slot)| mounts::of_slot(&service.spec.task, service, slot));
    let own = volumes.filter(|volume| volume.name == record.name()).map(|volume| volume.labels);
    let labels = own.reduce(|first, next| next.into_iter().chain(first).collect())?;
    let is_due = if record.has_own_labels { !labels.is_empty() } else { labels != record.labels };
    is_due.then(|| {
        round.change(vec![record], |record| {
            record.labels = labels.clone();
            record.has_own_labels = false;
        })
    })?
}

/// Sets labels of a volume, which override the labels of its services. An empty value removes a setting.
///
/// # Errors
/// [`ProtectionError`].
pub fn set(state: &State, name: &str, settings: &Labels, rng: &mut dyn Rng) -> Result<Group, ProtectionError> {
    let mut record = find_only(state, name, rng)?;
    for (key, value) in settings {
        if !protection::is_label(key) || value.len() > 256 {
            if let Some(mistake) = mistakes::of_key(key, &[Object::Volume]).filter(|mistake| mistake.meant.is_some()) {
                return Err(ProtectionError::Invalid(mistake.to_string()));
            }
            let known = protection::label_names();
            return Err(ProtectionError::Invalid(format!(
                "{key:?} is unknown or its value too long; known are {known}"
            )));
        }
        record.settings.insert(key.clone(), value.clone());
    }
    record.settings.retain(|_, value| !value.is_empty());
    normalise(&mut record.settings, Object::Volume);
    let mut labels = record.protection_labels();
    if !record.own_labels().contains_key(FAILOVER_LABEL) {
        labels.remove(FAILOVER_LABEL);
    }
    if record.folder.is_some() {
        return Err(ProtectionError::Invalid(format!(
            "{name} is a path of a node: `skep stack protect` has its settings"
        )));
    }
    let protection = read(&labels).map_err(ProtectionError::Invalid)?;
    // Without a service, nothing could fail over, and a lease would only freeze the volume's containers. Tasks are
    // checked too, because a new task is recorded as a user a moment later.
    let is_mounted = || {
        let mut rows = state.nodes().reference(record.owner).into_iter().flat_map(|node| state.rows_on_node(node));
        rows.any(|(_, row)| mounts::of_task(state, row).iter().any(|volume| volume.name == name))
    };
    if protection.is_automatic && settings.contains_key(FAILOVER_LABEL) && record.users.is_empty() && !is_mounted() {
        return Err(ProtectionError::NoService(name.to_owned()));
    }
    Ok(VolumeGroup { state, records: vec![&record] }.change(|_| ()))
}

/// The record of a volume that exists once in the cluster, or of its only protected copy.
///
/// # Errors
/// [`ProtectionError`].
pub fn find_only(state: &State, name: &str, rng: &mut dyn Rng) -> Result<ClusterVolume, ProtectionError> {
    let records = state.volumes_named(name);
    if let Some(protected) = records.iter().find(|record| is_protected(record) && is_unique(state, record)) {
        return Ok((**protected).clone());
    }
    request::find(state, name, None, rng).map_err(|error| match error {
        MoveError::SeveralCopies { volume, .. } => ProtectionError::SeveralCopies(volume),
        other => other.into(),
    })
}
