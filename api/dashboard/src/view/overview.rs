//! Is all well? If not: what is wrong, why, and what to do. Then the whole cluster as one picture.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use maud::{Html, html};
use skep_observe::findings;
use skep_observe::overview::{Condition, NodeOverview, Overview, ServiceOverview};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Finding, Object, Subject};
use skep_proto::model::role::Role;
use skep_proto::quantity::{count, number};

use super::{Context, NodeLoad, bar, button, class, command, hexagons, load, when};
use crate::live::piece;

/// Nodes that have a column of their own.
const COLUMNS: usize = 12;
/// Services in the picture of a small cluster.
const SERVICES_IF_SMALL: usize = 40;
/// Services in the picture of a cluster with more nodes than columns.
const SERVICES_IF_LARGE: usize = 12;
const SHOWN_FINDINGS: usize = 20;
/// Findings that are open at first.
const OPEN_FINDINGS: usize = 3;

pub fn page(cx: &Context<'_>) -> Html {
    let overview = cx.overview();
    let found = &cx.snapshot.findings;
    let mut services: Vec<&ServiceOverview> = overview.services.iter().collect();
    services.sort_by_cached_key(|service| cx.condition(service).min(Condition::Running));
    let (problems, warnings): (Vec<_>, Vec<_>) =
        found.iter().take(SHOWN_FINDINGS).partition(|one| one.outcome == Outcome::Failed);
    let is_large = overview.nodes.len() > COLUMNS;
    let shown = if is_large { SERVICES_IF_LARGE } else { SERVICES_IF_SMALL };
    html! {
        (piece("summary", &html! {
            div #summary {
                h1 { (findings::summary(overview, found)) "." }
                p { (managers(overview)) }
                (losses(overview))
            }
        }))
        (piece("findings", &html! {
            div #findings {
                @for (i, one) in problems.iter().enumerate() { (finding(cx, one, i < OPEN_FINDINGS)) }
            }
        }))
        (super::stack::list::section(cx))
        (piece("warnings", &html! {
            div #warnings {
                @for one in &warnings { (finding(cx, one, false)) }
                @if found.len() > SHOWN_FINDINGS { p { (number(found.len() - SHOWN_FINDINGS)) " more: " (command("skep doctor")) } }
            }
        }))
        @if is_large { (all_nodes(cx)) }
        div.two {
            div {
                @if services.is_empty() { (first_service()) } @else { (grid(cx, &services[..services.len().min(shown)])) }
                @if services.len() > shown { p { a href="/services" { "All " (number(services.len())) " services" } } }
            }
            section { h2 { "Recent events" } (super::events::recent(cx, "recent", 8)) }
        }
    }
}

fn first_service() -> Html {
    html! {
        section.empty {
            h2 { "Start a first service" }
            (command("skep service create --name hello --replicas 2 -p 8080:80 skep/whoami"))
            p.quiet { "Or apply a Compose file or a Kubernetes manifest:" }
            (command("skep apply -f compose.yaml"))
        }
    }
}

/// What the loss of each server would cost.
fn losses(overview: &Overview) -> Html {
    const SHOWN: usize = 10;
    let with_data: BTreeSet<_> = overview
        .volumes
        .iter()
        .map(|record| &*record.owner_name)
        .chain(overview.exposures.iter().flat_map(|stack| &stack.data).map(|one| &*one.node))
        .collect();
    let up: Vec<_> = overview.nodes.iter().filter(|node| !node.is_lost()).collect();
    let candidates = up.iter().filter(|node| node.is_manager() || with_data.contains(node.name()));
    let costs: Vec<_> = candidates
        .filter_map(|node| Some((node.name(), findings::cost_of_loss(overview, node)?)))
        .take(SHOWN + 1)
        .collect();
    html! {
        p.quiet {
            @for (node, cost) in costs.iter().take(SHOWN) { "The loss of " (node) " would cost " (cost) ". " }
            @if costs.len() > SHOWN { "The pages of the stacks have the other nodes." }
            @else if costs.is_empty() { "Any one node may fail without a loss." }
            @else if costs.len() < up.len() { "Any other node may fail without a loss." }
        }
    }
}

