//! The secrets of a rollback: those of its revision, or with `--keep-secrets` today's. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_plan::{Observed, Step, version_of};
use skep_proto::model::{FileKind, ServiceSpec};

use crate::Revision;

fn secrets(spec: &ServiceSpec) -> BTreeSet<String> {
    spec.files().filter(|(kind, _)| *kind == FileKind::Secret).map(|(_, name)| name.to_owned()).collect()
}

/// `NAME` of `NAME-2`.
fn first_version(name: &str) -> &str {
    name.rsplit_once('-').map(|(first, _)| first).filter(|first| version_of(name, first).is_some()).unwrap_or(name)
}

/// Today's secret for each one of `old` that `present` has replaced: by its file in the container, or else by its name.
fn successors(old: &ServiceSpec, present: &ServiceSpec) -> BTreeMap<String, String> {
    let by_file = |spec: &ServiceSpec| -> BTreeMap<String, String> {
        let all = spec.task.containers.iter().take(1).flat_map(|container| &container.secrets);
        all.filter_map(|one| Some((one.file.as_ref()?.name.clone(), one.name.clone()))).collect()
    };
    let (files, names) = (by_file(present), secrets(present));
    let same_name =
        |old: String| Some((old.clone(), names.iter().find(|n| first_version(n) == first_version(&old))?.clone()));
    let gone = secrets(old).into_iter().filter(|name| !names.contains(name));
    let mut all = BTreeMap::from_iter(gone.filter_map(same_name));
    all.extend(by_file(old).into_iter().filter_map(|(file, name)| Some((name, files.get(&file)?.clone()))));
    all.retain(|old, today| old != today);
    all
}

pub fn note(step: &Step, observed: &Observed) -> Option<String> {
    let Step::ChangeService { name, spec, .. } = step else { return None };
    let all = successors(spec, &observed.services.get(name)?.spec);
    let pairs = Vec::from_iter(all.iter().map(|(old, today)| format!("{old} in place of {today}"))).join(", ");
    (!all.is_empty())
        .then(|| format!("service {name} gets an older secret again ({pairs}); --keep-secrets keeps today's"))
}

impl Revision {
    /// The revision with the secrets that the stack's services have now. `present` are their specs.
    #[must_use]
    pub fn with_secrets_of(&self, present: &[ServiceSpec]) -> Self {
        let mut revision = self.clone();
        let of_service = |spec: &ServiceSpec| Some(successors(self.wanted.services.get(&spec.annotations.name)?, spec));
        // Also for services that the rollback creates again.
        let all = BTreeMap::from_iter(present.iter().filter_map(of_service).flatten());
        for (name, spec) in &mut revision.wanted.services {
            let own = present.iter().find(|spec| spec.annotations.name == *name).and_then(of_service);
            spec.rename_files(|kind, old| match kind {
                FileKind::Secret => own.as_ref().unwrap_or(&all).get(old).cloned(),
                FileKind::Config => None,
            });
        }
        revision
    }
}
