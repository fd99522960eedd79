//! Routes, with their requests and certificates.

use maud::{Html, html};
use skep_observe::overview::ServiceOverview;
use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::traffic::RouteTraffic;

use super::{Context, command, when};
use crate::live::piece;

/// Rows of a table.
const ROWS: usize = 500;

pub fn page(cx: &Context<'_>) -> Html {
    let all: Vec<_> = cx.snapshot.routes.iter().collect();
    html! {
        div.head {
            h1 { "Routes" }
            input.filter type="search" placeholder="Filter by host or service" aria-label="Filter" data-rows="#routes tbody tr";
        }
        (piece("routes", &html! { div #routes {
            @if all.is_empty() {
                p.quiet { "No service has a route. This gives one to the service web:" }
                (command("skep service update --route shop.example.com web"))
            } @else { (table(cx, all)) }
        } }))
    }
}

/// Nothing is visible for a service without routes and without a decision about its scale or its canary.
pub fn of_service(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let own: Vec<_> = cx.snapshot.routes.iter().filter(|status| status.service == service.name()).collect();
    let mut sum = RouteTraffic::default();
    own.iter().for_each(|status| sum.add(&status.traffic));
    let decision = &service.service.decision;
    let section = html! {
        section #requests hidden[own.is_empty() && decision.is_none()] {
            h2 { "Load" }
            @if sum.recent.requests() > 0 { (figures(&sum)) }
            @if let Some(decision) = decision { p { (when(decision.at)) ": " (decision.text) } }
            @if !own.is_empty() { (table(cx, own)) }
        }
    };
    piece("requests", &section)
}

pub fn figures(traffic: &RouteTraffic) -> Html {
    let [rate, failed, latency] = traffic.describe();
    html! { p { (rate) " requests a second; " (failed) " fail, and 95 % are answered in " (latency) "." } }
}

/// Routes whose certificate has a problem come first.
fn table(cx: &Context<'_>, mut routes: Vec<&RouteStatus>) -> Html {
    let is_bad = |status: &RouteStatus| status.certificate.as_ref().is_some_and(|one| !one.error.is_empty());
    routes.sort_by_key(|status| !is_bad(status));
    html! {
        div.wide { table.list.flow {
            thead { tr { @for title in ["Route", "Service", "Tasks", "Requests", "Failed", "Latency (95 %)", "Certificate"] { th { (title) } } } }
            tbody { @for status in routes.iter().take(ROWS) { tr {
                @let [rate, failed, latency] = status.traffic.describe();
                th scope="row" { code { (status.route) } }
                td {
                    @if !status.service.is_empty() { a href={ "/services/" (status.service) } { (status.service) } small { "port " (status.port) } }
                    @if let Some(why) = status.why_closed() { span.error { "503: " (why) } }
                }
                td data-label="Tasks" { (status.tasks) }
                td data-label="Requests" { (rate) "/s" }
                td data-label="Failed" { (failed) }
                td data-label="Latency" { (latency) }
                td data-label="Certificate" { @match &status.certificate {
                    Some(certificate) => span.error[is_bad(status)] { (certificate.describe(cx.snapshot.made_at)) },
                    None => span.quiet { "plain HTTP" },
                } }
            } } }
        } }
        @if routes.len() > ROWS { p { (ROWS) " of " (routes.len()) " are shown: " (command("skep route ls")) } }
    }
}
