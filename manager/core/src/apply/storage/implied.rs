//! Mounts that a file does not spell out: anonymous volumes, the `VOLUME`s of images, and `volumes_from`.

use std::collections::BTreeSet;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::stack::storage::{SLOT, anonymous_volume};
use skep_proto::path::clean_absolute;

use super::{Facts, Member, Project, Resolved};
use crate::apply::{Beside, EmptyStart};

impl Project<'_> {
    /// Gives each slot a named volume in place of an anonymous one, since Compose keeps those when it replaces a
    /// container. A service that lacks the name so far gets it with its next tasks.
    pub(super) fn name_anonymous_volumes(&mut self) {
        // Each run of a job starts afresh, like `docker compose run`.
        for member in self.members.iter_mut().filter(|one| !one.spec.mode.is_job() && !one.spec.may_start_empty()) {
            let replaced = self.facts.replaced.get(member.name());
            let kept: BTreeSet<String> = member.record().iter().flat_map(|record| record.anonymous.clone()).collect();
            let declared = replaced.cloned().flatten().unwrap_or_else(|| kept.iter().cloned().collect());
            for target in declared.iter().filter(|path| path.starts_with('/')).map(|path| clean_absolute(path)) {
                if target != "/" && member.spec.mounts().all(|mount| clean_absolute(&mount.target) != target) {
                    member.mounts_mut().push(anonymous(target));
                }
            }
            let is_due = |target: &String| replaced.is_some() || kept.contains(target);
            let name = member.name().to_owned();
            for mount in &mut member.spec.task.containers[0].mounts {
                if mount.kind != MountKind::Volume || !mount.source.is_empty() || !is_due(&mount.target) {
                    continue;
                }
                mount.source = anonymous_volume(&name, &mount.target);
                mount.volume.get_or_insert_default().labels.insert(STACK_LABEL.to_owned(), self.stack.to_owned());
                member.storage.anonymous.push(mount.target.clone());
            }
            member.storage.anonymous.sort();
            report_left_behind(member, &kept, self.facts, &mut self.result);
        }
    }

    /// Copies the mounts of the services under `volumes_from`, apart from those in memory. A service's own come first.
    pub(super) fn inherit_mounts(&mut self) {
        let mut done = BTreeSet::new();
        (0..self.members.len()).for_each(|member| self.inherit(member, &mut done, 0));
    }

    fn inherit(&mut self, heir: usize, done: &mut BTreeSet<usize>, depth: usize) {
        /// No real file has a chain this long. The limit prevents a stack overflow.
        const MAX_DEPTH: usize = 100;
        if depth > MAX_DEPTH {
            return self.refuse(heir, format!("volumes_from is nested more than {MAX_DEPTH} times"));
        }
        if !done.insert(heir) {
            return;
        }
        let checkout = self.checkout;
        for (name, is_read_only) in &checkout.services[self.members[heir].name()].volumes_from {
            let Ok(from) = self.members.binary_search_by(|member| member.name().cmp(name)) else { continue };
            self.inherit(from, done, depth + 1);
            let mounts: Vec<_> = self.members[from].spec.mounts().cloned().collect();
            let relative = self.members[from].relative.clone();
            let member = &mut self.members[heir];
            for mut mount in mounts.into_iter().filter(|mount| mount.kind != MountKind::Tmpfs) {
                if member.spec.mounts().any(|own| clean_absolute(&own.target) == clean_absolute(&mount.target)) {
                    continue;
                }
                // Compose takes the volumes of the service's first replica.
                mount.source = mount.source.replace(SLOT, "1");
                mount.read_only |= *is_read_only;
                member.relative.extend(relative.get(&mount.target).map(|path| (mount.target.clone(), path.clone())));
                member.mounts_mut().push(mount);
            }
        }
    }
}

fn anonymous(target: String) -> Mount {
    let source = String::new();
    let consistency = String::new();
    Mount {
        kind: MountKind::Volume,
        source,
        target,
        read_only: false,
        consistency,
        bind: None,
        volume: None,
        tmpfs: None,
    }
}

/// Reports the anonymous volumes of the present tasks, whose data is lost when the tasks are replaced.
fn report_left_behind(member: &Member, kept: &BTreeSet<String>, facts: &Facts, result: &mut Resolved) {
    let Some(image) = member.present.as_ref().and_then(|present| present.spec.task.images().next()) else { return };
    let declared = facts.present.get(member.name()).cloned().flatten().unwrap_or_default();
    for mount in member.spec.mounts().filter(|mount| !mount.read_only && !kept.contains(&mount.target)) {
        let service = member.name().to_owned();
        let target = clean_absolute(&mount.target);
        let was_unnamed = match member.present_mount(&mount.target) {
            Some(present) => present.source.is_empty() && member.storage.anonymous.contains(&mount.target),
            None => {
                result.present_images.insert(service.clone(), image.to_owned());
                declared.iter().any(|path| clean_absolute(path) == target)
            }
        };
        if was_unnamed {
            let name = format!("{service}:{target}");
            result.empty_starts.push(EmptyStart { service, name, beside: Beside::Unnamed });
        }
    }
}
