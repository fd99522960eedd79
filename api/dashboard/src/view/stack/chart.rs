//! Releases, failures, requests, CPU and memory on one time axis. A click on a graph shows the logs that lead up to that time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};
use skep_proto::model::Timestamp;
use skep_proto::model::history::{RequestSeries, StepLoad};
use skep_proto::model::traffic::{BOUNDS, Counts};
use skep_proto::quantity::{bytes, count};

use super::{Past, Window, releases, short};
use crate::view::clock;

/// Services with a line of their own: those that used the most memory.
const LINES: usize = 6;
/// Parts of a graph that are links.
const COLUMNS: u64 = 50;
/// The longest latency in milliseconds that the gateway's histogram resolves.
const SLOWEST: u64 = BOUNDS[BOUNDS.len() - 1];

/// Its class in the style sheet, and its values by the beginning of each step.
type Line = (String, BTreeMap<u64, u64>);

pub fn section(past: &Past) -> Html {
    let window = &past.window;
    let all = past.load.as_ref().map(|load| load.services.iter().collect::<Vec<_>>()).unwrap_or_default();
    let mut services = all.clone();
    services.sort_by_cached_key(|(_, series)| Reverse(series.values().map(|load| load.memory).max()));
    services.truncate(LINES);
    services.sort_by_key(|(name, _)| *name);
    let lines = |value: fn(&StepLoad) -> u64| {
        let values = services.iter().map(|(_, series)| series.iter().map(|(at, load)| (*at, value(load))).collect());
        (0..).map(|index| format!("s{index}")).zip(values).collect::<Vec<_>>()
    };
    html! {
        section #timeline aria-label="Timeline" {
            div.lane { span { "Releases" } (release_marks(past)) }
            div.lane { span { "Failures" } (failure_marks(past)) }
            (requests(past))
            (graph(window, "CPU", &lines(|load| load.cpu), |most| format!("{} %", most.div_ceil(10).max(1))))
            (graph(window, "Memory", &lines(|load| load.memory), bytes))
            div.lane { span {} div.axis { @for place in [0, 500, 1000] { (clock(Timestamp(window.time(place)))) } } }
            div.lane { span {} p.key {
                @for (index, (name, _)) in services.iter().enumerate() { span.{ "s" (index) } { (short(&past.stack, name)) } " " }
                @if all.len() > LINES { span.quiet { "and " (count(all.len() - LINES, "smaller service")) } }
                @if let Err(error) = &past.load { span.error { (error) } }
                @else if all.is_empty() { span.quiet { "No measurements in this time. Nodes store one every five minutes." } }
            } }
        }
    }
}

/// Of all routes of the stack together; nothing for a stack without requests.
fn requests(past: &Past) -> Html {
    let window = &past.window;
    let mut sums = RequestSeries::new();
    for (at, counts) in past.load.iter().flat_map(|load| load.requests.values()).flatten() {
        sums.entry(*at).or_default().add(counts);
    }
    let line = |class: &str, value: &dyn Fn(u64, &Counts) -> u64| {
        [(class.to_owned(), sums.iter().map(|(at, counts)| (*at, value(*at, counts))).collect())]
    };
    // The last step has not ended yet.
    let seconds = |at: u64| (window.until / 1000).saturating_sub(at).clamp(60, window.step_seconds());
    let hourly = line("total", &|at, counts| counts.requests().saturating_mul(3600) / seconds(at));
    let has_errors = sums.values().any(|counts| counts.failures() > 0);
    let errors = line(if has_errors { "errors" } else { "total" }, &|_, counts| {
        counts.failures().saturating_mul(1000).div_ceil(counts.requests().max(1))
    });
    let latency = line("total", &|_, counts| counts.usual_latency().unwrap_or(SLOWEST + 1));
    let slowest = past.load.as_ref().map(|load| load.slowest()).unwrap_or_default();
    html! { @if !sums.is_empty() {
        (graph(window, "Requests", &hourly, |most| format!("{} a minute", most.div_ceil(60))))
        (graph(window, "Errors (5xx)", &errors, |most| format!("{} %", most.div_ceil(10))))
        (graph(window, "Latency (95 %)", &latency, |most| if most > SLOWEST { "over 10 s".into() } else { format!("{most} ms") }))
        @if !slowest.is_empty() { div.lane { span { "Slowest pages" } p {
            @for (service, slow) in slowest.iter().take(LINES) {
                code title=(short(&past.stack, service)) { (slow.path) } " " (format!("{:.1} s", slow.millis as f64 / 1000.0)) br;
            }
        } } }
    } }
}

