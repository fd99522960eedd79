//! The order in which an apply writes its services.

use std::collections::{BTreeMap, BTreeSet};

use crate::apply::{ApplyChange, Restore};

/// Marks the services of a rollback, and puts each service after its dependencies. Otherwise the old spec of a
/// dependency might satisfy a condition of the new spec. Services with pre-deploy steps come as early as possible, so
/// that their steps exist when the services that wait for them are written.
pub fn prepare(changes: &mut [ApplyChange], is_rollback: bool, completed: &BTreeSet<String>) {
    for services in changes.chunk_by_mut(ApplyChange::is_like).filter(|alike| alike[0].service().is_some()) {
        let depths =
            depths(services.iter().map(|one| (one.name.clone(), one.dependencies().cloned().collect())).collect());
        services.sort_by_key(|one| depths.get(&one.name).copied().unwrap_or(usize::MAX));
        let mut first = BTreeSet::new();
        for one in services.iter().rev() {
            if first.contains(&one.name) || one.service().is_some_and(|spec| !spec.task.pre_deploy.is_empty()) {
                first.extend(one.dependencies().chain([&one.name]).cloned());
            }
        }
        services.sort_by_key(|one| !first.contains(&one.name));
        if is_rollback {
            for one in services.iter_mut() {
                one.restore = Some(Restore { has_completed: completed.contains(&one.name) });
            }
        }
    }
}

/// The length of the longest chain of dependencies below each service. Services in a cycle get no entry.
fn depths(waits: BTreeMap<String, Vec<String>>) -> BTreeMap<String, usize> {
    let mut left = BTreeMap::new();
    let mut waited = BTreeMap::<&String, Vec<&String>>::new();
    for (name, others) in &waits {
        let others: Vec<_> = others.iter().filter(|other| waits.contains_key(*other)).collect();
        left.insert(name, others.len());
        others.into_iter().for_each(|other| waited.entry(other).or_default().push(name));
    }
    let mut level: Vec<_> = left.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name).collect();
    let mut depths = BTreeMap::new();
    let mut depth = 0;
    while !level.is_empty() {
        for name in std::mem::take(&mut level) {
            depths.insert(name.clone(), depth);
            for other in waited.remove(name).unwrap_or_default() {
                let count = left.entry(other).or_insert(1);
                *count -= 1;
                if *count == 0 {
                    level.push(other);
                }
            }
        }
        depth += 1;
    }
    depths
}
