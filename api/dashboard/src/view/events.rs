//! What somebody changed, on the left, and what happened then, on the right: the newest first.

use std::hash::{DefaultHasher, Hash, Hasher};

use maud::{Html, html};
use skep_observe::history::Entry;
use skep_proto::model::finding::Subject;

use super::{Context, command, when};
use crate::live::piece;

const SHOWN: usize = 200;

pub fn page(cx: &Context<'_>, filter: &str) -> Html {
    html! {
        div.head {
            h1 { "Events" }
            input.filter type="search" placeholder="Filter by name, node or event" aria-label="Filter" data-rows="#events li" value=(filter);
        }
        div.lanes { b { "Changes" } span {} b { "What happened" } }
        (recent(cx, "events", SHOWN))
        (command("skep events --since 1h"))
    }
}

pub fn recent(cx: &Context<'_>, id: &str, most: usize) -> Html {
    let entries = cx.snapshot.history();
    piece(
        id,
        &html! {
            ol.events #(id) {
                @for entry in entries.iter().take(most) { (row(id, entry)) }
                @if entries.is_empty() { li { span {} div.quiet { "None yet." } } }
            }
        },
    )
}

fn row(list: &str, entry: &Entry) -> Html {
    let (name, link) = match &entry.subject {
        Subject::Service(name) => (name.as_str(), format!("/services/{name}")),
        Subject::Node(name) => (name.as_str(), format!("/nodes#{name}")),
        Subject::Cluster => ("", String::new()),
    };
    // Stable while the entry is the same, also when its number grows.
    let mut hasher = DefaultHasher::new();
    (name, &entry.text, &entry.details).hash(&mut hasher);
    let id = format!("{list}-{}-{:x}", entry.since.0, hasher.finish());
    piece(
        &id,
        &html! {
            li #(id) .cause[entry.is_change] .bad[entry.is_problem] {
                (when(entry.at))
                div {
                    @if !name.is_empty() { a href=(link) { (name) } " " }
                    (entry.text) @if !entry.author.is_empty() { " by " b { (entry.author) } } @if entry.times > 1 { b { " ×" (entry.times) } }
                    @if !entry.nodes.is_empty() { span.quiet { " on " (entry.nodes.join(", ")) } }
                    @if !entry.details.is_empty() { div.quiet { (entry.details) } }
                }
            }
        },
    )
}
