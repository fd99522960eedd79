//! The nodes: what they are, what runs on them, what they use.

use std::collections::HashMap;

use maud::{Html, html};
use skep_observe::overview::{CpuAndMemory, NodeOverview, Overview, ServiceOverview, Slot};
use skep_proto::model::action::Action;
use skep_proto::model::doctor::{Diagnosis, Outcome};
use skep_proto::model::role::Role;
use skep_proto::model::{Availability, NodeState, Task};
use skep_proto::quantity::{bytes, cpus, number};

use super::{Context, action, amounts, command, diagram, hexagons, load, when};
use crate::live::piece;

/// Nodes of one page. Of more, those that need attention come first, and the filter looks at all.
const MAX_NODES: usize = 100;

pub fn page(cx: &Context<'_>, only: &str) -> Html {
    let overview = cx.overview();
    let is_wanted = |node: &NodeOverview| {
        let labels = &node.node.spec.annotations.labels;
        let address = node.node.address.map(|address| address.to_string()).unwrap_or_default();
        node.name().contains(only)
            || address.contains(only)
            || labels.iter().any(|(key, value)| format!("{key}={value}").contains(only))
    };
    let mut nodes: Vec<usize> = (0..overview.nodes.len()).filter(|i| is_wanted(&overview.nodes[*i])).collect();
    let all = nodes.len();
    if all > MAX_NODES {
        nodes.sort_by_key(|i| (overview.nodes[*i].is_ready(), overview.nodes[*i].is_available()));
        nodes.truncate(MAX_NODES);
    }
    html! {
        div.head {
            h1 { "Nodes" }
            form.grow { input.filter type="search" name="only" value=(only) placeholder="Filter by name, label or address" aria-label="Filter" data-rows="#nodes tr"; }
            @if all > MAX_NODES { span.quiet { (MAX_NODES) " of " (number(all)) ", those that need attention first; Enter searches all" } }
            a.button href="/doctor" { "Run all checks" }
        }
        (piece("room", &html! { p #room .answer { (room(cx)) } }))
        div.wide { table.list.cards {
            thead { tr { th { "Node" } th { "Tasks" } th { "CPU, last hour" } th { "Memory, last hour" } th { "Reserved by tasks" } th {} } }
            tbody #nodes { @for on in slots_on(overview, &nodes) { (row(cx, on.node, &on.slots)) } }
        } }
        details.more { summary { "Add a node" } p { "Run this on a manager. It prints the command for the new host:" } (command("skep swarm join-token worker")) }
    }
}

struct NodeSlots<'a> {
    node: usize,
    slots: Vec<(Slot, &'a Task)>,
}

/// The slots whose tasks are on each of these nodes.
fn slots_on<'a>(overview: &'a Overview, nodes: &[usize]) -> Vec<NodeSlots<'a>> {
    let mut found: Vec<_> = nodes.iter().map(|node| NodeSlots { node: *node, slots: Vec::new() }).collect();
    let places: HashMap<usize, usize> = nodes.iter().enumerate().map(|(place, node)| (*node, place)).collect();
    for (slot, task) in overview.services.iter().flat_map(ServiceOverview::slot_tasks) {
        if let Some(place) = slot.node.and_then(|node| places.get(&node)) {
            found[*place].slots.push((slot, task));
        }
    }
    found
}

/// Which node has the most room: what is neither reserved nor in use.
fn room(cx: &Context<'_>) -> String {
    let room = |node: &&NodeOverview| {
        let description = &node.node.description;
        let CpuAndMemory { nano_cpus: cpu, memory } = node.free();
        let used = cx.snapshot.loads.of_node(node.node.id).last().copied().unwrap_or_default();
        let unused_cpu = description.nano_cpus - i64::from(used.cpu) * 1_000_000;
        let unused_memory = description.memory - i64::try_from(used.memory).unwrap_or(i64::MAX);
        // In steps, so that noise changes nothing.
        (memory.min(unused_memory).max(0) >> 28 << 28, cpu.min(unused_cpu).max(0) / 500_000_000 * 500_000_000)
    };
    let most = cx.overview().nodes.iter().filter(|node| node.is_available()).max_by_key(room);
    match most.map(|node| (node.name(), room(&node))) {
        Some((name, (memory, cpu))) if memory > 0 => {
            let busy = if cpu > 0 { "" } else { ", but its CPUs are busy" };
            format!("{name} has the most room: {} neither reserved nor in use{busy}.", amounts(cpu, memory))
        }
        Some(_) => "No node has room left.".into(),
        None => "No node takes tasks.".into(),
    }
}

fn row(cx: &Context<'_>, index: usize, here: &[(Slot, &Task)]) -> Html {
    let overview = cx.overview();
    let node = &overview.nodes[index];
    let name = node.name();
    let found = &node.node;
    let points = cx.snapshot.loads.of_node(found.id);
    let now = load(cx, index);
    let nano_cpus = found.description.nano_cpus;
    let memory = found.description.memory;
    let positive = |n: i64| u64::try_from(n).unwrap_or(0);
    let is_active = found.spec.availability == Availability::Active;
    let (label, availability) =
        if is_active { ("Drain", Availability::Drain) } else { ("Activate", Availability::Active) };
    let change = Action::SetAvailability { node: name.to_owned(), availability };
    let look = match (found.state, is_active) {
        (NodeState::Ready, _) if !overview.has_leader() => "busy",
        (NodeState::Down | NodeState::Disconnected, _) => "bad",
        (NodeState::Unknown, _) => "busy",
        (NodeState::Ready, true) => "run",
        (NodeState::Ready, false) => "off",
    };
    let role = match node.manager {
        Some(manager) if manager.leader => "leader",
        Some(_) => "manager",
        None => "worker",
    };
    let key = format!("node-{}", found.id);
    piece(
        &key,
        &html! {
            tr #(key) data-name=(name) {
                th scope="row" {
                    i.cell.(look) {} " " span #(name) { (name) } " " span.quiet { (role) }
                    small { @if let Some(address) = found.address { (address) } @for (key, value) in &found.spec.annotations.labels { " · " (key) @if !value.is_empty() { "=" (value) } } }
                    @if look == "bad" { div.error { "down " (when(found.meta.updated_at)) } }
                    @if !overview.has_leader() { div.error { "not known without a leader" } }
                    @if found.host_answers() { div.quiet { "its host answers, and its tasks keep their traffic" } }
                    @if node.is_silent() { div.error { "silent " (when(found.meta.updated_at)) } }
                    @if !is_active { div.quiet { "gets no new tasks: " (found.spec.availability.as_str()) } }
                    @if !found.message.is_empty() { div.quiet { (found.message) } }
                }
                td { (hexagons(overview, here)) }
                td.graph {
                    (diagram(points, |point| u64::from(point.cpu), positive(nano_cpus) / 4_000_000, "CPU"))
                    small { @if let Some(now) = now { (now.cpu) " % of " } (cpus(nano_cpus)) " CPUs" }
                }
                td.graph {
                    (diagram(points, |point| point.memory, positive(memory) / 4, "Memory"))
                    small { @if let Some(now) = now { (now.memory) " % of " } (bytes(positive(memory))) }
                }
                td {
                    @if node.reserved == CpuAndMemory::default() { span.quiet { "nothing" } }
                    @else { (amounts(node.reserved.nano_cpus, node.reserved.memory)) }
                    span.quiet.phone { " reserved" }
                    small { (amounts(node.free().nano_cpus, node.free().memory)) " left" }
                }
                td { details.menu { summary { "Actions" } (action(cx, Role::Operator, label, &change, &html! {})) } }
            }
        },
    )
}