fn managers(overview: &Overview) -> String {
    let managers: Vec<&NodeOverview> = overview.nodes.iter().filter(|node| node.is_manager()).collect();
    let reachable = managers.iter().filter(|node| node.manager.is_some_and(|manager| manager.reachable)).count();
    let leader = managers.iter().find(|node| node.manager.is_some_and(|manager| manager.leader));
    let leader = leader.map_or_else(|| "no leader".to_owned(), |node| format!("{} is the leader", node.name()));
    let state = match managers.as_slice() {
        [only] => format!("{} is the only manager: while it is down, nothing can be changed", only.name()),
        all => format!("{reachable} of {} managers reachable, {leader}", all.len()),
    };
    let tasks = overview.services.iter().map(|service| service.slots.len()).sum();
    format!("{}, {}. {state}.", count(overview.nodes.len(), "node"), count(tasks, "task"))
}

/// The page about the object of a finding.
fn link(finding: &Finding) -> String {
    match &finding.subject {
        Subject::Cluster => match &finding.object {
            Object::Volume(_) | Object::HostPath(_) => "/storage".into(),
            Object::Stack(name) => format!("/stacks/{name}"),
            _ => "/nodes".into(),
        },
        Subject::Node(name) => format!("/nodes#{name}"),
        Subject::Service(name) => format!("/services/{name}"),
    }
}

pub fn finding(cx: &Context<'_>, one: &Finding, is_open: bool) -> Html {
    let key = one.key();
    let logs = if let Subject::Service(name) = &one.subject { Some(Advice::logs(name)) } else { None };
    let look = if one.outcome == Outcome::Failed { "bad" } else { "wait" };
    piece(
        &key,
        &html! {
            details.finding #(key) open[is_open] {
                summary { h2 { i.cell.(look) {} " " a href=(link(one)) { (one.problem) } " " small { code { (one.code.as_str()) } " " (when(one.since)) } } }
                @if !one.cause.is_empty() { p { (one.cause) } }
                @if !one.output.is_empty() { pre { @for line in &one.output { (line) "\n" } } }
                ul {
                    @for advice in &one.advice {
                        li {
                            span { (advice.text) }
                            @let action = if cx.may(Role::Operator) { advice.action.as_ref() } else { None };
                            @if let Some(action) = action { (button("Run", action)) }
                            @if logs.as_ref() == Some(advice) { a.button href={ (link(one)) "#logs" } { "Open" } }
                            @if !advice.command.is_empty() { (command(&advice.command)) }
                        }
                    }
                }
            }
        },
    )
}

/// A column of the picture: a node, or several with the same label.
struct Column {
    name: String,
    nodes: Vec<usize>,
}

/// Services by nodes: where everything runs.
fn grid(cx: &Context<'_>, services: &[&ServiceOverview]) -> Html {
    let overview = cx.overview();
    let columns = columns(overview);
    let has_waiting = services.iter().any(|service| service.slots.iter().any(|slot| slot.node.is_none()));
    html! {
        div.wide { table.grid {
            (piece("grid-head", &html! {
                thead #grid-head { tr {
                    th.legend { span { "CPU" } span { "memory" } }
                    @for column in &columns { (head(cx, column)) }
                    @if has_waiting { th.node scope="col" { span { "no node" } } }
                    th {}
                } }
            }))
            (piece("grid-body", &html! {
                tbody #grid-body { @for service in services { (row(cx, service, &columns, has_waiting)) } }
            }))
        } }
    }
}

