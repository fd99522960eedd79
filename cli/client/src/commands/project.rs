//! Names that the Compose file in the current directory supplies.

use anyhow::{Context, ensure};
use clap::Args;
use skep_docker_json::types::service::Service;
use skep_manifest::compose::service_name;

use super::apply::InputFlags;
use crate::client::{Client, encode};

#[derive(Debug, Args)]
pub struct StackName {
    /// The stack [default: that of the Compose file in the current directory]
    stack: Option<String>,
}

impl StackName {
    pub fn get(self) -> anyhow::Result<String> {
        self.stack.map_or_else(of_directory, Ok)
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
    // The route also takes prefixes of ids, such as `db`. The command itself reports errors.
    let exists = async |name: &str| {
        client.get::<Service>(&format!("/services/{}", encode(name))).await.is_ok_and(|found| found.spec.name == name)
    };
    for given in names {
        // `scale` has SERVICE=REPLICAS.
        let end = given.find('=').unwrap_or(given.len());
        let qualified = service_name(&stack, &given[..end]);
        if !exists(&given[..end]).await && exists(&qualified).await {
            given.replace_range(..end, &qualified);
        }
    }
}
