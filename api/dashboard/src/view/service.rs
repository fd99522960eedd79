//! One service: its state, its tasks with their history, logs, configuration, last change, actions.

use maud::{Html, html};
use skep_observe::findings::{end_of, waits_for};
use skep_observe::overview::{Condition, ServiceOverview, Slot};
use skep_proto::command_line::quote;
use skep_proto::model::action::Action;
use skep_proto::model::finding::Subject;
use skep_proto::model::role::Role;
use skep_proto::model::service::UpdateState;
use skep_proto::model::status::{PodContainerState, TaskPhase};
use skep_proto::model::{ContainerId, ServiceMode, Task};
use skep_proto::quantity::{bytes, count};

use super::services::{counts, ports, progress};
use super::{Context, action, class, command, configuration, diagram, hexagons, lasts, overview, when};
use crate::live::piece;

/// Slots of one page.
const SLOTS: usize = 200;
/// A quarter of one CPU fills the diagram, so that little use still has a shape.
const QUARTER: u64 = 250;

pub fn page(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let found = cx.snapshot.findings.iter().filter(|f| f.subject == Subject::Service(service.name().to_owned()));
    html! {
        (piece("state", &html! {
            div #state {
                h1 { @if !service.stack().is_empty() { span.quiet { (service.stack()) "_" } } (service.short_name()) }
                p { (state(cx, service)) " " (ports(cx.overview(), service)) (progress(service)) }
                @if let Some(awaited) = waits_for(cx.overview(), service) { p { "It waits for " (awaited) "." } }
                @for one in found { (overview::finding(cx, one, true)) }
            }
        }))
        nav.inner aria-label="On this page" {
            a href="#tasks" { "Tasks" } a href="#changes" { "Last change" } a href="#logs" { "Logs" } a href="#configuration" { "Configuration" } a href="#actions" { "Actions" }
        }
        section #tasks { h2 { "Tasks" } (tasks(cx, service)) }
        (super::routes::of_service(cx, service))
        (configuration::last_change(cx, service))
        // A piece of its own never changes, so no update removes the lines that the script has added.
        (piece("logs", &logs(service)))
        (configuration::section(cx, service))
        (actions(cx, service))
    }
}

fn state(cx: &Context<'_>, service: &ServiceOverview) -> String {
    let mode = match service.service.spec.mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "job",
        ServiceMode::GlobalJob => "global job",
    };
    let update = service.service.update_status.as_ref().map(|update| update.state);
    let condition = match (service.condition, update) {
        (_, Some(UpdateState::Paused)) => "Update paused",
        (_, Some(UpdateState::RollbackPaused)) => "Rollback paused",
        (Condition::Running, _) if cx.condition(service) == Condition::Failing => "Running, but its requests fail",
        (Condition::Failing, _) => "Failing",
        (Condition::Waiting, _) => "Waiting for a node",
        (Condition::Starting, _) => "Starting",
        (Condition::Running, _) => "Running",
        (Condition::Completed, _) => "Completed",
        (Condition::Off, _) => "Off",
    };
    let counts = counts(service);
    format!("{condition}, {counts} {}, {mode}, {}", if counts.contains(' ') { "" } else { "tasks" }, service.image())
        .replace(" ,", ",")
}

/// A row for each place: the present task, and those before it.
fn tasks(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let all = &**service.tasks;
    let place = |task: &Task| (task.slot, if task.slot == 0 { task.node } else { None });
    let places = all.chunk_by(|a, b| place(a) == place(b)).scan(0, |at, tasks| {
        let from = *at;
        *at += tasks.len();
        Some((from, tasks))
    });
    // Places of a service that was scaled down have only tasks that were stopped.
    let places: Vec<(usize, &[Task])> = places
        .filter(|(from, tasks)| service.slots.iter().any(|slot| (*from..from + tasks.len()).contains(&slot.task)))
        .collect();
    piece(
        "slots",
        &html! {
            div.wide #slots {
                @if places.is_empty() { p.quiet { "No tasks." } }
                @else {
                    table.list {
                        thead { tr { th { "Task" } th { "Task history" } th { "Node" } th { "CPU" } th { "Memory" } th { "Address" } th {} } }
                        tbody { @for (from, tasks) in places.iter().take(SLOTS) { (row(cx, service, *from, tasks)) } }
                    }
                }
                @if places.len() > SLOTS { p { (SLOTS) " of " (places.len()) " are shown: " (command(&format!("skep service ps {}", quote(service.name())))) } }
            }
        },
    )
}