fn head(cx: &Context<'_>, column: &Column) -> Html {
    let nodes = &cx.overview().nodes;
    let is_lost = column.nodes.iter().all(|node| nodes[*node].is_lost());
    let loads: Vec<NodeLoad> = column.nodes.iter().filter_map(|node| load(cx, *node)).collect();
    let mean = |of: fn(&NodeLoad) -> u64| loads.iter().map(of).sum::<u64>() / (loads.len() as u64).max(1);
    html! {
        th.node scope="col" {
            a.down[is_lost] href={ "/nodes#" (nodes[column.nodes[0]].name()) } { (column.name) }
            (bar("CPU", mean(|load| load.cpu)))
            (bar("Memory", mean(|load| load.memory)))
        }
    }
}

fn row(cx: &Context<'_>, service: &ServiceOverview, columns: &[Column], has_waiting: bool) -> Html {
    let overview = cx.overview();
    let on = |is_wanted: &dyn Fn(Option<usize>) -> bool| -> Vec<_> {
        service.slot_tasks().filter(|(slot, _)| is_wanted(slot.node)).collect()
    };
    let unplaced = on(&|node| node.is_none());
    let id = format!("grid-{}", service.service.id);
    piece(
        &id,
        &html! {
            tr #(id) {
                th scope="row" {
                    a href={ "/services/" (service.name()) } {
                        @if !service.stack().is_empty() { span.quiet { (service.stack()) "_" } }
                        (service.short_name())
                    }
                }
                @for column in columns {
                    td { (hexagons(overview, &on(&|node| node.is_some_and(|node| column.nodes.contains(&node))))) }
                }
                @if has_waiting { td.none[!unplaced.is_empty()] { (hexagons(overview, &unplaced)) } }
                td.(class(cx.condition(service))) { (super::services::counts(service)) }
            }
        },
    )
}

/// Nodes of a large cluster are grouped by a label of their place, or by their role.
fn columns(overview: &Overview) -> Vec<Column> {
    let is_large = overview.nodes.len() > COLUMNS;
    let labels = |node: &NodeOverview| node.node.spec.annotations.labels.clone();
    let place =
        ["zone", "rack", "region"].into_iter().find(|l| overview.nodes.iter().any(|n| labels(n).contains_key(*l)));
    let mut columns: Vec<Column> = Vec::new();
    for (i, node) in overview.nodes.iter().enumerate() {
        let name = match place.and_then(|key| Some((key, labels(node).get(key)?.clone()))) {
            _ if !is_large => node.name().to_owned(),
            Some((key, value)) => format!("{key} {value}"),
            None if node.is_manager() => "managers".into(),
            None => "workers".into(),
        };
        match columns.iter_mut().find(|column| is_large && column.name == name) {
            Some(column) => column.nodes.push(i),
            None => columns.push(Column { name, nodes: vec![i] }),
        }
    }
    columns.sort_by(|a, b| if is_large { a.name.cmp(&b.name) } else { Ordering::Equal });
    columns
}

/// Each node as one small hexagon: a thousand fit on a screen.
fn all_nodes(cx: &Context<'_>) -> Html {
    let nodes = &cx.overview().nodes;
    let look = |i: usize| match (nodes[i].is_lost(), nodes[i].is_available()) {
        (true, _) => "bad",
        _ if nodes[i].is_silent() => "busy",
        (false, true) if load(cx, i).is_some_and(|load| load.cpu > 85) => "wait",
        (false, true) => "run",
        (false, false) => "off",
    };
    let looks: Vec<&str> = (0..nodes.len()).map(look).collect();
    let counted = |wanted: &str| number(looks.iter().filter(|look| **look == wanted).count());
    piece(
        "nodes-field",
        &html! {
            div #nodes-field {
                p.quiet { (counted("run")) " nodes ready, " (counted("wait")) " busy, " (counted("off")) " drained or paused, " (counted("busy")) " silent, " (counted("bad")) " down." }
                div.comb { p.field {
                    @for (node, look) in nodes.iter().zip(&looks) { a.cell.(*look) href={ "/nodes#" (node.name()) } title=(node.name()) tabindex="-1" {} }
                } }
            }
        },
    )
}
