//! Finds the node and the place of a file by the path that the Compose file uses. Pure.

use serde::Deserialize;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::stack::files::{FileCall, FileOperation, FileRoot};
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::{NodeId, NodeState};
use skep_proto::path::below;
use skep_proto::text::listed;

use super::{known, reported};
use crate::StackError;

#[derive(Debug, Clone, Deserialize)]
pub struct FileName {
    /// The name of some storage, and optionally a path in it.
    pub path: String,
    /// A host name, for storage that each node has.
    pub node: Option<String>,
}

/// # Errors
/// Unless exactly one node has it, and is up.
pub fn locate(
    state: &View,
    stack: &str,
    name: &FileName,
    operation: FileOperation,
) -> Result<(NodeId, FileCall), StackError> {
    let mut entries = known(state, stack)?.entries;
    // The volume of one replica goes by its own name.
    let first = name.path.split('/').next().unwrap_or_default();
    if let Some(all) = entries.iter_mut().find(|one| matches!(one.kind, StorageKind::Anonymous(_)) && one.is_in(first))
    {
        all.name = first.to_owned();
        all.kind = StorageKind::Volume(first.to_owned());
    }
    let Some((storage, path)) = find(&entries, &name.path) else {
        let text =
            format!("it is in no storage of the stack {stack}: `skep stack storage ls {stack}` lists its storage");
        return Err(StackError::NotFound(text));
    };
    if matches!(operation, FileOperation::Reset { .. }) && storage.origin == Origin::External && !storage.is_relative()
    {
        return Err(refused(
            "an absolute path or an external volume does not belong to the stack, and cannot be deleted through it"
                .into(),
        ));
    }
    if operation.is_change() && state.volumes().iter().any(|record| storage.is_in(record.name()) && record.is_busy()) {
        return Err(refused("it is being moved or restored".into()));
    }
    let places = places(state, storage)?.into_iter().filter_map(|(node, root)| Some((state.node(node)?, root)));
    let mut places: Vec<_> = places.into_iter().collect();
    let hosts = listed(&places.iter().map(|(node, _)| node.description.hostname.clone()).collect::<Vec<_>>(), "and");
    places.retain(|(node, _)| name.node.as_ref().is_none_or(|name| *name == node.description.hostname));
    match &places[..] {
        [(node, root)] if node.state == NodeState::Ready => {
            Ok((node.id, FileCall { root: root.clone(), path, operation }))
        }
        [(node, _)] => Err(refused(format!("its node {} is down", node.description.hostname))),
        [] if hosts.is_empty() => Err(refused("no node has it: it is created when a service starts on it".into())),
        [(_, one @ FileRoot::Volume(volume)), (_, other), ..] if one != other => {
            Err(refused(format!("each replica has its own: name its volume, such as {volume}")))
        }
        _ => Err(refused(format!("it is on {hosts}: name one of these with --node"))),
    }
}

/// The storage that has the path, and the rest of it. A name without `./` is a volume's, if there is one.
fn find<'a>(entries: &'a [Storage], given: &str) -> Option<(&'a Storage, String)> {
    let mut parts = given.split('/');
    let first = parts.next()?;
    let clean = [first].into_iter().chain(parts.filter(|part| !["", "."].contains(part))).collect::<Vec<_>>().join("/");
    let relative = (!["", ".", "..", "~"].contains(&first)).then(|| format!("./{clean}"));
    [clean].into_iter().chain(relative).find_map(|path| {
        let around: Vec<_> = entries.iter().filter_map(|entry| Some((entry, below(&entry.name, &path)?))).collect();
        let innermost = around.iter().max_by_key(|(entry, _)| entry.name.len())?;
        // A container of the outer folder can replace the inner one by a link.
        let outermost = around.iter().filter(|one| on_node(one).is_some() && on_node(one) == on_node(innermost));
        let (storage, rest) = outermost.min_by_key(|(entry, _)| entry.name.len()).unwrap_or(innermost);
        Some((*storage, (*rest).to_owned()))
    })
}

fn on_node((storage, rest): &(&Storage, &str)) -> Option<(Option<NodeId>, String)> {
    let StorageKind::NodePath { path, node } = &storage.kind else { return None };
    Some((*node, format!("{path}{rest}")))
}

/// Its current copies.
fn places(state: &View, storage: &Storage) -> Result<Vec<(NodeId, FileRoot)>, StackError> {
    let root = match &storage.kind {
        StorageKind::Copy => {
            return Err(refused("it is mounted read-only, so it has exactly the files of the last apply".into()));
        }
        StorageKind::NodePath { path, node } => {
            let nodes = state.nodes().into_iter().filter(|one| node.is_none_or(|node| node == one.id));
            return Ok(nodes.map(|one| (one.id, FileRoot::NodePath(path.clone()))).collect());
        }
        StorageKind::Folder(_) => FileRoot::Folder,
        StorageKind::Volume(_) | StorageKind::Anonymous(_) => FileRoot::Volume,
    };
    let records = state.volumes().into_iter().filter(|record| storage.is_in(record.name()));
    let mut places: Vec<_> = records.map(|record| (record.owner, root(record.name().to_owned()))).collect();
    if places.is_empty() {
        for (node, names) in reported(state, storage) {
            places.extend(names.into_iter().map(|name| (node, root(name))));
        }
    }
    Ok(places)
}

fn refused(why: String) -> StackError {
    ControlError::FailedPrecondition(why).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_to_the_innermost_storage_and_never_out_of_it() {
        let on_node = |path: &str| StorageKind::NodePath { path: path.into(), node: Some(NodeId(1)) };
        let entries = [
            (".", StorageKind::Folder("a".into())),
            ("./db", StorageKind::Folder("b".into())),
            ("db", StorageKind::Volume("c".into())),
            ("/srv", on_node("/srv")),
            ("/srv/a", on_node("/srv/a")),
        ]
        .map(|(name, kind)| Storage {
            name: name.into(),
            kind,
            origin: Origin::Containers,
            mounts: [].into(),
            is_replaced: false,
        });
        let found = |path| find(&entries, path).map(|(storage, rest)| format!("{} {rest}", storage.name));
        for (path, expected) in [
            ("./db//x/.", "./db /x"),
            ("db/", "db "),
            ("./dbx", ". /dbx"),
            (".env", ". /.env"),
            ("/srv/a/b", "/srv /a/b"),
        ] {
            assert_eq!(found(path).as_deref(), Some(expected));
        }
        assert_eq!(["", "/", "../x", "./db/../..", "/srv/../etc", "/etc"].map(found), [const { None }; 6]);
    }
}
