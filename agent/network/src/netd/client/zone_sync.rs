//! Tracks which zones the process has, because the next patch is based on them.

use parking_lot::{Mutex, MutexGuard};

use super::Client;
use crate::dns::patch::ZonesPatch;
use crate::dns::zone::Zones;
use crate::netd::NetdError;
use crate::netd::protocol::{Reply, Request};
use crate::netd::zone_snapshot::{Revision, Update, ZoneSnapshot};

#[derive(Debug)]
pub(super) struct ZoneSync(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The last revision that this client assigned.
    last: Revision,
    /// The revision that the process has; `None` if unknown.
    has: Option<Revision>,
}

impl ZoneSync {
    /// No revision yet; the random client id distinguishes this client from all others.
    pub fn new() -> Self {
        let last = Revision { by: rand::random(), number: 0 };
        Self(Mutex::new(State { last, has: None }))
    }

    fn next(&self) -> Revision {
        let mut state = self.lock();
        state.last.number += 1;
        state.last
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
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

    /// Changes the zones that this client sent last; false when the process has other zones.
    pub async fn patch_zones(&self, patch: ZonesPatch) -> Result<bool, NetdError> {
        // Unknown until the reply arrives.
        let Some(base) = self.shared.zone_sync.lock().has.take() else { return Ok(false) };
        let next = self.shared.zone_sync.next();
        match self.shared.call(&Request::PatchZones(Update { base, next, patch })).await? {
            Reply::Done => {
                self.shared.zone_sync.lock().has = Some(next);
                Ok(true)
            }
            Reply::OtherZones => Ok(false),
            other => Err(self.shared.unexpected(&other)),
        }
    }
}
