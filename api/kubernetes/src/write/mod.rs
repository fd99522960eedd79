//! Writes: create, update, patch, apply and delete. Each is decided by a pure function of the state, and executed by the
//! store (`store.rs`) at the version that it read.

mod admission;
mod change;
mod claim;

mod delete;
mod docker;
mod endpoints;
mod enforced;
mod eviction;
mod guest;
mod immutable;
mod lacking;
mod node;
mod object;
mod operate;
mod ownership;
mod pod;
mod pod_security;
mod scale;
mod service;
mod store;
mod template;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::header::USER_AGENT;
use serde_json::Value;
use skep_proto::model::role::Role;

pub use admission::normalise;
pub use change::random_suffix;
pub use pod_security::admit as admit_pod_security;
pub use scale::get_scale;
pub use store::{Answer, Managers};

use crate::options::{DeleteBody, DeleteOptions, WriteOptions};
use crate::rbac::{Account, escalation};
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget, Verb};
use crate::review;
use crate::view::World;
use crate::view::hidden::hide;
use crate::webhook::admission::Attempt;
use change::{PatchKind, RequestedChange};
use store::{Decide, Decision, Sink, Source, Store};

/// Answers a request that the user's role allows, and that is no `get`.
pub async fn answer(
    cluster: &(impl Source + Sink),
    call: &mut Call,
    verb: Verb,
    target: &RequestTarget,
) -> Result<Answer, Refusal> {
    let mut answer = match (verb, target.sub.as_str()) {
        (Verb::Delete, _) | (_, "eviction") => remove(cluster, call, target).await?,
        _ => change(cluster, call, verb, target).await?,
    };
    if call.user.role < Role::Admin && answer.object["kind"] == target.kind.name() {
        hide(&target.kind, &mut answer.object);
    }
    Ok(answer)
}

async fn remove(cluster: &(impl Source + Sink), call: &mut Call, target: &RequestTarget) -> Result<Answer, Refusal> {
    let is_eviction = target.sub == "eviction";
    let body = call.object().await?;
    let body = if is_eviction { DeleteBody::of_eviction(body)? } else { DeleteBody::of_deletion(body)? };
    let (options, dry_run) = DeleteOptions::read(&mut call.query, body, call.user.role)?;
    let store = Store::new(cluster, call, dry_run);
    match (is_eviction, &target.name) {
        (true, _) => eviction::evict(cluster, &store, target, options).await,
        (false, Some(_)) => store.settle(target, Arc::new(options)).await,
        (false, None) => delete::all(&store, target, &call.query.selector(Some(&target.kind))?, &options).await,
    }
}

async fn change(
    cluster: &(impl Source + Sink),
    call: &mut Call,
    verb: Verb,
    target: &RequestTarget,
) -> Result<Answer, Refusal> {
    let agent = call.header(USER_AGENT).to_owned();
    let (options, dry_run) = WriteOptions::read(&mut call.query, &agent, call.user.role)?;
    let store = Store::new(cluster, call, dry_run);
    let body: Value = call.body().await?;
    let change = match verb {
        Verb::Patch => RequestedChange::Patch(body, PatchKind::read(&target.kind, call.media_type())?),
        Verb::Update => RequestedChange::Replace(body),
        Verb::Create | Verb::Get | Verb::Delete => RequestedChange::Create(body),
    };
    match target.sub.as_str() {
        "status" if !target.kind.stores_status() => {
            Ok(object::computed_status(&store.current().await?, target)?.answer)
        }
        "scale" => scale::set(&store, target, change, options).await,
        _ => store.settle(target, Arc::new(ObjectWrite { change, options, account: call.account.clone() })).await,
    }
}

struct ObjectWrite {
    change: RequestedChange,
    options: WriteOptions,
    account: Option<Account>,
}

impl Decide for ObjectWrite {
    fn attempt(&self, world: &World, target: &RequestTarget) -> Result<Attempt, Refusal> {
        object::attempt(world, target, &self.change, &self.options)
    }

    fn decide(&self, world: &World, target: &RequestTarget, mutated: Option<Value>) -> Result<Decision, Refusal> {
        let mutated = mutated.map(RequestedChange::Mutated);
        let change = mutated.as_ref().unwrap_or(&self.change);
        if target.sub == "ephemeralcontainers" {
            return guest::decide(world, target, change, &self.options);
        }
        let decision = object::decide(world, target, change, &self.options)?;
        if let Some(account) = &self.account {
            let object = &decision.answer.object;
            let live =
                world.get(&target.kind, target.namespace(), object["metadata"]["name"].as_str().unwrap_or_default());
            // An apply may create.
            if live.is_none() {
                account.authorize(world, &review::of_objects(Verb::Create, target, target.kind.plural(), false, ""))?;
            }
            escalation::check(world, account, &target.kind, live.as_ref(), object)?;
            if target.sub != "status" {
                ownership::check(world, account, &target.kind, live.as_ref(), object)?;
            }
        }
        Ok(decision)
    }
}
