//! The standby copies of this node: fetches their rounds, and turns them into volumes.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use skep_containers::capture::Cancel;
use skep_engine::volumes::{Shelf, Volumes};
use skep_identity::clock::now;
use skep_mirror::{Generation, Progress, Standby};
use skep_proto::model::standby::StandbyCopy;
use skep_proto::model::{Labels, Timestamp};
use skep_rpc::peers::transfers_client::TransfersClient;
use skep_wire::peers::PullRequest;
use tokio::sync::{OwnedRwLockWriteGuard, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;

use super::contact;
use super::download::{broken, failure, of_status};
use super::pipe::{Pipe, QUEUE};
use super::store::{blocking, permanent};
use crate::TransferError;
use crate::protection::store::Follower;

const PROMOTED: &str = "promoted-";

/// What is stored with each generation.
#[derive(Serialize, Deserialize)]
struct Note {
    format: u32,
    epoch: u64,
    /// When its round was requested, by this node's clock.
    at: Timestamp,
    labels: BTreeMap<String, Labels>,
}

pub struct NodeFollower {
    /// On a thread during a round.
    receiver: Option<Receiver>,
    _cancel: (Cancel, DropGuard),
}

struct Receiver {
    standby: Standby,
    pipe: Pipe<PullRequest>,
    progress: Arc<Progress>,
    volumes: Volumes,
    note: Note,
    /// Held as long as a thread may write to the copies.
    _lock: OwnedRwLockWriteGuard<()>,
}

impl Note {
    fn has_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.labels.contains_key(name))
    }
}

impl NodeFollower {
    /// Calls the owner first, so that large copies are not read for each call that fails.
    pub async fn open(
        volumes: Volumes,
        names: Vec<String>,
        epoch: u64,
        owner: Channel,
        lock: OwnedRwLockWriteGuard<()>,
    ) -> Result<Self, TransferError> {
        let (requests, stream) = mpsc::channel(QUEUE);
        requests
            .try_send(PullRequest { volume: names[0].clone(), epoch, ..PullRequest::default() })
            .expect("the queue is empty");
        let answers = TransfersClient::new(owner).follow(ReceiverStream::new(stream)).await;
        let mut answers = answers.map_err(|status| of_status(&status))?.into_inner();
        let offered = answers.message().await.map_err(|status| of_status(&status))?.unwrap_or_default().volumes;
        if !offered.keys().eq(&names) {
            return Err(TransferError::Connection("the source's volumes differ from those of this standby".into()));
        }
        let labels = offered.into_iter().map(|(name, volume)| (name, volume.labels)).collect();
        let note = Note { format: 1, epoch, at: now(), labels };
        let (cancel, call) = (Cancel::default(), CancellationToken::new());
        let wrap = |data| PullRequest { data, ..PullRequest::default() };
        let mut pipe = Pipe::new(answers.map_ok(|answer| answer.data).boxed(), requests, wrap, call.clone());
        let progress = Arc::clone(&cancel.0);
        let mut this = Self { receiver: None, _cancel: (cancel, call.drop_guard()) };
        let opened = blocking(move || {
            let dir = volumes.use_copy(Shelf::Standbys, &names[0]).map_err(permanent)?;
            contact::record_offer(&dir, epoch);
            let standby = Standby::open(&dir, &names, &progress).map_err(permanent)?;
            standby.describe(&mut pipe).map_err(|error| failure(&pipe, &error))?;
            Ok(Receiver { standby, pipe, progress, volumes, note, _lock: lock })
        });
        this.receiver = Some(opened.await?);
        Ok(this)
    }
}

#[async_trait]
impl Follower for NodeFollower {
    async fn round(&mut self) -> Result<(), TransferError> {
        let mut receiver = self
            .receiver
            .take()
            .ok_or_else(|| TransferError::Connection("the connection was closed after a failed round".into()))?;
        self.receiver = Some(blocking(move || receiver.round().map(|()| receiver)).await?);
        Ok(())
    }
}

impl Receiver {
    fn round(&mut self) -> Result<(), TransferError> {
        self.note.at = now();
        let note = serde_json::to_vec(&self.note).map_err(permanent)?;
        self.pipe.write_all(&[0]).map_err(|error| broken(&self.pipe, &error))?;
        self.standby.receive(&mut self.pipe, &note, &self.progress).map_err(|error| failure(&self.pipe, &error))?;
        self.note.labels.keys().for_each(|name| self.volumes.show_standby(name, Some(self.note.at)));
        Ok(())
    }
}

