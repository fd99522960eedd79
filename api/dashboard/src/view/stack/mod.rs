//! One stack: its releases, failures, load and logs over time, and its variables, protection and previews.

mod chart;
pub mod list;
mod previews;
pub mod protection;
pub mod releases;
pub mod variables;
mod window;

use std::collections::BTreeMap;

use maud::{Html, html};
use skep_observe::overview::Condition;
use skep_proto::command_line::quote;
use skep_proto::model::Timestamp;
use skep_proto::model::finding::{Finding, Object, Subject};
use skep_proto::model::history::{Failure, Failures, Line, LoadHistory, MissingNode, Origin};
use skep_proto::model::role::Role;
use skep_proto::model::traffic::RouteTraffic;
use skep_proto::quantity::count;
use skep_stack::Revision;
use skep_stack::previews::Listing;

use super::services::counts;
use super::{Context, class, clock, command, overview, stack_link, when};
use crate::live::piece;
pub use window::{Choice, Window};

/// Lines of the logs on one page.
pub const LINES: usize = 200;
/// Crash loops and single failures on one page.
const FAILURES: usize = 50;
/// Characters of a line; more is cut.
const LINE: usize = 2000;

/// What managers and nodes have kept of a stack. A part that cannot be had is the text of its error.
pub struct Past {
    pub stack: String,
    /// For an environment.
    pub production: Option<String>,
    /// For production, the stacks of its environments other than previews.
    pub environments: Vec<String>,
    pub window: Window,
    pub revisions: Result<Vec<Revision>, String>,
    pub failures: Result<Failures, String>,
    pub load: Result<LoadHistory, String>,
    pub logs: Result<Logs, String>,
    /// Empty except for admins.
    pub variables: Result<BTreeMap<String, String>, String>,
    pub previews: Result<Listing, String>,
}

#[derive(Default)]
pub struct Logs {
    /// Oldest first.
    pub lines: Vec<(Origin, Line)>,
    pub missing: Vec<MissingNode>,
}

pub fn page(cx: &Context<'_>, past: &Past) -> Html {
    let window = &past.window;
    let mut services: Vec<_> = cx.overview().services_of(&past.stack).collect();
    services.sort_by_cached_key(|service| cx.condition(service).min(Condition::Running));
    let is_own = |finding: &&Finding| match &finding.subject {
        Subject::Service(name) => services.iter().any(|service| service.name() == name),
        Subject::Cluster | Subject::Node(_) => finding.concerns(&Object::Stack(past.stack.clone())),
    };
    let mut traffic = RouteTraffic::default();
    let routes = cx.snapshot.routes.iter().filter(|route| services.iter().any(|one| one.name() == route.service));
    routes.for_each(|route| traffic.add(&route.traffic));
    let followed = cx.overview().follows.iter().find(|followed| followed.stack == past.stack);
    html! {
        (piece("state", &html! { div #state {
            h1 { span.quiet { "Stack " } (past.stack) }
            (relatives(cx, past))
            (releases::last(past))
            @for one in cx.snapshot.findings.iter().filter(is_own) { (overview::finding(cx, one, !one.output.is_empty())) }
            p.links {
                @if services.is_empty() { "It has no services." }
                @if services.is_empty() && cx.may(Role::Admin) { a.button href={ "/stacks/" (past.stack) "/backups" } { "Restore…" } }
                @for service in &services {
                    span { i.cell.(class(cx.condition(service))) {} " " a href={ "/services/" (service.name()) } { (service.short_name()) } " " (counts(service)) }
                }
            }
            p { (list::addresses(cx, &services)) }
            @if traffic.recent.requests() > 0 { (super::routes::figures(&traffic)) }
            @if let Some(followed) = followed { p { "It follows " code { (followed.follow.source.url) } "." } }
        } }))
        nav.inner aria-label="Time" {
            a href=(window.link_to_earlier()) { "← Earlier" }
            @for (hours, name) in window::LENGTHS {
                a href=(window.link_to_length(hours)) aria-current=[(hours == window.hours).then_some("true")] { (name) }
            }
            @if let Some(later) = window.link_to_later() { a href=(later) { "Later →" } }
        }
        (piece("past", &html! { div #past { (missing(past)) (chart::section(past)) } }))
        (piece("previews", &previews::section(cx, past)))
        (piece("protection", &protection::section(cx, &past.stack)))
        (variables::section(cx, past))
        (piece("releases", &releases::section(cx, past)))
        (piece("failures", &failures(past)))
        (piece("logs", &logs(past)))
    }
}

/// Which environment the stack is, or which ones it has.
fn relatives(cx: &Context<'_>, past: &Past) -> Html {
    let is_preview = cx.overview().previews.contains(&past.stack);
    html! {
        @if is_preview || past.production.is_some() {
            p {
                @if is_preview { "It is a preview" } @else { "It is an environment" }
                @if let Some(production) = &past.production { " of " (stack_link(production)) } "."
            }
        }
        @if is_preview && cx.may_deploy() {
            details {
                summary { "Remove…" }
                (form(&past.stack, "end-preview", &html! { button name="preview" value=(past.stack) { "Delete this preview and its data" } }))
            }
        }
        @if !past.environments.is_empty() { p.links { "Environments:" @for one in &past.environments { (stack_link(one)) } } }
    }
}

/// A form of `POST /stacks/NAME/do`.
fn form(stack: &str, verb: &str, fields: &Html) -> Html {
    html! { form.row method="post" action={ "/stacks/" (stack) "/do" } { input type="hidden" name="do" value=(verb); (fields) } }
}

/// A service's name in its stack.
fn short<'a>(stack: &str, service: &'a str) -> &'a str {
    service.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(service)
}

