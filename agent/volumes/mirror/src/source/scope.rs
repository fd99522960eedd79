//! Finds the part of a tree that may differ from its copy, without a walk of the rest.

use std::collections::BTreeMap;

use super::Source;
use super::traced::Traced;
use crate::disk::{Entry, Lister};
use crate::path::{self, SharedPath};
use crate::table::{InodeId, Shape};
use crate::{Error, Progress};

/// The same paths on both sides, in byte order. Outside of them the copy equals the source.
pub struct Scope {
    pub entries: Vec<Entry>,
    pub names: Vec<(SharedPath, InodeId)>,
}

/// No writer may run. `None` if hard links have changed: the inode's other names may be anywhere.
pub fn find(source: &Source, traced: &Traced, progress: &Progress) -> Result<Option<Scope>, Error> {
    let table = &source.table;
    let mut lister = Lister::new(&source.root)?;
    let mut found = BTreeMap::<SharedPath, (Option<Entry>, Option<InodeId>)>::new();
    // With whether the path comes from its folder's list. The root's time changes in the copy when a name is parked.
    let mut pending: Vec<_> = traced.changed_paths().map(|path| (path.clone(), false)).collect();
    pending.push((table.share(b""), true));
    while let Some((path, is_listed)) = pending.pop() {
        progress.check()?;
        if found.contains_key(&path) {
            continue;
        }
        let entry = lister.look_at(&path)?.filter(|entry| entry.shape != Shape::Foreign);
        let old = table.get(&path);
        let same = entry
            .as_ref()
            .zip(old)
            .filter(|(entry, id)| (table[*id].origin, &table[*id].shape) == (Some(entry.stamp.identity), &entry.shape));
        if same.is_none() {
            // A folder above it has changed too, and leads here again if that is needed.
            if !is_listed {
                continue;
            }
            if entry.as_ref().is_some_and(|entry| entry.links > 1) || old.is_some_and(|id| table[id].links() > 1) {
                return Ok(None);
            }
        }
        if !same.is_some_and(|(entry, id)| source.is_current(id, &entry.stamp)) || traced.unsettled.contains(&path) {
            let is_folder = entry.as_ref().is_some_and(|entry| entry.shape == Shape::Folder);
            let mut listed = if is_folder { lister.list(&path)? } else { Vec::new() }.into_iter().peekable();
            let mut visit = |name: &[u8]| pending.push((table.share(&path::join(&path, name)), true));
            for (name, id) in table.children(&path) {
                while let Some((new, _)) = listed.next_if(|(own, _)| **own < *name) {
                    visit(&new);
                }
                let number = listed.next_if(|(own, _)| **own == *name).map(|(_, number)| number);
                let origin = table[id].origin.map(|origin| origin.number);
                if same.is_none() || number.is_none_or(|number| Some(number) != origin || traced.has_changed(number)) {
                    visit(name);
                }
            }
            listed.for_each(|(new, _)| visit(&new));
        }
        found.insert(path, (entry, old));
    }
    let names = found.iter().filter_map(|(path, (_, old))| Some((path.clone(), (*old)?))).collect();
    Ok(Some(Scope { names, entries: found.into_values().filter_map(|(entry, _)| entry).collect() }))
}
