//! The previews of a project, on the page of its production.

use maud::{Html, html};
use skep_stack::previews::{Listed, Phase};

use super::{Past, form};
use crate::view::{Context, clock};

pub fn section(cx: &Context<'_>, past: &Past) -> Html {
    html! { div #previews { @match &past.previews {
        Err(error) => p.error { (error) },
        Ok(listing) if listing.previews.is_empty() && listing.settings.branches.is_empty() => {},
        Ok(listing) => section {
            h2 { "Previews" }
            @if listing.previews.is_empty() { p.quiet { "None. A push to " code { (listing.settings.branches.join(", ")) } " begins one." } }
            @else { div.wide { table.list.flow {
                thead { tr { @for title in ["Preview", "State", "Address", "Ends", ""] { th { (title) } } } }
                tbody { @for one in &listing.previews { (row(cx, &past.stack, one, listing.has_password)) } }
            } } }
            @for (branch, why) in listing.waiting.iter().take(20) { p.quiet { "The branch " code { (branch) } " waits: " (why) "." } }
            @if let Some(why) = &listing.problem { p.error { "No branch gets a preview or loses one now: " (why) } }
        },
    } } }
}

fn row(cx: &Context<'_>, project: &str, one: &Listed, has_password: bool) -> Html {
    let look = match one.phase {
        Phase::Starting => "busy",
        Phase::Running => "run",
        Phase::Failed => "wait",
        Phase::Sleeping | Phase::Ending => "off",
    };
    html! { tr {
        th scope="row" {
            i.cell.(look) {} " " a href={ "/stacks/" (one.stack) } { (one.environment) }
            @if let Some(branch) = &one.branch { small { (branch) } }
        }
        td { (one.phase.as_str()) @if let Some(why) = &one.reason { small { (why) } } }
        td {
            @if let Some(url) = &one.url { a href=(url) rel="noreferrer" { (url) } }
            @if has_password && one.is_open { small { "no password until its next deployment" } }
        }
        td data-label="Ends" { (clock(one.ends_at)) }
        td { @if cx.may_deploy() && one.phase != Phase::Ending {
            details {
                summary { "Remove…" }
                (form(project, "end-preview", &html! { button name="preview" value=(one.stack) { "Delete " (one.environment) " and its data" } }))
            }
        } }
    } }
}
