//! A relative path names storage only within one project directory, which a manager cannot see. Where the name may now
//! stand for another folder, the user decides.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use skep_proto::model::Service;
use skep_proto::model::stack::wanted::checkout::PathKind;
use skep_proto::model::stack::wanted::origin_key;

use super::relative::{Trees, Use, find};
use super::{Project, overlap};

impl Project<'_> {
    /// A path that neither the client nor the cluster has becomes an empty folder. That is expected only for a writable
    /// mount, so a read-only mount gets a note.
    pub(super) fn check_missing_paths(&mut self, position: usize, trees: &Trees) {
        let member = &self.members[position];
        let mut refusal = None;
        for mount in member.spec.mounts() {
            let Some(path) = member.relative.get(&mount.target) else { continue };
            let is_known = member.record().is_some_and(|record| record.relative.iter().any(|own| own.path == *path));
            if is_known || find(trees, path).is_some() || self.client_path(path).kind != PathKind::Missing {
                continue;
            }
            if mount.bind.as_ref().is_some_and(|bind| !bind.create_mountpoint) && !path.ends_with(".sock") {
                refusal = Some(format!("{path} does not exist, and create_host_path is false: create it"));
            } else if mount.read_only {
                self.result.notes.push(format!("{path} does not exist, so {} gets an empty folder", member.name()));
            }
        }
        refusal.into_iter().for_each(|text| self.refuse(position, text));
    }

    /// Files of one stack may be applied from several directories, each with a `./data` of its own.
    pub(super) fn find_paths_of_other_projects(&mut self, uses: &BTreeMap<String, Use>) {
        let has = |service: &Service, path: &str| {
            let relative = service.spec.storage.iter().flat_map(|storage| &storage.relative);
            let mut written =
                relative.filter(|own| service.spec.mounts().any(|m| m.target == own.target && !m.source.is_empty()));
            written.any(|own| overlap(&own.path, path))
        };
        let is_member = |service: &Service| self.checkout.services.contains_key(&service.spec.annotations.name);
        let (own, others): (Vec<&Service>, Vec<&Service>) =
            self.existing.iter().map(|one| &**one).partition(|one| is_member(one));
        let new = uses.iter().filter(|(path, _)| !own.iter().any(|service| has(service, path)));
        let shared = new.flat_map(|(path, one)| {
            others.iter().filter(|other| has(other, path)).map(move |other| (path, one, *other))
        });
        let shared: Vec<_> = shared.into_iter().collect();
        if shared.is_empty() {
            return;
        }
        let directory = |service: &Service| {
            let files = self.last?.origins.get(&origin_key("service", &service.spec.annotations.name))?;
            Path::new(files.first()?).parent()
        };
        let mut directories: BTreeSet<&Path> = own.iter().filter_map(|service| directory(service)).collect();
        directories.insert(Path::new(&self.checkout.directory));
        let mut texts = BTreeMap::new();
        for (path, one, other) in shared {
            let Some(directory) = directory(other).filter(|directory| !directories.contains(directory)) else {
                continue;
            };
            let Some(member) = one.users.first() else { continue };
            let text = format!(
                "{path} is storage of {} already, which was applied from {}, and both would use one folder: rename the \
                 path or use another stack, or add --prune if that service was renamed",
                other.spec.annotations.name,
                directory.display()
            );
            texts.entry(path).or_insert((*member, text));
        }
        for (path, (member, text)) in texts {
            self.add_second_writer(member, path, text);
        }
    }
}
