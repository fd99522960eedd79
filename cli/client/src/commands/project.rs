//! Names that the Compose file in the current directory supplies.

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::Value;
use skep_manifest::compose::service_name;

use super::apply::InputFlags;
use crate::client::{Client, encode, is_not_found};

#[derive(Debug, Clone, Args)]
pub struct StackName {
    /// The stack [default: that of the Compose file in the current directory]
    stack: Option<String>,
}

impl StackName {
    pub fn get(self) -> anyhow::Result<String> {
        self.stack.map_or_else(of_directory, Ok)
    }

    /// A single number is a revision of the directory's stack, unless a stack has it as its name.
    pub async fn with_revision(self, revision: Option<u64>, client: &Client) -> anyhow::Result<(String, Option<u64>)> {
        if let (Some(given), None) = (&self.stack, revision)
            && let Ok(number) = given.parse()
            && super::apply::cluster::last_revision(client, given).await?.is_none()
        {
            return Ok((of_directory()?, Some(number)));
        }
        Ok((self.get()?, revision))
    }
}

pub fn of_directory() -> anyhow::Result<String> {
    const ADVICE: &str = "name a stack, or run this where its Compose file is";
    let files = InputFlags::default().gather().ok().context(ADVICE)?;
    let opened = files.open();
    ensure!(opened.is_sound(), "name a stack: the Compose file here has problems, which `skep apply --dry-run` lists");
    Ok(opened.name)
}

/// Replaces the file's names of services by those in the cluster. A service that has the given name itself comes first.
pub async fn qualify_services(client: &Client, names: Vec<&mut String>) {
    if names.is_empty() {
        return;
    }
    let Ok(stack) = of_directory() else { return };
    // The command itself reports errors.
    let exists = async |name: &str| matches!(service(client, name).await, Ok(Some(_)));
    for given in names {
        // `scale` has SERVICE=REPLICAS.
        let end = given.find('=').unwrap_or(given.len());
        let qualified = service_name(&stack, &given[..end]);
        if !exists(&given[..end]).await && exists(&qualified).await {
            given.replace_range(..end, &qualified);
        }
    }
}

/// The service with exactly that name. The route also takes prefixes of ids, such as `db`.
pub async fn service(client: &Client, name: &str) -> anyhow::Result<Option<Value>> {
    match client.get::<Value>(&format!("/services/{}", encode(name))).await {
        Err(error) if is_not_found(&error) => Ok(None),
        found => Ok(Some(found?).filter(|found| found["Spec"]["Name"] == name)),
    }
}