fn task_name(stack: &str, origin: &Origin) -> String {
    let service = short(stack, &origin.service);
    if origin.slot == 0 { service.to_owned() } else { format!("{service}.{}", origin.slot) }
}

fn missing(past: &Past) -> Html {
    let of_failures = past.failures.iter().flat_map(|found| &found.missing);
    let all = of_failures.chain(past.load.iter().flat_map(|found| &found.missing));
    let all = all.chain(past.logs.iter().flat_map(|found| &found.missing));
    let nodes: BTreeMap<_, _> = all.map(|node| (&node.node, &node.detail)).collect();
    html! {
        @for (node, detail) in nodes.iter().take(5) { p.error { "The part of node " (node) " is missing: " (detail) } }
        @if nodes.len() > 5 { p.error { "So are those of " (count(nodes.len() - 5, "more node")) "." } }
    }
}

fn failures(past: &Past) -> Html {
    struct CrashLoop<'a> {
        first: &'a Failure,
        last: Timestamp,
        /// How many failures followed the first.
        more: u64,
    }

    let mut kinds = BTreeMap::<_, CrashLoop<'_>>::new();
    for failure in past.failures.iter().flat_map(|found| &found.failures) {
        let add = |known: &mut CrashLoop<'_>| {
            known.last = failure.at;
            known.more = known.more.saturating_add(failure.repeats).saturating_add(1);
        };
        let new = CrashLoop { first: failure, last: failure.at, more: failure.repeats };
        kinds.entry(failure.kind()).and_modify(add).or_insert(new);
    }
    let mut kinds: Vec<_> = kinds.into_values().collect();
    kinds.sort_by_key(|kind| std::cmp::Reverse(kind.last));
    html! {
        section #failures {
            h2 { "Failures" }
            @if let Err(error) = &past.failures { p.error { (error) } } @else if kinds.is_empty() { p.quiet { "No task has failed in this time." } }
            @for (index, CrashLoop { first, last, more }) in kinds.iter().take(FAILURES).enumerate() {
                details.release open[index == 0] {
                    summary {
                        i.cell.bad {} " " b { (task_name(&past.stack, &first.origin)) ": " (first.cause()) } " " (when(first.at))
                        small { "on " (first.origin.node) @if *more > 0 { " · " (more) " more like it, the last " (when(*last)) } }
                    }
                    @if !first.lines.is_empty() { pre { @for line in &first.lines { (plain(line)) "\n" } } }
                    p.links { a href=(past.window.link_to_logs(first.at.0)) { "Logs before it" } }
                }
            }
            @if kinds.len() > FAILURES { (command(&format!("skep stack failures {}", quote(&past.stack)))) }
        }
    }
}

