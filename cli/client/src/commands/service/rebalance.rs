//! `skep service rebalance`.

use http::Method;
use skep_docker_json::types::service::Service;
use skep_proto::labels::REBALANCE_LABEL;
use skep_proto::model::planned_move::PlannedMove;

use super::{POLL, get};
use crate::client::{Client, is_not_found, parse};
use crate::commands::planned_moves;

pub async fn run(client: &Client, services: Vec<String>, all: bool, detach: bool) -> anyhow::Result<()> {
    let services = if all { replicated(client).await? } else { services };
    let unless_removed = |error| if all && is_not_found(&error) { Ok(()) } else { Err(error) };
    for service in &services {
        match client.call(Method::POST, &format!("/skep/services/{service}/rebalance"), None).await {
            Ok(_) => println!("{service}"),
            Err(error) => unless_removed(error)?,
        }
    }
    if detach {
        return Ok(());
    }
    for service in &services {
        until_rebalanced(client, service).await.or_else(unless_removed)?;
    }
    Ok(())
}

pub async fn show(client: &Client, services: Vec<String>, all: bool) -> anyhow::Result<()> {
    let mut names = if all { replicated(client).await? } else { Vec::new() };
    for service in &services {
        names.push(get(client, service).await?.spec.name);
    }
    let answer = client.post("/skep/dry-runs/rebalance", &names).await?;
    planned_moves::print(&parse::<Vec<PlannedMove>>(&answer)?);
    Ok(())
}

async fn replicated(client: &Client) -> anyhow::Result<Vec<String>> {
    let found: Vec<Service> = client.get("/services").await?;
    let replicated = found.into_iter().filter(|service| service.spec.mode.replicated.is_some());
    Ok(replicated.map(|service| service.spec.name).collect())
}

async fn until_rebalanced(client: &Client, service: &str) -> anyhow::Result<()> {
    while get(client, service).await?.spec.labels.get(REBALANCE_LABEL).is_some_and(|value| value == "once") {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
