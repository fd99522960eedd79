//! Parts that several pages have.

use maud::{Html, html};
use skep_observe::overview::{Condition, Overview, Slot};
use skep_proto::model::action::Action;
use skep_proto::model::load::{KEPT, LoadPoint};
use skep_proto::model::role::Role;
use skep_proto::model::{Task, Timestamp};
use skep_proto::quantity::{bytes, cpus};

use super::Context;
use crate::form;

/// Hexagons in one place; more of a kind are one with a number.
const HEXAGONS: usize = 12;
/// Points of a minute, which are one column of a diagram.
const MINUTE: usize = 6;

/// The class of a condition in the style sheet.
pub fn class(condition: Condition) -> &'static str {
    match condition {
        Condition::Failing => "bad",
        Condition::Waiting => "wait",
        Condition::Starting => "busy",
        Condition::Running => "run",
        Condition::Completed => "done",
        Condition::Off => "off",
    }
}

/// A skep: a hive of coiled straw.
pub fn mark() -> Html {
    html! {
        svg viewBox="0 0 24 24" width="24" height="24" aria-hidden="true" {
            @for (x, y, width) in [(8.5, 2.5, 7.0), (5.5, 7.2, 13.0), (3.5, 11.9, 17.0), (2.5, 16.6, 19.0)] {
                rect x=(x) y=(y) width=(width) height="4.2" rx="2.1" {}
            }
            path.door d="M9.4 20.8v-2.6a2.6 2.6 0 0 1 5.2 0v2.6z" {}
        }
    }
}

/// Slots as hexagons, one for each task.
pub fn hexagons(overview: &Overview, slots: &[(Slot, &Task)]) -> Html {
    let title = |slot: &Slot, task: &Task| {
        let node = slot.node.map_or("no node", |node| overview.nodes[node].name());
        format!("{} {} on {node}", task_name(task), slot.condition.as_str())
    };
    html! {
        @if slots.len() <= HEXAGONS {
            @for (slot, task) in slots {
                // Nobody reports the end of a task on a lost node.
                @let is_lost = slot.node.is_some_and(|node| overview.nodes[node].is_lost());
                i.cell.(if is_lost { "bad" } else { class(slot.condition) }) title={ (title(slot, task)) @if is_lost { ", which is down" } } {}
            }
        } @else {
            @for condition in Condition::ALL {
                @let count = slots.iter().filter(|(slot, _)| slot.condition == condition).count();
                @if count > 0 { i.cell.(class(condition)) title=(condition.as_str()) {} span.n { (count) } " " }
            }
        }
    }
}

/// `web.2`; a global service's task is named by its service alone.
pub fn task_name(task: &Task) -> String {
    if task.slot == 0 { task.service_name.clone() } else { format!("{}.{}", task.service_name, task.slot) }
}

/// Something that may hold a password. It is shown after a click.
pub fn concealed(content: &Html) -> Html {
    html! { details.secret { summary { "Show" } (content) } }
}

/// A command to copy.
pub fn command(text: &str) -> Html {
    html! { span.command { code { (text) } button.copy type="button" { "Copy" } } }
}

/// A button that carries out an action; its title is the command.
pub fn button(label: &str, action: &Action) -> Html {
    html! {
        form.inline method="post" action="/do" {
            @for (name, value) in form::fields(action) { input type="hidden" name=(name) value=(value); }
            button title=(action.command()) { (label) }
        }
    }
}

/// A form for an action, with the command that does the same. `field` asks for the action's value. Who may not act sees
/// the command alone.
pub fn action(cx: &Context<'_>, needs: Role, label: &str, action: &Action, field: &Html) -> Html {
    let asked = form::asked(action);
    let is_final = matches!(action, Action::Remove { .. });
    html! {
        form.act method="post" action="/do" data-command=(action.template()) {
            @for (name, value) in form::fields(action).into_iter().filter(|(name, _)| Some(*name) != asked) {
                input type="hidden" name=(name) value=(value);
            }
            @if cx.may(needs) { div { (field) button.danger[is_final] { (label) } } }
            (command(&action.command()))
        }
    }
}