/// A check that did not succeed, with all places that had the same result.
struct Problem<'a> {
    outcome: Outcome,
    name: &'a str,
    seen: &'a str,
    advice: &'a str,
    places: Vec<String>,
}

/// What `skep doctor` found. The same finding of several nodes is shown once.
pub fn checks(answer: &Result<Diagnosis, String>) -> Html {
    let mut found: Vec<Problem<'_>> = Vec::new();
    let checks = answer
        .iter()
        .flat_map(|diagnosis| &diagnosis.nodes)
        .flat_map(|node| node.checks.iter().map(move |c| (node, c)));
    let total = checks.clone().count();
    for (node, check) in checks.filter(|(_, check)| check.outcome != Outcome::Ok) {
        let place = if check.peer.is_empty() { node.name.clone() } else { format!("{} → {}", node.name, check.peer) };
        let is_same =
            |one: &&mut Problem<'_>| one.outcome == check.outcome && one.name == check.name && one.seen == check.seen;
        match found.iter_mut().find(is_same) {
            Some(one) => one.places.push(place),
            None => found.push(Problem {
                outcome: check.outcome,
                name: &check.name,
                seen: &check.seen,
                advice: &check.advice,
                places: vec![place],
            }),
        }
    }
    found.sort_by_key(|one| std::cmp::Reverse(one.outcome));
    let problems = skep_proto::quantity::count(found.len(), "problem");
    html! {
        h1 { @if let Err(error) = answer { (error) } @else if found.is_empty() { "All " (total) " checks succeeded." } @else { (problems) " in " (total) " checks." } }
        p.quiet { "Every node checked itself and its connections to the others." }
        section #findings {
            @for Problem { outcome, name, seen, advice, places } in &found {
                article.finding {
                    h2 { i.cell.(if *outcome == Outcome::Failed { "bad" } else { "wait" }) {} " " (name) }
                    p { (seen) }
                    @if !advice.is_empty() { p.quiet { (advice) } }
                    p { small { (places.join(", ")) } }
                }
            }
        }
        section { (command("skep doctor --verbose")) }
    }
}
