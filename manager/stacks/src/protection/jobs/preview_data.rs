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

use super::{Next, Progress, Run, Wait, parts};
use crate::StackError;
use crate::protection::failed;
use crate::protection::point::{Part, Point};

/// The steps that follow a wait.
pub enum CopyStep {
    /// Removes the snapshots, whose data the nodes have fetched or failed to fetch.
    Commit(Copied),
    CheckReplaced {
        records: Vec<String>,
    },
}

/// What a preview gets.
pub struct Copied {
    /// Each with the node that has the original.
    parts: Vec<(Part, NodeId)>,
    notes: Vec<String>,
}

impl Run {
    pub async fn begin_copy(&self, from: &str, job: &Job) -> Result<Progress, StackError> {
        let backend = self.backend()?;
        if job.stage >= Stage::Replacing {
            return self.replace_copied(job.nodes.keys().cloned().collect()).await;
        }
        let snapshot = format!("preview-{:.12}", Digest::of(self.stack.as_bytes()).hex());
        let copied = Copied::of(&*self.control.current_state().await?, from, &self.stack, &snapshot)?;
        let nodes = copied.nodes();
        // An earlier leader may have begun.
        self.cancel_parts().await?;
        crate::previews::update(&*self.control, &self.stack, |own| own.copied.extend(nodes.keys().cloned())).await?;
        remove_snapshots(backend, &copied.parts).await?;
        match self.fetch_snapshots(backend, &copied).await {
            Ok(fetched) => Ok(Progress::after(fetched, Next::Copy(CopyStep::Commit(copied)))),
            Err(error) => {
                // The first failure is the one to report.
                _ = remove_snapshots(backend, &copied.parts).await;
                Err(error)
            }
        }
    }

    pub async fn continue_copy(&self, step: &CopyStep, state: &View) -> Result<Progress, StackError> {
        match step {
            CopyStep::Commit(copied) => {
                let removed = remove_snapshots(self.backend()?, &copied.parts).await;
                parts::check_fetched(state, &copied.only_parts())?;
                removed?;
                let nodes = copied.nodes();
                self.change_job(|job| {
                    job.stage = Stage::Replacing;
                    job.nodes.clone_from(&nodes);
                    job.notes.clone_from(&copied.notes);
                })
                .await?;
                self.replace_copied(nodes.into_keys().collect()).await
            }
            CopyStep::CheckReplaced { records } => self.check_copied(records.clone(), state).await,
        }
    }

    async fn replace_copied(&self, records: Vec<String>) -> Result<Progress, StackError> {
        self.replace_parts(&records).await?;
        self.check_copied(records, &*self.control.current_state().await?).await
    }

    async fn check_copied(&self, records: Vec<String>, state: &View) -> Result<Progress, StackError> {
        if let Some(replaced) = self.watch_replacing(state).await? {
            return Ok(Progress::after(replaced, Next::Copy(CopyStep::CheckReplaced { records })));
        }
        let volumes = state.volumes();
        for record in records {
            let part = Part { name: record.clone(), record, ..Part::default() };
            if let Some(why) = parts::failure(&volumes, &part) {
                return Err(failed(why));
            }
        }
        Ok(Progress::Done)
    }

    fn backend(&self) -> Result<&Backend, StackError> {
        let engine = self.keeper.engine.as_ref().ok_or_else(|| failed("this manager makes no snapshots"))?;
        Ok(&engine.backend)
    }

    async fn fetch_snapshots(&self, backend: &Backend, copied: &Copied) -> Result<Wait, StackError> {
        let parts = &copied.parts;
        let control = backend.control()?;
        for node in parts.iter().map(|(_, node)| *node).collect::<BTreeSet<_>>() {
            let there: Vec<_> = parts.iter().filter(|(_, own)| *own == node).map(|(part, _)| part).collect();
            let capture = control.protect()?.locate_volume(&there[0].repository, &node.to_string()).await?.capture;
            let name = there[0].backup.clone();
            let volumes = there.iter().map(|part| part.repository.clone()).collect();
            let made = backend.remote.snapshots(node, &SnapshotCall::Create { volumes, name, capture }).await;
            made.map_err(|error| failed(format!("node {} has made no snapshot: {error}", there[0].node)))?;
        }
        self.fetch_parts(&copied.only_parts(), &Restore::default(), &copied.nodes()).await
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

impl Copied {
    /// The volumes of `from` under the names that they have in the stack `to`.
    fn of(state: &View, from: &str, to: &str, snapshot: &str) -> Result<Self, StackError> {
        let mut point = Point::of(state, from, |_| None)?;
        if point.wanted.services.is_empty() {
            return Err(failed(format!("{from} has no services")));
        }
        point.add_parts(state, &Policy::default(), "");
        // A volume with a fixed name has its key in the file as its name in a preview.
        let files =
            point.wanted.sources.as_deref().and_then(|sources| skep_manifest::sources::read_again(sources).ok());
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
        Ok(Self { parts, notes: omitted.into_iter().map(note).collect() })
    }

    /// As [`Job::nodes`].
    fn nodes(&self) -> BTreeMap<String, String> {
        self.parts.iter().map(|(part, node)| (part.record.clone(), node.to_string())).collect()
    }

    fn only_parts(&self) -> Vec<Part> {
        self.parts.iter().map(|(part, _)| part.clone()).collect()
    }
}
