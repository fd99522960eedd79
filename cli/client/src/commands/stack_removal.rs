//! The calls of `/skep/removals`, for `skep stack rm` and `skep down`. The manager decides what is removed.

use anyhow::Context;
use http::Method;
use skep_stack::removal::{RemovalAnswer, RemovalPlan, RemovalRequest};

use super::apply::cluster::earlier_manager;
use crate::client::{Client, encode, is_not_found};
use crate::output::advise;

#[derive(Debug, Clone, Copy, Default)]
pub struct PlanQuery {
    /// Also list the stack's data.
    pub storage: bool,
    /// The user has named the stack with `-e`.
    pub is_environment: bool,
}

/// What a removal would do.
pub async fn plan(client: &Client, stack: &str, query: PlanQuery) -> anyhow::Result<RemovalPlan> {
    let route = format!("{}?storage={}&is_environment={}", path(stack), query.storage, query.is_environment);
    match client.call(Method::GET, &route, None).await {
        Err(error) if is_not_found(&error) => Err(earlier_manager("remove a stack")),
        answer => serde_json::from_slice(&answer?).context("the daemon's plan has an unexpected form"),
    }
}

/// Shows the plan, and waits until the manager has removed the stack.
pub async fn remove(
    client: &Client,
    stack: &str,
    plan: &RemovalPlan,
    request: &RemovalRequest,
) -> anyhow::Result<RemovalAnswer> {
    for object in &plan.objects {
        println!("Removing {} {}", object.kind, object.name);
    }
    let answer = client.post(&path(stack), request).await;
    // A removal that has failed later may have closed paths too.
    if plan.has_routes {
        let services = plan.objects.iter().filter(|object| object.kind == "service");
        let names: Vec<&str> = services.map(|service| service.name.as_str()).collect();
        super::gateway::print_closed(&names, client).await;
    }
    let answer = serde_json::from_slice(&answer?).context("the daemon's answer has an unexpected form")?;
    if plan.has_volumes && !request.volumes {
        advise(&format!("the volumes of {stack} keep their data; `skep volume ls --cluster` shows on which nodes."));
    }
    Ok(answer)
}

fn path(stack: &str) -> String {
    format!("/skep/removals/{}", encode(stack))
}
