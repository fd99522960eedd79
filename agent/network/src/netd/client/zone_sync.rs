//! Tracks which zones the process has, because the next patch is based on them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Client;
use crate::dns::patch::ZonesPatch;
use crate::dns::zone::Zones;
use crate::netd::NetdError;
use crate::netd::protocol::{self, Reply, Request};
use crate::netd::zone_snapshot::{Revision, Update, ZoneSnapshot};

#[derive(Debug)]
pub(super) struct ZoneSync(Mutex<State>);

#[derive(Debug)]
pub(super) struct State {
    /// The last revision that this client assigned.
    last: Revision,
    /// The revision that the process has; `None` if unknown.
    has: Option<Revision>,
    /// Whether this client already replaced a process that does not support patches. It does so only once, because the
    /// new process may be no newer.
    pub replaced: bool,
}

impl ZoneSync {
    /// No revision yet; the random client id distinguishes this client from all others.
    pub fn new() -> Self {
        let last = Revision { by: rand::random(), number: 0 };
        Self(Mutex::new(State { last, has: None, replaced: false }))
    }

    fn next(&self) -> Revision {
        let mut state = self.lock();
        state.last.number += 1;
        state.last
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Replaces all zones.
    pub async fn put_zones(&self, zones: Zones) -> Result<(), NetdError> {
        let next = self.shared.zone_sync.next();
        self.done(Request::PutZones(ZoneSnapshot { zones, revision: Some(next) })).await?;
        self.shared.zone_sync.lock().has = Some(next);
        Ok(())
    }

    /// Changes the zones that this client sent last; false when the process has other zones or does not support
    /// patches.
    pub async fn patch_zones(&self, patch: ZonesPatch) -> Result<bool, NetdError> {
        // Unknown until the reply arrives.
        let Some(base) = self.shared.zone_sync.lock().has.take() else { return Ok(false) };
        let next = self.shared.zone_sync.next();
        match self.shared.call(&Request::PatchZones(Update { base, next, patch })).await {
            Ok(Reply::Done) => {
                self.shared.zone_sync.lock().has = Some(next);
                Ok(true)
            }
            Ok(Reply::OtherZones) => Ok(false),
            Ok(other) => Err(self.shared.unexpected(&other)),
            Err(NetdError::Refused { reason }) if reason.starts_with(protocol::NOT_UNDERSTOOD) => {
                self.replace_older().await;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Replaces a process of an earlier version that lacks patches or keepalives. It is tried once.
    pub(super) async fn replace_older(&self) {
        if std::mem::replace(&mut self.shared.zone_sync.lock().replaced, true) {
            return;
        }
        tracing::info!("skep net is an earlier version and is replaced");
        if let Err(error) = self.replace().await {
            tracing::warn!(%error, source = ?std::error::Error::source(&error),
                "the earlier version continues to serve");
        }
    }
}
