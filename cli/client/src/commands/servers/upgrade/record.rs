//! What a stopped upgrade must know of the cluster while no daemon answers. Every server has a copy.

use std::collections::BTreeMap;
use std::path::Path;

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
    /// The first readable copy among those of the servers.
    ///
    /// # Errors
    /// When there are copies, and all are damaged.
    pub fn among<'a>(servers: impl IntoIterator<Item = &'a Facts>) -> anyhow::Result<Option<Self>> {
        let mut found = Ok(None);
        for facts in servers {
            match Self::parse(facts.get("record").as_bytes()) {
                Ok(None) => {}
                Ok(Some(record)) => return Ok(Some(record)),
                Err(error) => found = Err(error),
            }
        }
        found
    }

    /// Reads the copy on the machine of a daemon that does not answer.
    pub async fn beside(endpoint: &Endpoint) -> anyhow::Result<Option<Self>> {
        let destination = match endpoint {
            Endpoint::Unix(_) if !Path::new(PATH).exists() => return Ok(None),
            Endpoint::Unix(_) => return Self::parse(&std::fs::read(PATH).with_context(|| format!("reading {PATH}"))?),
            Endpoint::Ssh(remote) => remote.destination.clone(),
            Endpoint::Tcp { host, .. } => format!("root@{host}").parse()?,
        };
        Self::among([&Facts::read(&server::run(&destination, &["recorded"], &[]).await?)])
    }

    fn parse(bytes: &[u8]) -> anyhow::Result<Option<Self>> {
        if bytes.is_empty() {
            return Ok(None);
        }
        serde_json::from_slice(bytes).with_context(|| {
            format!(
                "{PATH}, the record of an interrupted upgrade, is damaged: finish the upgrade by hand \
                 (docs/operate/upgrade.md), and delete that file on all servers"
            )
        })
    }

    pub fn destinations(&self) -> anyhow::Result<Vec<Destination>> {
        let parsed: anyhow::Result<_> = self.servers.values().map(|member| member.destination.parse()).collect();
        parsed.with_context(|| format!("reading {PATH}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOUND: &str = r#"{"servers": {}, "has_autolock": true, "tasks": {}}"#;

    fn among(copies: &[&str]) -> anyhow::Result<bool> {
        let servers: Vec<Facts> = copies.iter().map(|copy| Facts::read(&format!("record={copy}"))).collect();
        Record::among(&servers).map(|record| record.is_some())
    }

    #[test]
    fn the_counts_of_tasks_are_stored_as_lists() {
        let text = r#"{"servers":{},"has_autolock":false,"tasks":{"web":[2,3]}}"#;
        let record = Record::parse(text.as_bytes()).unwrap().unwrap();
        assert_eq!(record.tasks["web"].running, 2);
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
    }

    #[test]
    fn a_damaged_copy_is_named_unless_another_server_has_a_sound_one() {
        assert!(!among(&["", ""]).unwrap());
        assert!(among(&["{", "", SOUND]).unwrap());
        assert!(among(&["{", ""]).unwrap_err().to_string().contains(PATH));
    }
}
