//! Decides which inode of the copy becomes which inode of the source, and which names must go.
//!
//! Any choice gives a correct copy, because content is compared by hashes. A good choice gives a small delta: a
//! renamed file, such as a recycled segment of PostgreSQL's log, is not sent again.

use std::collections::HashMap;

use crate::disk::Entry;
use crate::path::SharedPath;
use crate::table::{InodeId, Shape, Table};

pub struct Plan {
    /// One for each entry of the scan.
    pub targets: Vec<Target>,
    /// In the order of execution: the content of a folder precedes the folder.
    pub removals: Vec<Removal>,
    /// A name that stays, for each inode that has or needs others.
    pub anchors: HashMap<InodeId, SharedPath>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Target {
    /// The position of the first entry that is the same inode of the source.
    pub first: u32,
    /// `None` if it must be created.
    pub inode: Option<InodeId>,
    /// Whether the entry's path already names that inode.
    pub is_in_place: bool,
}

#[derive(Debug, PartialEq)]
pub enum Removal {
    Remove(SharedPath),
    /// The inode is needed under other names only. It waits elsewhere, since those may be taken or lack their folder.
    Park(SharedPath, InodeId),
}

/// Names of the copy, in byte order.
pub trait Names<'a>: DoubleEndedIterator<Item = (&'a SharedPath, InodeId)> + Clone {}

impl<'a, T: DoubleEndedIterator<Item = (&'a SharedPath, InodeId)> + Clone> Names<'a> for T {}

/// Turns `names` into `entries`, which are in byte order too. Other names of the copy stay.
pub fn plan<'a>(table: &Table, names: impl Names<'a>, entries: &[Entry]) -> Plan {
    let present = present_inodes(names.clone(), entries);
    let firsts = first_names(entries);
    let chosen = choose(table, names.clone(), entries, &present, &firsts);
    let target = |(&first, &present): (&u32, &Option<InodeId>)| {
        let inode = chosen[first as usize];
        Target { first, inode, is_in_place: inode.is_some() && inode == present }
    };
    let targets: Vec<Target> = firsts.iter().zip(&present).map(target).collect();

    let mut anchors = HashMap::new();
    let mut lacks_name = vec![false; table.capacity()];
    for id in targets.iter().filter(|target| !target.is_in_place).filter_map(|target| target.inode) {
        lacks_name[id.index()] = true;
    }
    let staying = || entries.iter().zip(&targets).filter(|(_, target)| target.is_in_place);
    for (entry, target) in staying() {
        if let Some(id) = target.inode.filter(|id| std::mem::take(&mut lacks_name[id.index()])) {
            anchors.insert(id, entry.path.clone());
        }
    }

    let mut staying = staying().rev().peekable();
    let leaving = names.rev().filter(|(path, _)| staying.next_if(|(entry, _)| entry.path == **path).is_none());
    let removal = |(path, id): (&SharedPath, InodeId)| match std::mem::take(&mut lacks_name[id.index()]) {
        true => Removal::Park(path.clone(), id),
        false => Removal::Remove(path.clone()),
    };
    let removals = leaving.map(removal).collect();
    Plan { targets, removals, anchors }
}

/// What the copy has at the path of each entry.
fn present_inodes<'a>(names: impl Names<'a>, entries: &[Entry]) -> Vec<Option<InodeId>> {
    let mut names = names.peekable();
    let present = |entry: &Entry| {
        while names.next_if(|(path, _)| **path < entry.path).is_some() {}
        names.next_if(|(path, _)| **path == entry.path).map(|(_, id)| id)
    };
    entries.iter().map(present).collect()
}

fn first_names(entries: &[Entry]) -> Vec<u32> {
    let mut seen = HashMap::new();
    let first = |(position, entry): (u32, &Entry)| {
        let first = if entry.links > 1 { *seen.entry(entry.stamp.identity).or_insert(position) } else { position };
        // During a live scan, a number can pass to an inode of another shape.
        if entries[first as usize].shape == entry.shape { first } else { position }
    };
    (0..).zip(entries).map(first).collect()
}

/// The inode of the copy for each first name. Each is chosen at most once.
fn choose<'a>(
    table: &Table,
    names: impl Names<'a>,
    entries: &[Entry],
    present: &[Option<InodeId>],
    firsts: &[u32],
) -> Vec<Option<InodeId>> {
    let mut chosen = vec![None; entries.len()];
    let mut is_taken = vec![false; table.capacity()];
    let mut offer = |is_taken: &mut [bool], candidate: &dyn Fn(usize, &Entry) -> Option<InodeId>| {
        for (position, entry) in entries.iter().enumerate() {
            let choice = &mut chosen[firsts[position] as usize];
            if choice.is_none()
                && let Some(id) = candidate(position, entry)
                && !is_taken[id.index()]
                && table[id].shape == entry.shape
            {
                is_taken[id.index()] = true;
                *choice = Some(id);
            }
        }
    };
    // The same inode under the same name; then under another name; then another inode under the same name.
    offer(&mut is_taken, &|at, entry| present[at].filter(|&id| table[id].origin == Some(entry.stamp.identity)));
    let movable = names
        .map(|(_, id)| (id, &table[id]))
        .filter(|(id, inode)| !is_taken[id.index()] && inode.shape != Shape::Folder);
    let by_origin: HashMap<_, _> = movable.filter_map(|(id, inode)| Some((inode.origin?, id))).collect();
    offer(&mut is_taken, &|_, entry| by_origin.get(&entry.stamp.identity).copied());
    offer(&mut is_taken, &|at, _| present[at]);
    chosen
}