fn row(cx: &Context<'_>, service: &ServiceOverview, from: usize, tasks: &[Task]) -> Html {
    let range = from..from + tasks.len();
    // During an update with the order start-first, a place has two live tasks: the newer one is shown.
    let Some(slot) = service.slots.iter().rfind(|slot| range.contains(&slot.task)) else { return html! {} };
    let now = &tasks[slot.task - from];
    let overview = cx.overview();
    let earlier: Vec<&Task> = tasks.iter().filter(|task| task.id != now.id).collect();
    let past = |task: &Task| Slot { node: None, condition: Condition::of(task.status.state), ..*slot };
    let before: Vec<_> = earlier.iter().map(|task| (past(task), *task)).collect();
    let container = ContainerId::of_task(now.id, 0).to_string();
    let points = cx.loads.get(&container).map_or(&[][..], Vec::as_slice);
    let last = points.last().copied().or_else(|| cx.snapshot.loads.containers.get(&container).copied());
    let node = slot.node.map(|node| overview.nodes[node].name());
    let id = format!(
        "slot-{}",
        if now.slot == 0 { now.node.map_or_else(String::new, |n| n.to_string()) } else { now.slot.to_string() }
    );
    piece(
        &id,
        &html! {
            tr #(id) {
                th scope="row" { @if now.slot == 0 { "●" } @else { (now.slot) } }
                td.history {
                    span.past { (hexagons(overview, &before)) } i.cell.(class(slot.condition)) {} " "
                    (present_state(now))
                    @if let Some(reason) = &now.status.reason { div.error { (reason) } }
                    @if !earlier.is_empty() { (earlier_tasks(cx, &earlier)) }
                }
                td { @if let Some(node) = node { a href={ "/nodes#" (node) } { (node) } } @else { span.quiet { "no node" } } }
                td.graph { (diagram(points, |point| u64::from(point.cpu), QUARTER, &last.map_or_else(String::new, |last| format!("CPU, now {} % of one", last.cpu / 10)))) }
                // Rounded, so that noise changes nothing.
                td { @if let Some(last) = last { (bytes((last.memory >> 18).max(1) << 18)) } }
                td { @for address in now.attachments.iter().flat_map(|a| &a.addresses).take(3) { code { (address.addr()) } " " } }
                td { @if now.status.state == skep_proto::model::TaskState::Running && cx.may_deploy() { a.button href={ "/terminal/" (container) } { "Terminal" } } }
            }
        },
    )
}

/// A task that restarts in place keeps its state while its container crashes.
fn present_state(task: &Task) -> Html {
    let restarting = task.in_place().and_then(|status| Some((status, status.last_runs().next()?.1)));
    let Some((status, last_run)) = restarting else {
        return html! { (task.status.state.as_str()) " " (lasts(task.status.at)) };
    };
    let (word, since) = match (status.phase, status.containers.first().and_then(|container| container.state)) {
        (TaskPhase::BackingOff | TaskPhase::Stopped, _) => (status.phase.as_str(), last_run.finished_at),
        (_, Some(PodContainerState::Running { started_at })) => (task.status.state.as_str(), started_at),
        _ => (task.status.state.as_str(), last_run.finished_at),
    };
    html! {
        (word) " " (lasts(since))
        div.quiet { "It has ended " (count(status.ends(), "time")) ", last with exit code " (last_run.exit_code) "." }
    }
}

fn earlier_tasks(cx: &Context<'_>, earlier: &[&Task]) -> Html {
    let end = |task: &Task| match Condition::of(task.status.state) {
        Condition::Failing if task.status.exit_code.is_some() => end_of(task),
        Condition::Failing => task.status.error(),
        // A task that restarts in place is shut down with the reason of its failure.
        _ if task.spec.restarts_in_place && task.status.reason.is_some() => format!("failed: {}", task.status.error()),
        _ => task.status.state.as_str().to_owned(),
    };
    html! {
        details { summary { (earlier.len()) " earlier" }
            ul { @for task in earlier.iter().rev() {
                li {
                    (end(task))
                    @if let Some(node) = task.node.and_then(|id| cx.overview().node_of(id)) { " on " (node.name()) }
                    " " (when(task.status.at))
                }
            } }
        }
    }
}

fn logs(service: &ServiceOverview) -> Html {
    let name = service.name();
    let follow = format!("skep service logs -f --tail 100 {}", quote(name));
    html! {
        section #logs data-logs={ "/logs/" (name) } {
            div.head {
                h2 { "Logs of all tasks" }
                input type="search" placeholder="Search all lines, old and new" aria-label="Search the logs";
                button type="button" aria-pressed="true" { "Follow" }
            }
            div.log tabindex="0" role="log" aria-label="Logs" { noscript { "Live logs need JavaScript." } }
            (command(&follow))
        }
    }
}

fn actions(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let name = || service.name().to_owned();
    let image = service.image().to_owned();
    let none = html! {};
    piece(
        "actions",
        &html! {
            section #actions {
                h2 { "Actions" }
                @if let ServiceMode::Replicated { replicas } = service.service.spec.mode {
                    (action(cx, Role::Operator, "Scale", &Action::Scale { service: name(), replicas },
                        &html! { label { "Tasks " input type="number" name="replicas" min="0" max="100000" value=(replicas) required; }
                            @if service.service.spec.task.holds_data() { span.error { "All tasks would write to the same storage." } } }))
                }
                (action(cx, Role::Operator, "Update image", &Action::SetImage { service: name(), image: image.clone() },
                    &html! { label { "Image " input name="image" value=(image) size="28" required; } }))
                (action(cx, Role::Operator, "Restart all tasks", &Action::Restart { service: name() }, &none))
                (action(cx, Role::Admin, "Remove", &Action::Remove { service: name() },
                    &html! { label { input type="checkbox" required; " Stop its tasks and delete the service" } }))
            }
        },
    )
}
