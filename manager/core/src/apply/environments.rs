//! Checks that an environment stays separate from other stacks. The client cannot check this, because only the cluster
//! knows those stacks.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::environment::EnvironmentRecord;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::storage::StorageKind;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::{ClientPath, PathKind};

use crate::stack_storage;
use crate::view::View;

/// For an environment, the stack of its production. Up to 0.6.0, only the `last` revision has recorded that.
///
/// # Errors
/// If the stack's document cannot be read.
pub fn production_of(state: &View, stack: &str, last: Option<&Revision>) -> Result<Option<String>, Unreadable> {
    let recorded = state.stack(stack)?.environment.production;
    if !recorded.is_empty() {
        return Ok(Some(recorded));
    }
    Ok(last.and_then(|last| last.wanted.production()).map(str::to_owned))
}

/// The stacks of a project other than `own`, each with the names that it shares on purpose.
pub fn relatives(state: &View, production: &str, own: &str) -> BTreeMap<String, BTreeSet<String>> {
    let documents = state.documents(&format!("{}{production}-", Kind::Stack.prefix()));
    // A document that cannot be read is a finding, and must not block other stacks.
    let stacks = documents.iter().filter_map(|document| document.read::<Stack>().ok());
    let environments = stacks.filter(|stack| stack.environment.production == production);
    let mut all: BTreeMap<_, _> = environments.map(|stack| (stack.name, stack.environment.chosen)).collect();
    all.insert(production.to_owned(), BTreeSet::new());
    all.remove(own);
    all
}

/// The record after an apply. `None` if the request does not say what the stack is.
pub(super) fn record_after(wanted: &Wanted) -> Option<EnvironmentRecord> {
    let checkout = wanted.checkout.as_ref()?;
    let production = wanted.production().unwrap_or_default().to_owned();
    Some(EnvironmentRecord { production, chosen: checkout.chosen.clone() })
}

/// Refuses an environment that would be sent the data which production has written into the client's directory. It
/// needs the mounts as the files have them, so it runs before the storage is resolved.
///
/// # Errors
/// If production's document cannot be read.
pub fn production_data(wanted: &Wanted, state: &View) -> Result<Option<Refusal>, Unreadable> {
    let Some(checkout) = &wanted.checkout else { return Ok(None) };
    let Some(production) = &checkout.production else { return Ok(None) };
    // A client that connects over the network may run on production's node too. Only a folder that it lacks is surely
    // another one.
    let may_be_shared = |own: &ClientPath| checkout.identity.is_some() || own.kind != PathKind::Missing;
    let mounts = wanted.services.values().flat_map(|spec| spec.mounts());
    let written: BTreeSet<&str> =
        mounts.filter(|mount| !mount.read_only).filter_map(|mount| mount.host_path()).collect();
    for storage in stack_storage::known(state, production)?.entries {
        if let StorageKind::NodePath { path, .. } = &storage.kind
            && written.contains(path.as_str())
            && checkout.paths.values().any(|own| own.absolute == *path && may_be_shared(own))
        {
            let message = format!(
                "production keeps its data in {} of this directory, so {} cannot start with that folder: apply it \
                 from another checkout, or mount something else in its own Compose file",
                storage.name, wanted.name
            );
            return Ok(Some(Refusal { about: wanted.name.clone(), message }));
        }
    }
    Ok(None)
}