/// The last lines before the chosen time, with the releases and failures among them.
fn logs(past: &Past) -> Html {
    let window = &past.window;
    let lines = past.logs.as_ref().map_or(&[][..], |logs| &logs.lines);
    let is_full = lines.len() >= LINES;
    let first = if is_full { lines.first().map(|(_, line)| line.at / 1_000_000) } else { None };
    let is_shown = |at: u64| (first.unwrap_or(window.since)..=window.logs_end()).contains(&at);
    let mut rows: Vec<_> = lines
        .iter()
        .map(|(origin, line)| {
            let task = task_name(&past.stack, origin);
            let text =
                html! { b title={ "on " (origin.node) } { (task) } span.bad[line.is_stderr] { (marked(&plain(&line.text), &window.choice.q)) } };
            (line.at / 1_000_000, text)
        })
        .collect();
    let released = past.revisions.iter().flatten().map(|one| (releases::time(one).0, releases::title(one)));
    let failed = past.failures.iter().flat_map(|found| found.failures.iter().rev());
    let failed =
        failed.map(|one| (one.at.0, format!("{} failed: {}", task_name(&past.stack, &one.origin), one.cause())));
    let events = released.chain(failed).filter(|(at, _)| is_shown(*at)).take(LINES);
    rows.extend(events.map(|(at, text)| (at, html! { mark { (text) } })));
    rows.sort_by_key(|(at, _)| *at);
    html! {
        section #logs {
            form.head action={ "/stacks/" (past.stack) "#logs" } {
                h2 { "Logs until " (clock(Timestamp(window.logs_end()))) }
                @for (name, value) in [("hours", window.choice.hours), ("until", window.choice.until), ("at", window.choice.at)] {
                    @if let Some(value) = value { input type="hidden" name=(name) value=(value); }
                }
                input type="search" name="q" value=(window.choice.q) maxlength="200" placeholder="Text to find in this time" aria-label="Search the logs";
            }
            @if let Err(error) = &past.logs { p.error { (error) } }
            div.log.past tabindex="0" role="log" aria-label="Logs" {
                @if let Some(first) = first { p { a href=(window.link_to_logs(first)) { "Earlier lines" } } }
                @for (at, text) in rows { p { (clock(Timestamp(at))) (text) } }
            }
            @if lines.is_empty() && !window.choice.q.is_empty() { p.quiet { "No line in this time has that text." } }
            (command(&logs_command(past)))
        }
    }
}

fn logs_command(Past { stack, window, .. }: &Past) -> String {
    let time = |at: u64| jiff::Timestamp::from_millisecond(i64::try_from(at).unwrap_or(0)).unwrap_or_default();
    let grep = window.pattern().map(|pattern| format!(" --grep {}", quote(&pattern))).unwrap_or_default();
    let since = time(window.since);
    let until = time(window.logs_end());
    format!("skep stack logs {} --since {since:.0} --until {until}{grep}", quote(stack))
}

/// The line with each match of the search highlighted.
fn marked(line: &str, wanted: &str) -> Html {
    if wanted.is_empty() {
        return html! { (line) };
    }
    // Lowering only ASCII keeps the positions.
    let lower = line.to_ascii_lowercase();
    let starts: Vec<usize> = lower.match_indices(&wanted.to_ascii_lowercase()).map(|(at, _)| at).collect();
    html! {
        (line[..starts.first().copied().unwrap_or(line.len())])
        @for (position, start) in starts.iter().enumerate() {
            @let end = start + wanted.len();
            mark { (line[*start..end]) }
            (line[end..starts.get(position + 1).copied().unwrap_or(line.len())])
        }
    }
}

/// A line without its colours and its end.
fn plain(line: &str) -> String {
    let mut parts = line.trim_end_matches(['\r', '\n']).split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let texts = parts.map(|part| part.split_once(|c: char| c.is_ascii_alphabetic()).map_or("", |(_, text)| text));
    std::iter::once(first)
        .chain(texts)
        .flat_map(str::chars)
        .filter(|c| !c.is_control() || *c == '\t')
        .take(LINE)
        .collect()
}
