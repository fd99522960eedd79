//! Folders of nodes that the user names as the first content of relative paths (`--import PATH=NODE:/FOLDER`).

use std::collections::BTreeSet;

use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::stack::wanted::checkout::ImportSource;
use skep_proto::path::clean_absolute;

use super::{Project, overlap};

impl Project<'_> {
    /// Records each named folder as the present location of its relative path. The module `relative` then imports it
    /// from there.
    pub(super) fn add_import_sources(&mut self) {
        for (name, source) in &self.checkout.import_sources {
            let mounts_it = |member: &usize| self.members[*member].relative.values().any(|own| overlap(own, name));
            let users: Vec<_> = (0..self.members.len()).filter(mounts_it).collect();
            if let Some(first) = users.first()
                && let Err(why) = self.add_import_source(name, source, &users)
            {
                self.refuse(*first, format!("--import {name}: {why}"));
            }
        }
    }

    fn add_import_source(&mut self, name: &str, source: &ImportSource, users: &[usize]) -> Result<(), String> {
        let stack = self.stack;
        let host = &source.node;
        let path = clean_absolute(&source.path);
        let named = self.nodes.iter().filter(|node| node.description.hostname == *host || node.id.to_string() == *host);
        let [node] = named.map(|node| node.id).collect::<Vec<_>>()[..] else {
            return Err(format!("{host} is not the name of one node: see `skep node ls`"));
        };
        if is_system_path(&path, true) {
            return Err(format!("{path} belongs to the operating system"));
        }
        let kind = StorageKind::NodePath { path: path.clone(), node: Some(node) };
        let mut entries = self.known.entries.iter();
        match entries.find(|known| known.kind != StorageKind::Copy && overlap(&known.name, name)) {
            Some(known) if known.kind == kind => return Ok(()),
            Some(known) if known.origin == Origin::Import(path.clone()) && self.is_filled_or_in_use(known) => {
                self.result.notes.push(format!("{name} was imported before, and stays as it is"));
                return Ok(());
            }
            Some(known @ Storage { name, .. }) if self.is_filled_or_in_use(known) => {
                return Err(format!(
                    "the stack has {name} already: to replace its data, run `skep stack rm {stack}` and `skep stack \
                     storage rm {stack} {name}` first"
                ));
            }
            Some(_) | None => {}
        }
        let name = name.to_owned();
        let mounts = BTreeSet::new();
        self.known.entries.push(Storage { name, kind, origin: Origin::External, mounts, is_replaced: false });
        users.iter().for_each(|user| self.members[*user].restrict(&[node].into()));
        match self.facts.surveys.get(&node).map(|survey| survey.paths.get(&path)) {
            Some(Some(found)) if !found.is_empty && !found.is_special => Ok(()),
            Some(_) => Err(format!("{path} on node {host} is missing or empty")),
            None => Err(format!("node {host} does not answer")),
        }
    }

    fn is_filled_or_in_use(&self, known: &Storage) -> bool {
        let mut mounts = self.existing.iter().flat_map(|service| service.spec.mounts());
        known.volume().is_none_or(|name| self.copies.contains_key(name) || mounts.any(|mount| mount.source == name))
    }
}
