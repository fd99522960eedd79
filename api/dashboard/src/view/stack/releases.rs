//! The revisions of a stack: who changed what, and the way back to each.

use std::collections::BTreeSet;

use maud::{Html, html};
use skep_docker_json::as_json::AsJson;
use skep_proto::command_line::quote;
use skep_proto::model::Timestamp;
use skep_proto::model::stack::release::State;
use skep_proto::quantity::count;
use skep_stack::Revision;

use super::{Past, short};
use crate::view::apply::{Outcome, review};
use crate::view::configuration::{difference_table, differences};
use crate::view::{Context, command, when};

/// Services whose fields are shown for one release.
const SERVICES: usize = 20;

pub fn time(revision: &Revision) -> Timestamp {
    let at = revision.at.parse::<jiff::Timestamp>().unwrap_or_default();
    Timestamp(u64::try_from(at.as_millisecond()).unwrap_or(0))
}

/// `Release 4 by alice`.
pub fn title(revision: &Revision) -> String {
    let author = revision.author.as_ref().map(|author| format!(" by {author}"));
    format!("Release {}{}", revision.number, author.unwrap_or_default())
}

/// The last release, unless it has succeeded.
pub fn last(past: &Past) -> Html {
    let last = past.revisions.iter().flatten().next_back();
    html! { @if let Some(last) = last.filter(|last| last.failed || last.state == Some(State::Running)) {
        p.error[last.failed] { a href="#releases" { (title(last)) } ": " (last.status()) "." }
    } }
}

pub fn section(cx: &Context<'_>, past: &Past) -> Html {
    html! {
        section #releases {
            h2 { "Releases" }
            @match &past.revisions {
                Err(error) => p.error { (error) },
                Ok(all) if all.is_empty() => p.quiet { "None. " code { "skep apply" } " stores them, and they are removed with the stack." },
                Ok(all) => @for index in (0..all.len()).rev() { (one(cx, past, all, index)) },
            }
        }
    }
}

fn one(cx: &Context<'_>, past: &Past, all: &[Revision], index: usize) -> Html {
    let revision = &all[index];
    let is_last = index + 1 == all.len();
    let is_whole = revision.wanted.services.keys().all(|name| cx.overview().service(name).is_some());
    let is_current = is_last && !revision.is_partly_replaced && is_whole;
    let look = if revision.failed {
        "bad"
    } else if revision.state == Some(State::Running) {
        "wait"
    } else if is_current {
        "run"
    } else {
        "off"
    };
    html! {
        details.release #{ "release-" (revision.number) }  {
            summary {
                i.cell.(look) {} " " b { (title(revision)) } " " (when(time(revision)))
                @if revision.failed { " " span.error { (revision.status()) } }
                @else if revision.state == Some(State::Running) { ", " (revision.status()) }
                @else if is_current { ", current" }
                small { (revision.source) @if !revision.summary.is_empty() { " · " (revision.summary) } }
                @if let Some(failure) = revision.state.as_ref().filter(|state| !state.is_open()).and_then(State::failure) {
                    small { (failure) @for line in failure.outcome(&revision.wanted.name) { br; (line) } }
                }
            }
            @match index.checked_sub(1) {
                Some(before) => (changes(cx, &past.stack, &all[before], revision)),
                None if revision.number == 1 => (changes(cx, &past.stack, &Revision::default(), revision)),
                None => p.quiet { "The release before it is no longer kept." },
            }
            p.links {
                a href=(past.window.link_to_logs(time(revision).0 + 60_000)) { "Logs of its first minute" }
                @if !is_current {
                    @if cx.may_deploy() { a.button href={ "/stacks/" (past.stack) "/rollback/" (revision.number) } { "Roll back to it…" } }
                    (command(&rollback_command(&past.stack, revision.number)))
                }
            }
        }
    }
}

fn rollback_command(stack: &str, number: u64) -> String {
    format!("skep stack rollback {} {number}", quote(stack))
}

fn changes(cx: &Context<'_>, stack: &str, before: &Revision, now: &Revision) -> Html {
    let before = before.pinned().services;
    let now = now.pinned().services;
    let names: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
    let changed: Vec<_> = names.into_iter().filter(|name| before.get(*name) != now.get(*name)).collect();
    html! {
        @if changed.is_empty() { p.quiet { "No service has changed." } }
        @for name in changed.iter().take(SERVICES) {
            @match (before.get(*name), now.get(*name)) {
                (Some(before), Some(now)) => {
                    @let found = differences(cx, before.to_json(), now.to_json());
                    @if !found.is_empty() { h3 { (short(stack, name)) } (difference_table(&found)) }
                }
                (None, _) => h3 { (short(stack, name)) " " ins { "added" } },
                (_, None) => h3 { (short(stack, name)) " " span.error { "removed" } },
            }
        }
        @if changed.len() > SERVICES { p.quiet { "And " (count(changed.len() - SERVICES, "more service")) "." } }
    }
}

/// The plan of a rollback, and only with it the button.
pub fn rollback(stack: &str, number: u64, outcome: &Result<Outcome, String>) -> Html {
    html! {
        h1 { "Roll " (stack) " back to release " (number) }
        form.apply method="post" action={ "/stacks/" (stack) "/rollback/" (number) } { section {
            @match outcome {
                Err(error) => pre.error { (error) },
                Ok(outcome) => {
                    (review(outcome))
                    p.quiet { "Data in volumes stays as it is, and no migration runs." }
                    @if outcome.has_changes { button.primary { "Roll back" } }
                }
            }
            (command(&rollback_command(stack, number)))
            p { a href={ "/stacks/" (stack) } { "Back to the stack" } }
        } }
    }
}
