//! A standby's record of the latest difference between its copies and their volumes.
//!
//! The copies are damaged until a round has completed on a connection that was opened after that record, since such a
//! connection compares everything. The round's [`Note`] names the record, so no crash can separate the two. These
//! functions block.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_engine::volumes::Volumes;
use skep_identity::clock::now;
use skep_io::file::{self, Kind};
use skep_mirror::{Error, Progress, Standby};
use skep_proto::model::Timestamp;
use skep_proto::model::standby::{CopyCheck, CopyDifference};
use skep_proto::text::clip;
use tokio_util::task::AbortOnDropHandle;
use tracing::error;

use super::follow::{Note, note_of};
use super::store::permanent;
use crate::TransferError;

const FILE: &str = "difference";
/// How long a repaired difference is reported.
const REPORTED_FOR: Duration = Duration::from_hours(24);
/// An inspection of many names ends after this time. A failover waits about as long for the lease to expire.
const INSPECTION: Duration = Duration::from_secs(10);
/// The content that is read before a takeover. It takes a few seconds, in which the owner's lease has yet to expire.
const INSPECTED_BYTES: u64 = 512 << 20;

#[derive(Serialize, Deserialize)]
pub struct Difference {
    format: u32,
    pub at: Timestamp,
    what: String,
}

pub fn record(volumes: &Volumes, dir: &Path, what: &str) -> Result<(), TransferError> {
    error!(what, "a standby's copy differs from its volume");
    let record = serde_json::to_vec(&Difference { format: 1, at: now(), what: clip(what).to_owned() });
    volumes.make_room();
    let written = file::replace(&dir.join(FILE), &record.map_err(permanent)?, Kind::Durable);
    written.map_err(|error| TransferError::Permanent(format!("{what}, and that cannot be recorded: {error}")))
}

/// The copy of `name` does not match its fingerprint. A record of the scrub stays, since it names the file.
pub fn record_changed_copy(volumes: &Volumes, dir: &Path, name: &str) -> Result<(), TransferError> {
    if check(dir)?.is_some_and(|check| check.damage().is_some()) {
        return Ok(());
    }
    record(volumes, dir, &format!("the files of {name} are not those that its last round has written"))
}

/// A record that cannot be read is a difference all the same.
pub fn latest(dir: &Path) -> Option<Difference> {
    let read = || Ok::<_, io::Error>(serde_json::from_slice(&fs::read(dir.join(FILE))?)?);
    match read() {
        Ok(difference) => Some(difference),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            Some(Difference { format: 1, at: Timestamp(0), what: format!("its record cannot be read: {error}") })
        }
    }
}

/// Looks for damage in a bounded time, and records it. Returns whether it has found none.
pub fn inspect(volumes: &Volumes, dir: &Path) -> Result<bool, TransferError> {
    let progress = Arc::new(Progress::default());
    let limited = Arc::clone(&progress);
    let _limit = AbortOnDropHandle::new(skep_io::task::spawn(async move {
        tokio::time::sleep(INSPECTION).await;
        limited.cancel();
    }));
    match Standby::find_damaged(dir, INSPECTED_BYTES, &progress) {
        Ok(None) | Err(Error::Cancelled) => Ok(true),
        Ok(Some(name)) => record_changed_copy(volumes, dir, &name).map(|()| false),
        Err(error) => record(volumes, dir, &error.to_string()).map(|()| false),
    }
}

/// `None` if there is nothing to report. It only reads, so it may run beside a round.
pub fn check(dir: &Path) -> Result<Option<CopyCheck>, TransferError> {
    let note = note_of(dir, Standby::generation)?;
    let Some(Note { verified_at, repaired, .. }) = note else { return Ok(None) };
    let mut difference =
        latest(dir).map(|Difference { at, what, .. }| CopyDifference { at, what, is_repaired: repaired == Some(at) });
    difference.take_if(|difference| difference.is_repaired && now().since(difference.at) > REPORTED_FOR);
    let check = CopyCheck { verified_at, difference };
    Ok((check != CopyCheck::default()).then_some(check))
}
