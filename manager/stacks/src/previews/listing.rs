//! What clients and the dashboard see of a project's previews. It has no text of files or programs, so viewers may read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_core::view::View;
use skep_proto::model::follow::Follow;
use skep_proto::model::stack::previews::{Obstacle, Preview, Previews, Settings, environment_of};
use skep_proto::model::stack::release::State;
use skep_proto::model::{ServiceMode, Timestamp};

use crate::StackError;
use crate::release::StoredRelease;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    pub settings: Settings,
    pub has_password: bool,
    pub previews: Vec<Listed>,
    /// The pushed branches without a preview.
    pub waiting: BTreeMap<String, Obstacle>,
    /// Why the branches cannot be listed.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub stack: String,
    pub environment: String,
    pub branch: Option<String>,
    pub phase: Phase,
    /// Why it has failed, or has not ended yet.
    pub reason: Option<String>,
    /// The shortest one.
    pub url: Option<String>,
    /// Some route of it asks for no password.
    pub is_open: bool,
    pub ends_at: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Starting,
    Running,
    Sleeping,
    /// Its last deployment has failed. An earlier one may serve.
    Failed,
    Ending,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Sleeping => "sleeping",
            Self::Failed => "failed",
            Self::Ending => "ending",
        }
    }
}

/// # Errors
/// When a document cannot be read.
pub fn list(state: &View, project: &str) -> Result<Listing, StackError> {
    let all = state.previews(project)?;
    let previews = all.stacks.iter().map(|(stack, preview)| listed(state, &all, stack, preview));
    let previews = previews.collect::<Result<_, _>>()?;
    let Previews { settings, users, waiting, problem, .. } = all;
    let problem = match state.document(&Follow::path(project)).map(|one| one.read::<Follow>()).transpose()? {
        _ if settings.branches.is_empty() => None,
        None => Some(format!("{project} follows no repository")),
        Some(follow) => follow.unreachable.map(|why| format!("the repository cannot be read: {why}")).or(problem),
    };
    Ok(Listing { settings, has_password: !users.0.is_empty(), previews, waiting, problem })
}

fn listed(state: &View, all: &Previews, stack: &str, preview: &Preview) -> Result<Listed, StackError> {
    let mut services = state.services();
    services.retain(|service| service.spec.annotations.is_of(stack));
    let follow = state.document(&Follow::path(stack)).map(|one| one.read::<Follow>()).transpose()?.unwrap_or_default();
    let release = StoredRelease::all(state, stack).pop().map(|last| last.release.state);
    let is_asleep = services
        .iter()
        .any(|service| service.spec.mode == ServiceMode::Replicated { replicas: 0 } && service.decision.is_some());
    let (phase, reason) = match follow.last.and_then(|last| last.cause) {
        _ if preview.is_ending => (Phase::Ending, preview.remains.clone()),
        _ if follow.current.is_some() || release.as_ref().is_some_and(State::is_open) => (Phase::Starting, None),
        Some(_) if !preview.is_prepared => (Phase::Failed, Some("its data was not copied".to_owned())),
        Some(cause) => (Phase::Failed, Some(cause.to_string())),
        None if release.as_ref().is_some_and(State::is_bad) => {
            (Phase::Failed, Some("its release has failed".to_owned()))
        }
        None if services.is_empty() => (Phase::Starting, None),
        None if is_asleep => (Phase::Sleeping, None),
        None => (Phase::Running, None),
    };
    let routes: Vec<_> = services.iter().flat_map(|service| service.spec.forwarded_routes()).collect();
    Ok(Listed {
        stack: stack.to_owned(),
        environment: environment_of(stack).unwrap_or(stack).to_owned(),
        branch: preview.branch.clone(),
        phase,
        reason,
        url: crate::follow::site(state, stack),
        is_open: routes.iter().any(|route| route.basic_auth.is_empty()),
        ends_at: all.ends_at(preview),
    })
}
