//! All services, by stack.

use maud::{Html, html};
use skep_observe::overview::{Condition, Overview, ServiceOverview};
use skep_proto::model::ServiceMode;
use skep_proto::model::service::{Protocol, PublishMode};
use skep_proto::quantity::{count, number};

use super::{Context, class, command, hexagons, stack_link, when};
use crate::live::piece;

/// Services of one page. Of more, those that need attention come first.
const MAX_SERVICES: usize = 500;

pub fn page(cx: &Context<'_>) -> Html {
    let overview = cx.overview();
    let failing = overview.services.iter().filter(|service| needs_attention(cx, service)).count();
    let mut services: Vec<&ServiceOverview> = overview.services.iter().collect();
    if services.len() > MAX_SERVICES {
        services.sort_by_key(|service| !needs_attention(cx, service));
        services.truncate(MAX_SERVICES);
        services.sort_by_key(|service| (service.stack().is_empty(), service.stack(), service.name()));
    }
    html! {
        div.head {
            h1 { "Services" }
            input.filter type="search" placeholder="Filter by name, image or port" aria-label="Filter" data-rows="#services tbody tr:not(.stack)";
            @if failing > 0 { label.check { input type="checkbox" data-only="bad"; " Only the " (failing) " that " (if failing == 1 { "needs" } else { "need" }) " attention" } }
            @if overview.services.len() > MAX_SERVICES { span.quiet { (MAX_SERVICES) " of " (number(overview.services.len())) ", those that need attention first" } }
        }
        @if services.is_empty() { p.quiet { "No services yet. " (command("skep service create --name hello -p 8080:80 skep/whoami")) } }
        @else {
            div.wide { table.list #services {
                thead { tr { th { "Service" } th { "Tasks" } th { "Image" } th { "Ports" } th { "Updated" } } }
                @for stack in services.chunk_by(|a, b| a.stack() == b.stack()) { (of_stack(cx, stack)) }
            } }
        }
    }
}

fn needs_attention(cx: &Context<'_>, service: &ServiceOverview) -> bool {
    cx.condition(service) <= Condition::Waiting
}

fn of_stack(cx: &Context<'_>, services: &[&ServiceOverview]) -> Html {
    let stack = services[0].stack();
    let id = format!("stack-{stack}");
    piece(
        &id,
        &html! {
            tbody #(id) {
                tr.stack { th colspan="5" scope="rowgroup" {
                    @if stack.is_empty() { "Without a stack" } @else { (stack_link(stack)) }
                    small { (count(services.len(), "service")) }
                } }
                @for service in services { (row(cx, service)) }
            }
        },
    )
}

fn row(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let overview = cx.overview();
    let id = format!("service-{}", service.service.id);
    piece(
        &id,
        &html! {
            tr #(id) data-look=(if needs_attention(cx, service) { "bad" } else { "" }) {
                th scope="row" { a href={ "/services/" (service.name()) } { (service.short_name()) } }
                td { b.count.(class(cx.condition(service))) { (counts(service)) } " " (hexagons(overview, &service.slot_tasks().collect::<Vec<_>>())) (progress(service)) }
                td { code { (service.image()) } }
                td { (ports(overview, service)) }
                td { (when(service.service.meta.updated_at)) }
            }
        },
    )
}

/// `2/3`, and for jobs `3/4 completed`.
pub fn counts(service: &ServiceOverview) -> String {
    let counts = service.counts;
    match service.service.spec.mode {
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
            format!("{}/{} completed", counts.completed, counts.desired.max(counts.completed))
        }
        ServiceMode::Replicated { .. } | ServiceMode::Global => format!("{}/{}", counts.running, counts.desired),
    }
}

/// Published ports. Those of the routing mesh are links: every node answers them.
pub fn ports(overview: &Overview, service: &ServiceOverview) -> Html {
    let ready = overview.nodes.iter().find(|node| node.is_ready()).and_then(|node| node.node.address);
    let host = match ready {
        Some(std::net::IpAddr::V6(address)) => format!("[{address}]"),
        Some(address) => address.to_string(),
        None => "localhost".into(),
    };
    html! {
        @for port in &service.service.endpoint.ports {
            @if let Some(published) = port.published {
                @let is_link = port.protocol == Protocol::Tcp && port.mode == PublishMode::Ingress && port.address.is_none();
                @if is_link {
                    a.port href={ "http://" (host) ":" (published) "/" } rel="noreferrer" target="_blank" title={ "port " (port.target) " of its tasks" } { ":" (published) }
                } @else {
                    span.port title={ "port " (port.target) " of its tasks" } {
                        ":" (published) @if port.protocol != Protocol::Tcp { "/" (skep_docker_json::spec::service::protocol_word(port.protocol)) }
                        @if let Some(address) = port.address { " on " (address.to_string()) }
                        @if port.mode == PublishMode::Host { " (host)" }
                    }
                }
                " "
            }
        }
    }
}

/// The progress of an update.
pub fn progress(service: &ServiceOverview) -> Html {
    let all = service.counts.desired.max(1);
    html! {
        @if service.is_updating() {
            @let updated = service.updated();
            div.rollout { progress max=(all) value=(updated) {} " " (updated) " of " (all) " updated" }
        }
    }
}
