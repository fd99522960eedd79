//! Hosts and volumes with two owners. An admin may share them on purpose, so only a stack with a holder counts.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::document::Kind;
use skep_proto::model::document::records::TokenRecord;
use skep_proto::model::follow::Follow;
use skep_proto::model::stack::rights::{Right, RightKind, Rights};

use super::hosts::{self, Hosts};
use super::volumes::Volumes;
use crate::view::View;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub stack: String,
    /// The first thing that it shares, and with whom.
    pub what: String,
    /// They would approve all that it shares.
    pub rights: Rights,
}

pub fn conflicts(state: &View) -> Vec<Conflict> {
    let held = held_stacks(state);
    if held.is_empty() {
        return Vec::new();
    }
    let mut volumes = BTreeMap::<String, BTreeSet<String>>::new();
    for (stack, entry) in Volumes::of(state).declared {
        volumes.entry(entry.volume().unwrap_or_default().to_owned()).or_default().insert(stack);
    }
    let hosts = Hosts::of(state)
        .routed
        .into_iter()
        .map(|(host, stacks)| (format!("the host {}", hosts::shown(&host)), Right::new(RightKind::Host, host), stacks));
    let volumes = volumes
        .into_iter()
        .map(|(name, stacks)| (format!("the volume {name}"), Right::new(RightKind::Volume, name), stacks));
    let mut found = BTreeMap::<String, Conflict>::new();
    for (what, right, stacks) in hosts.chain(volumes).filter(|(.., stacks)| stacks.len() > 1) {
        // If an admin has let one stack share it, the others need no approval for what was theirs.
        let unapproved: Vec<_> =
            stacks.iter().filter(|stack| !state.stack(stack).is_ok_and(|own| right.is_in(&own.rights))).collect();
        for stack in unapproved.iter().filter(|stack| held.contains(**stack)) {
            let Some(other) = unapproved.iter().find(|other| *other != stack) else { continue };
            let other =
                if other.is_empty() { "a service outside of stacks".into() } else { format!("the stack {other}") };
            let new = || Conflict {
                stack: (*stack).clone(),
                what: format!("{what}, which {other} has too"),
                rights: Rights::new(),
            };
            found.entry((*stack).clone()).or_insert_with(new).rights.insert(right.clone());
        }
    }
    found.into_values().collect()
}

/// Those of limited tokens and of repositories, and the namespaces in which an account is an admin or an editor.
fn held_stacks(state: &View) -> BTreeSet<String> {
    let tokens = state.documents(&Kind::Token.prefix()).into_iter().filter_map(|one| one.read::<TokenRecord>().ok());
    let mut follows = state.documents(&Kind::Follow.prefix());
    follows.retain(|one| one.read::<Follow>().is_ok_and(|follow| !follow.source.is_admin));
    let mut bindings = state.documents("rolebindings.rbac.authorization.k8s.io/");
    bindings.retain(|one| {
        one.object().is_ok_and(|binding| {
            matches!(binding["roleRef"]["name"].as_str(), Some("admin" | "edit" | "cluster-admin"))
        })
    });
    let namespaces = follows.iter().chain(&bindings).map(|one| one.namespace().to_owned());
    tokens.flat_map(|token| token.stacks).chain(namespaces).collect()
}
