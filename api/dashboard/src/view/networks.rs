//! Who reaches whom: networks are lines, services hang on them, and the topmost line is the world outside.

use std::collections::{HashMap, HashSet};

use maud::{Html, html};
use skep_observe::overview::{Overview, ServiceOverview};
use skep_proto::model::Network;
use skep_proto::model::network::INGRESS_VNI;

use super::{Context, class};
use crate::live::piece;

/// Pixels.
const LEFT: usize = 150;
const BOX_WIDTH: usize = 112;
const LINE_HEIGHT: usize = 40;
const OUTSIDE_Y: usize = 20;
const BOX_Y: usize = 62;
/// Services of one picture; more are shown stack by stack.
const MAX_SERVICES: usize = 24;
/// Characters of a name in the picture.
const NAME: usize = 14;
/// Colours of lines in the style sheet.
const COLOURS: usize = 6;

pub fn page(cx: &Context<'_>, stack: Option<&str>) -> Html {
    let overview = cx.overview();
    let is_connected = |s: &&ServiceOverview| !s.service.spec.task.networks.is_empty() || !entrances(s).is_empty();
    let shown = overview.services.iter().filter(|s| stack.is_none_or(|wanted| s.stack() == wanted));
    let all: Vec<&ServiceOverview> = shown.filter(is_connected).collect();
    let services = &all[..all.len().min(MAX_SERVICES)];
    let is_used = |network: &&Network| services.iter().any(|service| uses(service, network));
    let networks: Vec<&Network> =
        overview.networks.iter().map(|n| &**n).filter(|n| !is_ingress(n)).filter(is_used).collect();
    let mut stacks: Vec<&str> =
        overview.services.iter().map(ServiceOverview::stack).filter(|s| !s.is_empty()).collect();
    stacks.dedup();
    let counts = service_counts(overview);
    html! {
        div.head {
            h1 { "Networks" }
            nav.inner aria-label="Stacks" {
                @if !stacks.is_empty() { a href="/networks" aria-current=[stack.is_none().then_some("page")] { "All" } }
                @for one in stacks { a href={ "/networks?stack=" (one) } aria-current=[(stack == Some(one)).then_some("page")] { (one) } }
            }
        }
        (piece("map", &html! { div.wide #map { @if !services.is_empty() { (picture(cx, services, &networks)) } } }))
        @if all.len() > MAX_SERVICES { p.quiet { "The picture shows " (MAX_SERVICES) " of " (all.len()) " services." @if all.iter().any(|one| one.stack() != all[0].stack()) { " Choose a stack." } } }
        (piece("networks", &html! {
            div.wide #networks { table.list.flow {
                thead { tr { th { "Network" } th { "Subnets" } th { "Services" } th { "Between nodes" } } }
                tbody { @for (network, services) in overview.networks.iter().zip(counts) { (row(network, services)) } }
            } }
        }))
    }
}

/// How many services are on each network, in the order of the networks.
fn service_counts(overview: &Overview) -> Vec<usize> {
    let mut positions = HashMap::new();
    for (position, network) in overview.networks.iter().enumerate() {
        positions.extend([(network.id.to_string(), position), (network.spec.annotations.name.clone(), position)]);
    }
    let ingress = overview.networks.iter().position(|network| is_ingress(network));
    let mut counts = vec![0; overview.networks.len()];
    for ServiceOverview { service, .. } in &overview.services {
        let attached = service.spec.task.networks.iter().filter_map(|network| positions.get(&network.target).copied());
        let published = if service.endpoint.ports.is_empty() { None } else { ingress };
        for position in attached.chain(published).collect::<HashSet<_>>() {
            counts[position] += 1;
        }
    }
    counts
}

fn row(network: &Network, services: usize) -> Html {
    html! {
        tr {
            th scope="row" {
                (network.spec.annotations.name)
                @if is_ingress(network) { small { "published ports" } }
                @if network.spec.internal { small { "internal: no connection to the outside" } }
            }
            td { @for subnet in &network.subnets { code { (subnet.subnet) } " " } }
            td data-label="Services" { (services) }
            td { @if is_plain(network) { span.error { "not encrypted" } } @else { "encrypted" } }
        }
    }
}

fn is_ingress(network: &Network) -> bool {
    network.vni == Some(INGRESS_VNI) || network.spec.ingress
}

/// `docker network create --opt encrypted=false`.
fn is_plain(network: &Network) -> bool {
    network.spec.driver.options.get("encrypted").is_some_and(|value| value == "false")
}

fn uses(service: &ServiceOverview, network: &Network) -> bool {
    let id = network.id.to_string();
    service.service.spec.task.networks.iter().any(|n| n.target == id || n.target == network.spec.annotations.name)
}

fn shortened(name: &str) -> String {
    if name.chars().count() > NAME { name.chars().take(NAME - 1).chain(['…']).collect() } else { name.to_owned() }
}

/// How the world outside reaches it: its hosts, and the ports that are not only for a node's own programs.
fn entrances(ServiceOverview { service, .. }: &ServiceOverview) -> Vec<String> {
    let hosts =
        service.spec.forwarded_routes().map(|route| if route.host.is_empty() { "any host" } else { &route.host });
    let ports = service.endpoint.ports.iter().filter(|port| !port.address.is_some_and(|address| address.is_loopback()));
    let mut all: Vec<_> =
        hosts.map(str::to_owned).chain(ports.filter_map(|port| Some(format!(":{}", port.published?)))).collect();
    all.dedup();
    all
}

fn picture(cx: &Context<'_>, services: &[&ServiceOverview], networks: &[&Network]) -> Html {
    let width = LEFT + services.len().max(1) * BOX_WIDTH + 10;
    let line_y = |i: usize| BOX_Y + 66 + i * LINE_HEIGHT;
    let height = line_y(networks.len());
    let x = |i: usize| LEFT + i * BOX_WIDTH + BOX_WIDTH / 2;
    html! {
        svg.map viewBox={ "0 0 " (width) " " (height) } width=(width) height=(height) role="img" aria-label="Services on their networks; the table below has the same" {
            g.rail.outside { line x1="0" x2=(width) y1=(OUTSIDE_Y) y2=(OUTSIDE_Y) {} text x="0" y=(OUTSIDE_Y - 7) { "outside" } }
            @for (i, network) in networks.iter().enumerate() {
                g.rail.(format!("n{}", i % COLOURS)).plain[is_plain(network)] {
                    line x1="0" x2=(width) y1=(line_y(i)) y2=(line_y(i)) {}
                    text x="0" y=(line_y(i) - 7) { (shortened(&network.spec.annotations.name)) }
                }
            }
            @for (i, service) in services.iter().enumerate() {
                @let ways = entrances(service);
                @if !ways.is_empty() {
                    line.drop x1=(x(i)) x2=(x(i)) y1=(OUTSIDE_Y) y2=(BOX_Y) {}
                    circle.port cx=(x(i)) cy=(OUTSIDE_Y) r="5" {}
                    text.small x=(x(i) + 9) y=(OUTSIDE_Y + 16) { title { (ways.join(" ")) } (shortened(&ways.join(" "))) }
                }
                @for (n, _) in networks.iter().enumerate().filter(|(_, network)| uses(service, network)) {
                    // Side by side, so that each line can be followed.
                    @let at = x(i) - 18 + n % COLOURS * 7;
                    g.(format!("n{}", n % COLOURS)) {
                        line.drop x1=(at) x2=(at) y1=(BOX_Y + 30) y2=(line_y(n)) {}
                        circle cx=(at) cy=(line_y(n)) r="5" {}
                    }
                }
                a href={ "/services/" (service.name()) } {
                    rect.box.(class(cx.condition(service))) x=(x(i) - BOX_WIDTH / 2 + 5) y=(BOX_Y) width=(BOX_WIDTH - 10) height="30" rx="4" {}
                    text.name x=(x(i)) y=(BOX_Y + 19) { (shortened(service.short_name())) }
                    title { (service.name()) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::Sample;
    use skep_observe::overview::testing::overview_of;
    use skep_proto::model::NetworkId;
    use skep_proto::model::task::NetworkAttachmentSpec;

    use super::*;

    #[test]
    fn a_route_leads_outside_and_a_port_on_loopback_does_not() {
        use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
        let mut world = Sample::new(&["m1"]);
        let mut builder = world.add_service("web", 1);
        let service = builder.spec();
        service.spec.annotations.labels.insert("skep.route".into(), "shop.test".into());
        let port = |number, address| PortConfig {
            published: Some(number),
            address,
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 80,
            mode: PublishMode::Ingress,
        };
        service.endpoint.ports = vec![port(5432, Some([127, 0, 0, 1].into())), port(25, None)];
        assert_eq!(entrances(&overview_of(&world.state(), &[]).services[0]), ["shop.test", ":25"]);
    }

    #[test]
    fn a_service_counts_once_on_each_network_that_it_names() {
        let mut world = Sample::new(&["m1"]);
        let id = NetworkId(1).to_string();
        for (name, targets) in [("web", ["front", &id, "back"]), ("db", ["back", "host", "gone"])] {
            let networks = targets.map(|target| NetworkAttachmentSpec { target: target.into(), ..Default::default() });
            world.add_service(name, 1).spec().spec.task.networks = networks.into();
        }
        let mut overview = overview_of(&world.state(), &[]);
        for (id, name) in [(1, "front"), (2, "back"), (3, "unused")] {
            let (meta, spec, vni, subnets, pending_delete) = Default::default();
            let mut network = Network { id: NetworkId(id), meta, spec, vni, subnets, pending_delete };
            network.spec.annotations.name = name.into();
            overview.networks.push(network.into());
        }
        assert_eq!(service_counts(&overview), [1, 2, 0]);
    }
}
