//! Finds the owner that a reference names.

use serde_json::Value;
use skep_core::stacks::Step;
use skep_proto::model::Document;

use super::{Graph, deletion};
use crate::custom::definition::Spec;
use crate::kinds::{DEFINITION, KINDS, known};
use crate::metadata::{FOREGROUND, ORPHAN, OwnerReference};
use crate::view::{meta, revision};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Also where that cannot be known, as for a kind that is not defined yet.
    Present,
    /// It exists without a document, like a workload's pod, so it can end without a change of any.
    Computed,
    /// It is being deleted, and waits for its dependents.
    Waiting,
    /// It is being deleted, and its dependents stay.
    Orphaning,
    Gone,
}

impl Graph<'_> {
    pub(super) fn owner(&self, dependent: &Document, reference: &OwnerReference) -> Owner {
        let world = self.world;
        let namespace = dependent.namespace();
        let stored = meta::id_of(&reference.uid).and_then(|id| world.0.document_with(id));
        if let Some(owner) = stored.filter(|owner| namespace.is_empty() || ["", namespace].contains(&owner.namespace()))
        {
            return match self.objects.get(&owner.id) {
                Some((_, metadata)) if metadata.awaits(ORPHAN) => Owner::Orphaning,
                Some((_, metadata)) if metadata.awaits(FOREGROUND) => Owner::Waiting,
                _ => Owner::Present,
            };
        }
        let builtin = KINDS.iter().find(|kind| (kind.group(), kind.kind) == (reference.group(), &*reference.kind));
        // An object outside of namespaces cannot name an owner in one.
        let is_namespaced = builtin.map(|kind| kind.namespaced).or_else(|| self.is_namespaced(reference));
        let Some(is_namespaced) = is_namespaced.filter(|is_namespaced| !(*is_namespaced && namespace.is_empty()))
        else {
            return Owner::Present;
        };
        let shown =
            builtin.and_then(|kind| world.get(kind, if is_namespaced { namespace } else { "" }, &reference.name));
        match shown.is_some_and(|owner| owner["metadata"]["uid"] == reference.uid) {
            true => Owner::Computed,
            false if reference.uid.is_empty() => Owner::Present,
            false => Owner::Gone,
        }
    }

    /// Of a custom kind; `None` if it has no definition.
    fn is_namespaced(&self, reference: &OwnerReference) -> Option<bool> {
        let definitions = self.world.documents(known(DEFINITION), None);
        let of_group = definitions
            .iter()
            .filter(|one| one.name().split_once('.').is_some_and(|(_, group)| group == reference.group()));
        of_group
            .filter_map(|one| Spec::of(one))
            .find(|spec| spec.names.kind == reference.kind)
            .map(|spec| spec.scope == "Namespaced")
    }
}

pub fn is_revision(document: &Document) -> bool {
    crate::kinds::of(document).is_some() && revision::owner(&meta::content(document)).is_some()
}

/// Keeps the references for which `keep`, which may change them, returns true.
pub fn rewrite(document: &Document, keep: impl FnMut(&mut Value) -> bool) -> Option<Step> {
    deletion::changed(document, |metadata| {
        if let Some(references) = metadata["ownerReferences"].as_array_mut() {
            references.retain_mut(keep);
        }
    })
}
