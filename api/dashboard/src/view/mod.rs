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

use maud::{DOCTYPE, Markup, html};
use skep_observe::observer::Snapshot;
use skep_observe::overview::Overview;
use skep_proto::model::load::LoadPoint;
use skep_proto::model::role::Role;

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

/// Where the message about the last action is put, after the page was made for all.
pub const NOTE: &str = "<!--note-->";

/// The last hour of containers, by id.
pub type ContainerLoads = HashMap<String, Vec<LoadPoint>>;

/// What a page shows, and to whom.
pub struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub role: Role,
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
}

/// The frame around a page. Its pieces are updated if `is_live`.
pub fn shell(cx: &Context<'_>, title: &str, is_live: bool, main: &Markup) -> Markup {
    let problems = cx.snapshot.findings.len();
    let icon = if problems == 0 { "/mark.svg" } else { "/mark-bad.svg" };
    let is_here = |path: &str| cx.path == path || (path != "/" && cx.path.starts_with(&format!("{path}/")));
    let body = html! {
        a.skip href="#main" { "Skip to the content" }
        header {
            a.mark href="/" aria-label="skep, overview" { (mark()) b { "skep" } }
            nav aria-label="Pages" {
                @for (path, name) in PAGES {
                    a href=(path) aria-current=[is_here(path).then_some("page")] { (name) }
                }
            }
            (piece("health", &html! {
                a #health.(if problems == 0 { "run" } else { "bad" }) href="/" {
                    @if problems == 0 { "No problems" } @else if problems == 1 { "1 problem" } @else { (problems) " problems" }
                }
            }))
            @if cx.may(Role::Admin) { a.button href="/apply" { "Apply a file" } }
            button #keys type="button" aria-label="Keyboard shortcuts" title="Keyboard shortcuts (?)" { "?" }
        }
        main #main tabindex="-1" {
            (maud::PreEscaped(NOTE))
            (main)
        }
        footer #offline hidden { "Not connected: this page may be out of date. Reconnecting…" }
    };
    let revision = is_live.then_some(cx.snapshot.revision);
    document(title, icon, revision, cx.snapshot.made_at.0, &body)
}

/// A whole HTML document.
pub fn document(title: &str, icon: &str, revision: Option<u64>, now: u64, body: &Markup) -> Markup {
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
