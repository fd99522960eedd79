//! Releases that were undone, and stored variables that no release has brought in. The services run, so nothing else
//! shows these faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_core::view::View;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::stack::release::{Cause, Release, State};
use skep_proto::model::{Document, Meta};
use skep_proto::text::listed;

use crate::overview::{Audience, Overview};

const SHOWN_FOR: Duration = Duration::from_secs(3600);

/// By stack.
pub fn last(state: &View, audience: Audience) -> BTreeMap<String, (Meta, Release)> {
    let all = state.documents(&Kind::Release.prefix());
    let shown = |document: &Arc<Document>| {
        let mut release = document.read::<Release>().ok().filter(|release| !release.is_unjudged)?;
        if audience == Audience::Viewers {
            release.state.withhold_details();
        }
        Some((document.namespace().to_owned(), (document.meta, release)))
    };
    all.chunk_by(|a, b| a.namespace() == b.namespace()).filter_map(|own| own.iter().rev().find_map(shown)).collect()
}

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    undone(overview).chain(unreleased_variables(overview))
}

fn unreleased_variables(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.releases.iter().filter_map(|(stack, (meta, release))| {
        let names: Vec<_> = release.unreleased.iter().cloned().collect();
        let is_shown = !names.is_empty() && overview.services_of(stack).next().is_some();
        is_shown.then(|| Finding {
            outcome: Outcome::Warning,
            topic: format!("variables-{stack}"),
            problem: format!("The stack {stack} runs without the stored value of {}", listed(&names, "and")),
            cause: "The value was stored without a release, or its release has not reached all services.".to_owned(),
            advice: vec![Advice::command("Release the stored values, in the project's directory", "skep apply")],
            since: meta.updated_at,
            ..Finding::new(Code::VariablesNotReleased, Object::Stack(stack.clone()))
        })
    })
}

fn undone(overview: &Overview) -> impl Iterator<Item = Finding> {
    overview.releases.iter().filter_map(|(stack, (meta, release))| {
        let State::Undone(failure) = &release.state else { return None };
        let since = failure.undo.began.unwrap_or(meta.created_at);
        // A service that has rolled itself back has a finding of its own.
        let is_shown = failure.cause != Cause::RolledBack
            && overview.now.since(since) < SHOWN_FOR
            && overview.services_of(stack).next().is_some();
        let undone = if failure.undo.kept.is_empty() { "undone" } else { "partly undone" };
        is_shown.then(|| Finding {
            outcome: Outcome::Warning,
            topic: format!("release-{stack}"),
            problem: format!("Revision {} of the stack {stack} has failed, and was {undone}", release.revision),
            cause: format!("The cause is {failure}."),
            output: failure.outcome(stack),
            advice: vec![Advice::command("Show how its tasks ended", format!("skep stack failures {stack}"))],
            since,
            ..Finding::new(Code::ReleaseUndone, Object::Stack(stack.clone()))
        })
    })
}
