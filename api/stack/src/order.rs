//! The order in which an apply writes its services. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::{Object, Restore, Target};

/// Marks the services of a rollback, and puts each service after those that it depends on. Otherwise its new spec might
/// find a condition met by the other's old one.
pub fn prepare(targets: &mut [Target], is_rollback: bool, completed: &BTreeSet<String>) {
    for phase in targets.chunk_by_mut(|a, b| a.phase == b.phase) {
        if !matches!(phase[0].wanted, Object::Service { .. }) {
            continue;
        }
        let depths =
            depths(BTreeMap::from_iter(phase.iter().map(|target| (target.name.clone(), dependencies(target)))));
        phase.sort_by_key(|target| depths.get(&target.name).copied().unwrap_or(usize::MAX));
        if !is_rollback {
            continue;
        }
        for target in phase.iter_mut() {
            target.restore = Some(Restore { has_completed: completed.contains(&target.name) });
        }
    }
}

/// The names of the services that a target's service depends on.
pub fn dependencies(target: &Target) -> Vec<String> {
    let Object::Service { spec, .. } = &target.wanted else { return Vec::new() };
    spec.0.dependencies().iter().map(|found| found.service.clone()).collect()
}

/// The length of the longest chain of dependencies below each service. Those in a cycle have none.
fn depths(waits: BTreeMap<String, Vec<String>>) -> BTreeMap<String, usize> {
    let (mut left, mut waited) = (BTreeMap::new(), BTreeMap::<&String, Vec<&String>>::new());
    for (name, others) in &waits {
        let others = Vec::from_iter(others.iter().filter(|other| waits.contains_key(*other)));
        left.insert(name, others.len());
        others.into_iter().for_each(|other| waited.entry(other).or_default().push(name));
    }
    let mut level = Vec::from_iter(left.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name));
    let (mut depths, mut depth) = (BTreeMap::new(), 0);
    while !level.is_empty() {
        for name in std::mem::take(&mut level) {
            depths.insert(name.clone(), depth);
            for other in waited.remove(name).unwrap_or_default() {
                let count = left.entry(other).or_insert(1);
                *count -= 1;
                level.extend((*count == 0).then_some(other));
            }
        }
        depth += 1;
    }
    depths
}
