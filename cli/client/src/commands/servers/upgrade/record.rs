//! What a stopped upgrade must know of the cluster while no daemon answers. Every server has a copy.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::Counts;
use crate::client::Endpoint;
use crate::client::ssh::Destination;
use crate::commands::servers::server::{self, Facts};

/// `server.sh` writes and removes it.
pub const PATH: &str = "/var/lib/skep-upgrade.json";

/// It has no secret: the unlock key is never stored.
#[derive(Serialize, Deserialize)]
pub struct Record {
    /// By host name.
    pub servers: BTreeMap<String, Member>,
    pub has_autolock: bool,
    /// Those from before the upgrade.
    pub tasks: Counts,
}

#[derive(Serialize, Deserialize)]
pub struct Member {
    pub destination: String,
    pub is_manager: bool,
}

impl Record {
    pub fn of(facts: &Facts) -> Option<Self> {
        serde_json::from_str(facts.get("record")).ok()
    }

    /// Reads the copy on the machine of a daemon that does not answer.
    pub async fn beside(endpoint: &Endpoint) -> Option<Self> {
        let destination = match endpoint {
            Endpoint::Unix(_) => return serde_json::from_slice(&std::fs::read(PATH).ok()?).ok(),
            Endpoint::Ssh(remote) => remote.destination.clone(),
            Endpoint::Tcp { host, .. } => format!("root@{host}").parse().ok()?,
        };
        Self::of(&Facts::read(&server::run(&destination, &["recorded"], &[]).await.ok()?))
    }

    pub fn destinations(&self) -> anyhow::Result<Vec<Destination>> {
        let parsed: anyhow::Result<_> = self.servers.values().map(|member| member.destination.parse()).collect();
        parsed.with_context(|| format!("reading {PATH}"))
    }
}
