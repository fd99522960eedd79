//! Pages: each is a function of a snapshot. Text is escaped by the templates; styles and scripts are files.

pub mod apply;
mod components;
mod configuration;
pub mod events;
pub mod messages;
pub mod networks;
pub mod nodes;
pub mod overview;
pub mod routes;
pub mod service;
pub mod services;
pub mod stack;
pub mod storage;
pub mod terminal;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::HashMap;

use maud::{DOCTYPE, Html, html};
use skep_observe::observer::Snapshot;
use skep_observe::overview::{Condition, Overview, ServiceOverview};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Code, Subject};
use skep_proto::model::load::LoadPoint;
use skep_proto::model::role::Role;
use skep_proto::model::traffic::Counts;
use skep_proto::quantity::count;

use skep_stack::StackLimit;

use crate::live::piece;

pub use components::*;

/// Addresses and names of the pages in the menu.
const PAGES: [(&str, &str); 7] = [
    ("/", "Overview"),
    ("/services", "Services"),
    ("/nodes", "Nodes"),
    ("/networks", "Networks"),
    ("/storage", "Storage"),
    ("/events", "Events"),
    ("/routes", "Routes"),
];

/// A route is slow with this many recent requests, of which over a twentieth took more than [`SLOW_MILLIS`].
const SLOW_REQUESTS: u64 = 20;
const SLOW_MILLIS: u64 = 2500;

/// Where the message about the last action is put, after the page was made for all.
pub const NOTE: &str = "<!--note-->";

/// The last hour of containers, by id.
pub type ContainerLoads = HashMap<String, Vec<LoadPoint>>;

/// What a page shows, and to whom.
pub struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub role: Role,
    /// For a developer. The snapshot then has only those stacks.
    pub limit: Option<&'a StackLimit>,
    /// The page's path.
    pub path: &'a str,
    /// Of the service that the page shows.
    pub loads: &'a ContainerLoads,
}

impl Context<'_> {
    pub fn overview(&self) -> &Overview {
        &self.snapshot.overview
    }

    pub fn may(&self, role: Role) -> bool {
        self.role >= role
    }

    /// See [`crate::session::Session::may_deploy`].
    pub fn may_deploy(&self) -> bool {
        self.may(Role::Admin) || self.limit.is_some()
    }

    /// The condition of its tasks, unless its visitors get errors or wait long.
    pub fn condition(&self, service: &ServiceOverview) -> Condition {
        if service.condition != Condition::Running || !service.service.spec.has_routes() {
            return service.condition;
        }
        let is_own = |subject: &Subject| matches!(subject, Subject::Service(name) if name == service.name());
        let mut routes = self.snapshot.routes.iter().filter(|status| status.service == service.name());
        let is_slow = |recent: &Counts| {
            recent.requests() >= SLOW_REQUESTS && recent.usual_latency().is_none_or(|ms| ms > SLOW_MILLIS)
        };
        if self.snapshot.findings.iter().any(|one| one.code == Code::RouteFailing && is_own(&one.subject)) {
            Condition::Failing
        } else if routes.any(|status| is_slow(&status.traffic.recent)) {
            Condition::Waiting
        } else {
            Condition::Running
        }
    }
}

/// The frame around a page. Its pieces are updated if `is_live`.
pub fn shell(cx: &Context<'_>, title: &str, is_live: bool, main: &Html) -> Html {
    let problems = cx.snapshot.findings.iter().filter(|one| one.outcome == Outcome::Failed).count();
    let (look, health) = match (problems, cx.snapshot.findings.len() - problems) {
        (0, 0) => ("run", "No problems".to_owned()),
        (0, warnings) => ("wait", count(warnings, "warning")),
        _ => ("bad", count(problems, "problem")),
    };
    let icon = if problems == 0 { "/mark.svg" } else { "/mark-bad.svg" };
    let is_here = |path: &str| cx.path == path || (path != "/" && cx.path.starts_with(&format!("{path}/")));
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        header {
            a.mark href="/" aria-label="skep, overview" { (mark()) b { "skep" } }
            nav aria-label="Pages" {
                @for (path, name) in PAGES.into_iter().filter(|(path, _)| cx.limit.is_none() || *path == "/services") {
                    a href=(path) aria-current=[is_here(path).then_some("page")] { (name) }
                }
            }
            (piece("health", &html! {
                a #health.(look) href="/" { (health) }
            }))
            @if cx.may_deploy() { a.button href="/apply" { "Apply" span { "\u{a0}a file" } } }
            form #logout method="post" action="/logout" { button { "Sign out" span {} } }
            button #keys type="button" aria-label="Keyboard shortcuts" title="Keyboard shortcuts (?)" { "?" }
        }
        main #main tabindex="-1" {
            (Html::from_already_escaped_const(NOTE))
            // The whole content is a piece, so that no part of a page can stay behind.
            (piece("page", &html! { div #page .unconfirmed[!cx.overview().has_leader()] { (without_leader(cx.overview())) (main) } }))
        }
        footer #offline hidden { "Not connected: this page may be out of date. Reconnecting…" }
        footer #ended hidden { "Your session has ended, and this page is out of date. " a href="/" { "Sign in" } }
    };
    let revision = is_live.then_some(cx.snapshot.revision);
    document(title, icon, revision, cx.snapshot.made_at.0, &body)
}

fn without_leader(overview: &Overview) -> Html {
    let managers = overview.nodes.iter().filter(|node| node.manager.is_some_and(|manager| !manager.reachable));
    let silent: Vec<&str> = managers.map(|node| node.name()).collect();
    html! { @if !overview.has_leader() && !overview.nodes.is_empty() {
        p #leaderless .note.bad role="status" {
            "The cluster has no leader. This is the last state that this manager knows, and nodes or tasks may have failed since."
            @if !silent.is_empty() { " No answer from " (silent.join(", ")) "." }
        }
    } }
}

/// A whole HTML document.
pub fn document(title: &str, icon: &str, revision: Option<u64>, now: u64, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · skep" }
                link rel="icon" href=(icon);
                link rel="stylesheet" href="/app.css";
                script src="/session.js" {}
                script src="/app.js" defer {}
            }
            body data-revision=[revision] data-now=(now) { (body) }
        }
    }
}