fn percent(place: u64) -> String {
    format!("{}.{}%", place / 10, place % 10)
}

fn release_marks(past: &Past) -> Html {
    let timed = past.revisions.iter().flatten().map(|revision| (revision, releases::time(revision).0));
    html! {
        svg.marks { @for (revision, at) in timed.filter(|(_, at)| past.window.contains(*at)) {
            a href={ "#release-" (revision.number) } {
                title { (releases::title(revision)) }
                circle.bad[revision.failed] cx=(percent(past.window.place(at))) cy="12" r="9" {}
                text x=(percent(past.window.place(at))) y="16" { (revision.number) }
            }
        } }
    }
}

fn failure_marks(past: &Past) -> Html {
    // The number and the last time of those that would cover each other.
    let mut places: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for failure in past.failures.iter().flat_map(|found| &found.failures) {
        let (number, last) = places.entry(past.window.place(failure.at.0) / 5 * 5).or_default();
        *number = number.saturating_add(failure.repeats).saturating_add(1);
        *last = failure.at.0;
    }
    html! {
        svg.marks { @for (place, (number, last)) in places {
            a href=(past.window.link_to_logs(last)) {
                title { (number) @if number == 1 { " failure" } @else { " failures" } }
                line.bad x1=(percent(place)) x2=(percent(place)) y1="4" y2="20" {}
            }
        } }
    }
}

fn graph(window: &Window, name: &str, lines: &[Line], unit: fn(u64) -> String) -> Html {
    let most = lines.iter().flat_map(|(_, series)| series.values()).copied().max();
    html! {
        div.lane {
            span { (name) @if let Some(most) = most { small { "up to " (unit(most)) } } }
            svg.lines viewBox="0 0 1000 100" preserveAspectRatio="none" role="img" aria-label=(name) {
                @for (class, series) in lines { path.(class) d=(path(window, series, most.unwrap_or(0))) {} }
                @if window.choice.at.is_some() { @let x = window.place(window.logs_end()); line x1=(x) x2=(x) y1="0" y2="100" {} }
                @for column in 0..COLUMNS {
                    @let x = column * 1000 / COLUMNS;
                    @let width = 1000 / COLUMNS;
                    a href=(window.link_to_logs(window.time(x + width))) tabindex="-1" { rect x=(x) width=(width) height="100" {} }
                }
            }
        }
    }
}

/// From the top, with a margin for the width of the line.
fn height(value: u64, most: u64) -> u128 {
    98 - u128::from(value) * 94 / u128::from(most.max(1))
}

/// A level stroke for each step. It has a gap where no task ran.
fn path(window: &Window, series: &BTreeMap<u64, u64>, most: u64) -> String {
    let step = window.step_seconds();
    let mut reached = None;
    let place = |seconds: u64| window.place(seconds.saturating_mul(1000));
    let stroke = |(start, value): (&u64, &u64)| {
        let end = start.saturating_add(step);
        let begin = if reached.replace(end) == Some(*start) { "V".to_owned() } else { format!("M{} ", place(*start)) };
        format!("{begin}{}H{}", height(*value, most), place(end))
    };
    series.iter().map(stroke).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::stack::Choice;

    #[test]
    fn a_line_has_a_gap_where_no_task_ran() {
        let window = Window::new(Choice { hours: Some(1), ..Choice::default() }, Timestamp(0), Timestamp(3_600_000));
        assert_eq!(path(&window, &[(0, 0), (300, 10), (1800, 5)].into(), 10), "M0 98H83V4H166M500 51H583");
    }
}
