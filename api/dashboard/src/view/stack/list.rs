//! The stacks of the cluster, each with its release and its addresses.

use maud::{Html, html};
use skep_observe::overview::{Condition, ServiceOverview};
use skep_proto::model::service::{Protocol, PublishMode};
use skep_proto::quantity::count;

use crate::live::piece;
use crate::view::{Context, class, when};

const STACKS: usize = 30;
const ADDRESSES: usize = 4;

pub fn section(cx: &Context<'_>) -> Html {
    let all = cx.overview().services.chunk_by(|a, b| a.stack() == b.stack());
    let mut stacks: Vec<_> = all.filter(|services| !services[0].stack().is_empty()).collect();
    let worst = |services: &[ServiceOverview]| services.iter().map(|one| cx.condition(one)).min().unwrap_or_default();
    let is_preview = |services: &[ServiceOverview]| cx.overview().previews.contains(services[0].stack());
    stacks.sort_by_cached_key(|services| (is_preview(services), worst(services).min(Condition::Running)));
    let section = html! {
        section #stacks hidden[stacks.is_empty()] {
            div.wide { table.list.flow {
                thead { tr { @for title in ["Stack", "Release", "Address"] { th { (title) } } } }
                tbody { @for services in stacks.iter().take(STACKS) { tr {
                    @let stack = services[0].stack();
                    th scope="row" {
                        i.cell.(class(worst(services))) {} " " a href={ "/stacks/" (stack) } { (stack) }
                        small { (count(services.len(), "service")) }
                    }
                    td data-label="Release" { (release(cx, stack)) }
                    td { (addresses(cx, &(*services).iter().collect::<Vec<_>>())) }
                } } }
            } }
            @if stacks.len() > STACKS { p { a href="/services" { "All " (stacks.len()) " stacks" } } }
        }
    };
    piece("stacks", &section)
}

fn release(cx: &Context<'_>, stack: &str) -> Html {
    let Some((meta, release)) = cx.overview().releases.get(stack) else {
        return html! { span.quiet { "none recorded" } };
    };
    html! {
        (release.revision) ": " span.error[release.state.is_bad()] { (release.state.word()) }
        small { (when(meta.created_at)) @if let Some(author) = &release.author { " by " (author) } }
    }
}

/// Its routes as links, and its published ports.
pub fn addresses(cx: &Context<'_>, services: &[&ServiceOverview]) -> Html {
    let routes = cx.snapshot.routes.iter().filter(|route| services.iter().any(|one| one.name() == route.service));
    let routes = routes.map(|status| {
        let scheme = if status.certificate.is_some() { "https://" } else { "http://" };
        let has_host = status.route.starts_with(|c: char| c.is_ascii_alphanumeric());
        html! { @if has_host { a href={ (scheme) (status.route) } rel="noreferrer" { (status.route) } } @else { code { (status.route) } } }
    });
    let node = cx.overview().nodes.iter().filter(|node| node.is_ready()).find_map(|node| node.node.address);
    let ports = services.iter().flat_map(|one| &one.service.endpoint.ports).filter_map(|port| {
        let number = port.published?;
        let on_all = if port.mode == PublishMode::Ingress { node } else { None };
        let text = port
            .address
            .or(on_all)
            .map_or_else(|| format!("port {number}"), |address| std::net::SocketAddr::new(address, number).to_string());
        Some(html! { code { (text) @if port.protocol == Protocol::Udp { "/udp" } } })
    });
    let all: Vec<_> = routes.chain(ports).collect();
    html! {
        @for (position, one) in all.iter().take(ADDRESSES).enumerate() { @if position > 0 { ", " } (one) }
        @if all.len() > ADDRESSES { " and " (all.len() - ADDRESSES) " more" }
    }
}
