//! The files that a stack has, and that its revisions had. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::view::View;
use skep_proto::model::ServiceSpec;
use skep_proto::model::sent_files::{SentFiles, SentPart};

use crate::StackError;
use crate::revisions::Unpacked;

#[derive(Debug, Default)]
pub struct Known {
    pub present: BTreeMap<ServiceMount, SentFiles>,
    /// Of revisions, newest first.
    pub earlier: Vec<SentPart>,
    /// The ids of the listings that were sent from commits. Git tracked all of their files.
    pub of_commits: BTreeSet<String>,
    /// The project directory of the last revision.
    pub directory: Option<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceMount {
    pub service: String,
    pub target: String,
}

impl Known {
    pub fn of(state: &View, stack: &str, revisions: &Unpacked) -> Result<Self, StackError> {
        let mut known = Self::default();
        for service in state.services().iter().filter(|service| service.spec.annotations.is_of(stack)) {
            for mount in service.spec.task.containers.iter().flat_map(|container| &container.mounts) {
                let key = ServiceMount { service: service.spec.annotations.name.clone(), target: mount.target.clone() };
                known.present.extend(mount.sent_files().map(|files| (key, files.clone())));
            }
        }
        let history = revisions.history(state, stack)?;
        let specs = history.revisions.iter().rev().flat_map(|revision| revision.wanted.services.values());
        known.earlier = specs.flat_map(in_spec).flat_map(|(_, files)| files.parts).collect();
        let commits = history.revisions.iter().filter(|revision| revision.source.starts_with("commit "));
        let files = commits.flat_map(|revision| revision.wanted.services.values()).flat_map(in_spec);
        known.of_commits = files.flat_map(|(_, files)| files.parts).map(|part| part.listing).collect();
        known.directory = history.last().and_then(|last| Some(last.wanted.sources.as_ref()?.directory.clone()));
        Ok(known)
    }

    pub fn of_mount(&self, service: &str, target: &str) -> Option<&SentFiles> {
        self.present.get(&ServiceMount { service: service.to_owned(), target: target.to_owned() })
    }

    /// The parts with files that services have for a path.
    pub fn current<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a SentPart> {
        let all = self.present.values().flat_map(|files| &files.parts);
        all.filter(move |part| part.path == path && !part.image.is_empty())
    }

    /// The same, and then those of revisions.
    pub fn all<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a SentPart> {
        self.current(path).chain(self.earlier.iter().filter(move |part| part.path == path && !part.image.is_empty()))
    }

    /// For a new mount of a path that is not sent now.
    pub fn latest(&self, path: &str) -> Option<&SentPart> {
        self.all(path).next()
    }
}

/// The files of a spec, by target.
pub fn in_spec(spec: &ServiceSpec) -> Vec<(String, SentFiles)> {
    spec.mounts().filter_map(|mount| Some((mount.target.clone(), mount.sent_files()?.clone()))).collect()
}
