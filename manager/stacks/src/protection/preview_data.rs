//! Gives a new preview the volumes of another stack: snapshots of one moment are restored under its own names.

use std::collections::{BTreeMap, BTreeSet};

use skep_control::RemoteError;
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::digest::Digest;
use skep_proto::model::NodeId;
use skep_proto::model::recovery::SnapshotCall;
use skep_proto::model::stack::points::{Job, Restore, Stage};
use skep_proto::model::stack::policy::Policy;

use super::keeper::Run;
use super::point::{Part, Point};
use super::{backup, failed, restore};
use crate::StackError;

impl Run {
    pub async fn copy_data(&self, from: &str, job: &Job) -> Result<(), StackError> {
        let (backend, _) = self.keeper.engine.as_ref().ok_or_else(|| failed("this manager makes no snapshots"))?;
        let mut nodes = job.nodes.clone();
        if job.stage < Stage::Replacing {
            let snapshot = format!("preview-{:.12}", Digest::of(self.stack.as_bytes()).hex());
            let Parts { parts, notes } = parts(&*self.control.current_state().await?, from, &self.stack, &snapshot)?;
            nodes = parts.iter().map(|(part, node)| (part.record.clone(), node.to_string())).collect();
            // An earlier leader may have begun.
            self.work()?.cancel_parts(&self.stack).await?;
            crate::previews::update(&*self.control, &self.stack, |own| own.copied.extend(nodes.keys().cloned()))
                .await?;
            remove_snapshots(backend, &parts).await?;
            let fetched = self.fetch_snapshots(backend, &parts, &nodes).await;
            fetched.and(remove_snapshots(backend, &parts).await)?;
            self.change_job(|job| {
                job.stage = Stage::Replacing;
                job.nodes = nodes.clone();
                job.notes = notes.clone();
            })
            .await?;
        }
        self.work()?.replace_parts(&nodes.keys().cloned().collect::<Vec<_>>()).await?;
        let records = self.until_replaced().await?;
        let parts = nodes.into_keys().map(|record| Part { name: record.clone(), record, ..Part::default() });
        { parts }.find_map(|part| restore::failure(&records, &part)).map_or(Ok(()), |why| Err(failed(why)))
    }

    async fn fetch_snapshots(
        &self,
        backend: &Backend,
        parts: &[(Part, NodeId)],
        nodes: &BTreeMap<String, String>,
    ) -> Result<(), StackError> {
        for node in parts.iter().map(|(_, node)| *node).collect::<BTreeSet<_>>() {
            let there: Vec<_> = parts.iter().filter(|(_, own)| *own == node).map(|(part, _)| part).collect();
            let capture = self.control.protect()?.locate_volume(&there[0].repository, &node.to_string()).await?.capture;
            let name = there[0].backup.clone();
            let volumes = there.iter().map(|part| part.repository.clone()).collect();
            let made = backend.remote.snapshots(node, &SnapshotCall::Create { volumes, name, capture }).await;
            made.map_err(|error| failed(format!("node {} has made no snapshot: {error}", there[0].node)))?;
        }
        self.fetch(&parts.iter().map(|(part, _)| part.clone()).collect::<Vec<_>>(), &Restore::default(), nodes).await
    }
}

async fn remove_snapshots(backend: &Backend, parts: &[(Part, NodeId)]) -> Result<(), StackError> {
    for (part, node) in parts {
        let on_node = |error: RemoteError| failed(format!("node {}: {error}", part.node));
        let present = backend.remote.snapshots(*node, &SnapshotCall::List).await.map_err(on_node)?;
        if present.iter().any(|one| one.volume == part.repository && one.name == part.backup) {
            let call = SnapshotCall::Remove { volume: part.repository.clone(), name: part.backup.clone() };
            backend.remote.snapshots(*node, &call).await.map_err(on_node)?;
        }
    }
    Ok(())
}

struct Parts {
    parts: Vec<(Part, NodeId)>,
    notes: Vec<String>,
}

/// The volumes of `from` under the names that they have in the stack `to`, each with its node. Also returns notes.
fn parts(state: &View, from: &str, to: &str, snapshot: &str) -> Result<Parts, StackError> {
    let mut point = Point::of(state, from, |_| None)?;
    if point.wanted.services.is_empty() {
        return Err(failed(format!("{from} has no services")));
    }
    backup::plan(&mut point, state, &Policy::default(), "");
    // A volume with a fixed name has its key in the file as its name in a preview.
    let files = point.wanted.sources.as_deref().and_then(|sources| skep_manifest::sources::read_again(sources).ok());
    let keys: BTreeMap<_, _> =
        files.into_iter().flat_map(|files| files.parts.volumes).map(|one| (one.name, one.key)).collect();
    let mut parts = Vec::new();
    let mut omitted = point.omitted;
    let prefix = format!("{from}_");
    for part in point.parts {
        let key = keys.get(&part.record).map(String::as_str).or_else(|| part.record.strip_prefix(&prefix));
        let node = state.volumes().iter().find(|record| record.name() == part.record).map(|record| record.owner);
        match (key.zip(node), &part.folder) {
            (Some((key, node)), None) => {
                parts.push((Part { record: format!("{to}_{key}"), backup: snapshot.to_owned(), ..part }, node));
            }
            _ => omitted.push(part.name),
        }
    }
    let note = |name| format!("{name} of {from} is not copied, because it is no volume on the disk of one node");
    Ok(Parts { parts, notes: omitted.into_iter().map(note).collect() })
}