/// Finishes or drops an interrupted round, and returns the copy if it has any of these volumes. Blocks.
pub fn recover(volumes: &Volumes, names: &[String]) -> Result<Option<StandbyCopy>, TransferError> {
    let dir = volumes.copy_dir(Shelf::Standbys, &names[0]).map_err(permanent)?;
    let note = note_of(&dir, Standby::recover)?.filter(|note| note.has_any(names));
    for name in names {
        volumes.show_standby(name, note.as_ref().filter(|note| note.labels.contains_key(name)).map(|note| note.at));
    }
    Ok(note.map(|note| StandbyCopy {
        epoch: note.epoch,
        age: now().since(note.at),
        missing: names.iter().filter(|name| !note.labels.contains_key(*name)).cloned().collect(),
        contact: contact::read(&dir, note.at),
    }))
}

/// Copies are kept under the first name of their group. Returns the name under which this node has newer copies of
/// these volumes than under their own. `taken` are the names of present groups. Blocks.
pub fn find_earlier(volumes: &Volumes, names: &[String], taken: &[String]) -> Result<Option<String>, TransferError> {
    let copied_at = |group: &str| {
        let note = note_of(&volumes.copy_dir(Shelf::Standbys, group).ok()?, Standby::generation).ok()??;
        note.has_any(names).then_some(note.at)
    };
    let all = volumes.copies(Shelf::Standbys).map_err(permanent)?.into_iter().map(|(group, _)| group);
    let free = all.filter(|group| !taken.contains(group) && !group.starts_with(PROMOTED));
    let newest = free.filter_map(|group| Some((copied_at(&group)?, group))).max();
    Ok(newest.filter(|(at, _)| Some(*at) > copied_at(&names[0])).map(|(_, group)| group))
}

/// Moves the copies of the group `earlier` to `group`, unless they are gone. Blocks.
pub fn adopt(volumes: &Volumes, earlier: &str, group: &str) -> Result<(), TransferError> {
    if !volumes.copy_dir(Shelf::Standbys, earlier).map_err(permanent)?.exists() {
        return Ok(());
    }
    volumes.remove_copy(Shelf::Standbys, group).map_err(permanent)?;
    volumes.rename_copy(Shelf::Standbys, earlier, group).map_err(permanent)
}

/// Makes the copy of one volume of a group that volume. The first call takes the whole group out of the rounds, whose
/// generation would no longer be true. Blocks.
pub fn promote(volumes: &Volumes, group: &str, name: &str, epoch: u64) -> Result<(), TransferError> {
    let dir = volumes.copy_dir(Shelf::Standbys, &promoted_name(epoch)).map_err(permanent)?;
    let content = Standby::content(&dir, name);
    let copy = content.parent().unwrap_or(&content);
    if volumes.sealed_at(name) != Some(epoch) {
        if !dir.exists() {
            volumes.rename_copy(Shelf::Standbys, group, &promoted_name(epoch)).map_err(permanent)?;
        }
        let note = note_of(&dir, Standby::generation)?;
        let mut note = note.ok_or_else(|| TransferError::Permanent("the standby has no complete copy".into()))?;
        let labels = note.labels.remove(name);
        if labels.is_none() {
            Standby::make_empty(&dir, name).map_err(permanent)?;
        }
        volumes.complete_copy(copy, epoch, labels.unwrap_or_default()).map_err(permanent)?;
    }
    volumes.show_standby(name, None);
    volumes.replace_with(copy, name, epoch).map_err(permanent)
}

/// The name under which the copies of a group wait during their promotion.
pub fn promoted_name(epoch: u64) -> String {
    format!("{PROMOTED}{epoch}")
}

fn note_of(
    dir: &Path,
    read: fn(&Path) -> Result<Option<Generation>, skep_mirror::Error>,
) -> Result<Option<Note>, TransferError> {
    let generation = if dir.exists() { read(dir).map_err(permanent)? } else { None };
    generation.map(|generation| serde_json::from_slice(&generation.note).map_err(permanent)).transpose()
}
