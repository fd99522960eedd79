//! Checks that an environment stays separate from other stacks. The client cannot check this, because only the cluster
//! knows those stacks.

use std::collections::BTreeSet;
use std::path::Path;

use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::plan::{Loss, Refusal};
use skep_proto::model::stack::storage::StorageKind;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::{ClientPath, PathKind};

use crate::apply::History;
use crate::stack_storage;
use crate::view::View;

/// Why the apply would turn a stack into another one. `--force` overrides this.
pub fn refusal(wanted: &Wanted, history: &History) -> Option<Refusal> {
    let Some(environment) = wanted.environment() else {
        return lost_hosts(wanted, history.last_wanted()?);
    };
    if history.last()?.wanted.environment().is_some() {
        return None;
    }
    let stack = &wanted.name;
    let name = &environment.name;
    let message =
        format!("the stack {stack} exists, and is no environment: --force turns it into the environment {name}");
    Some(Refusal { about: stack.clone(), message })
}

/// The storage of other stacks that an environment would begin to use.
pub fn shared_storage(wanted: &Wanted, state: &View) -> Result<Vec<Loss>, Unreadable> {
    let Some(environment) = wanted.environment() else { return Ok(Vec::new()) };
    let known = stack_storage::known(state, &wanted.name)?.entries;
    let others = stack_storage::of_others(state, &wanted.name);
    let mut all = Vec::new();
    for storage in super::storage::record_after(wanted, state)?.entries {
        let is_among = |entries: &[_]| entries.iter().any(|other| storage.has_data_of(other));
        if is_among(&others) && !is_among(&known) {
            let text = format!(
                "{} has the data of another stack, and both would use it: give {} its own storage, by changing the \
                 variable or file that names it",
                storage.name, environment.name
            );
            all.push(Loss { name: storage.name.clone(), text, about: storage.name });
        }
    }
    Ok(all)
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

/// Refuses an apply whose different env files would replace all hosts of the stack. The usual cause is `--env-file
/// .env.staging` without a separate stack for staging.
fn lost_hosts(wanted: &Wanted, last: &Wanted) -> Option<Refusal> {
    let files = |one: &Wanted| {
        let paths = one.sources.as_ref()?.env_files.iter().flatten();
        Some(paths.filter_map(|path| Path::new(path).file_name()).map(ToOwned::to_owned).collect::<Vec<_>>())
    };
    let hosts = |one: &Wanted| {
        one.services.values().flat_map(|spec| spec.routes()).map(|route| route.host.clone()).collect::<BTreeSet<_>>()
    };
    let stack = &wanted.name;
    let present = hosts(last);
    let new = hosts(wanted);
    let host = present.first()?;
    let is_other = files(wanted)? != files(last)? && !new.is_empty() && present.is_disjoint(&new);
    let message = format!(
        "these env files differ from the last apply's, and with them {stack} would no longer serve {host}: for a \
         second environment, run `skep apply -e NAME`; --force changes this stack"
    );
    is_other.then(|| Refusal { about: stack.clone(), message })
}