/// A time. The script shows how long ago it was; without it the clock is shown.
pub fn when(at: Timestamp) -> Html {
    let time = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    let time = time.unwrap_or_default().to_string();
    html! { @if at.0 > 0 { time datetime=(time) { (time.get(11..19).unwrap_or_default()) " UTC" } } }
}

/// A time as the date and clock of the reader.
pub fn clock(at: Timestamp) -> Html {
    html! { span.clock { (when(at)) } }
}

pub fn stack_link(stack: &str) -> Html {
    // A label may have any text, and a space is a plus only in a query.
    let name = url::form_urlencoded::byte_serialize(stack.as_bytes()).collect::<String>().replace('+', "%20");
    html! { a href={ "/stacks/" (name) } { (stack) } }
}

/// How long something has been so.
pub fn lasts(at: Timestamp) -> Html {
    html! { span.lasts { (when(at)) } }
}

/// A share of a whole in percent, as a bar. In steps of 4, so that noise changes nothing.
pub fn bar(label: &str, percent: u64) -> Html {
    let step = percent.min(100).div_ceil(4);
    html! {
        svg.bar.hot[percent > 85] viewBox="0 0 25 2" preserveAspectRatio="none" role="img" aria-label={ (label) " " (step * 4) " %" } {
            title { (label) " " (step * 4) " %" }
            rect.all width="25" height="2" {}
            rect width=(step) height="2" {}
        }
    }
}

/// The last hour, the newest at the right: a column for each minute, with the highest of its points. `full` is the
/// height of the diagram; what is higher raises it.
pub fn diagram(points: &[LoadPoint], value: impl Fn(&LoadPoint) -> u64, full: u64, label: &str) -> Html {
    let recent = &points[points.len().saturating_sub(KEPT)..];
    let columns: Vec<u64> = recent.rchunks(MINUTE).map(|minute| minute.iter().map(&value).max().unwrap_or(0)).collect();
    let full = columns.iter().copied().fold(full, u64::max).max(1);
    // 1 to 24 from the top, without floats.
    let y = |value: &u64| 24 - u64::try_from(u128::from(*value) * 23 / u128::from(full)).unwrap_or(23);
    let line: Vec<String> = columns.iter().enumerate().map(|(i, v)| format!("{},{}", 120 - i * 2, y(v))).collect();
    let end = 120 - columns.len().saturating_sub(1) * 2;
    html! {
        @if !points.is_empty() { svg.spark viewBox="0 0 120 24" preserveAspectRatio="none" role="img" aria-label=(label) {
            title { (label) }
            @if columns.len() > 1 {
                polygon points={ "120,24 " (line.join(" ")) " " (end) ",24" } {}
                polyline points=(line.join(" ")) {}
            }
        } }
    }
}

/// In percent of the node's CPUs and memory.
#[derive(Clone, Copy)]
pub struct NodeLoad {
    pub cpu: u64,
    pub memory: u64,
}

/// The newest point; `None` before the first.
pub fn load(cx: &Context<'_>, node: usize) -> Option<NodeLoad> {
    let node = &cx.overview().nodes[node].node;
    let last = cx.snapshot.loads.of_node(node.id).last()?;
    let percent = |part: u64, whole: i64| part * 100 / u64::try_from(whole).unwrap_or(0).max(1);
    let cpu = percent(u64::from(last.cpu) * 1_000_000, node.description.nano_cpus);
    Some(NodeLoad { cpu: cpu.min(100), memory: percent(last.memory, node.description.memory).min(100) })
}

/// `0.5 CPUs, 256 MiB`; empty for nothing.
pub fn amounts(nano_cpus: i64, memory: i64) -> String {
    let memory = u64::try_from(memory).unwrap_or(0);
    let parts = [(nano_cpus > 0).then(|| format!("{} CPUs", cpus(nano_cpus))), (memory > 0).then(|| bytes(memory))];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
