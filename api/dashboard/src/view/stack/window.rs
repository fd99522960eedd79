//! The part of the past that the page of a stack shows.

use serde::Deserialize;
use skep_proto::model::Timestamp;
use skep_proto::model::history::{HistoryQuery, LOAD_STEP_SECONDS};

const HOUR: u64 = 3_600_000;
/// The choices of the menu, in hours.
pub const LENGTHS: [(u64, &str); 4] = [(1, "1 hour"), (6, "6 hours"), (24, "1 day"), (168, "7 days")];
/// The most points of a graph.
const POINTS: u64 = 168;

/// The query of the page's address. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Choice {
    pub hours: Option<u64>,
    /// The end of the axis; `None` for now.
    pub until: Option<u64>,
    /// The end of the logs; `None` for that of the axis.
    pub at: Option<u64>,
    /// Only lines with this text, whatever its case.
    pub q: String,
}

#[derive(Debug, Clone)]
pub struct Window {
    pub choice: Choice,
    pub hours: u64,
    pub since: u64,
    pub until: u64,
    now: u64,
}

impl Window {
    /// Without a choice it is a day, or less for a stack that was `created` since.
    pub fn new(choice: Choice, created: Timestamp, now: Timestamp) -> Self {
        let enough = [1, 6].into_iter().find(|hours| now.0.saturating_sub(created.0) <= hours * HOUR);
        let hours = choice.hours.or(enough).unwrap_or(24).clamp(1, 365 * 24);
        let until = choice.until.map_or(now.0, |until| until.min(now.0));
        Self { hours, since: until.saturating_sub(hours * HOUR), until, now: now.0, choice }
    }

    pub fn contains(&self, at: u64) -> bool {
        (self.since..=self.until).contains(&at)
    }

    pub fn logs_end(&self) -> u64 {
        self.choice.at.map_or(self.until, |at| at.clamp(self.since, self.until))
    }

    pub fn pattern(&self) -> Option<String> {
        (!self.choice.q.is_empty()).then(|| format!("(?i){}", regex::escape(&self.choice.q)))
    }

    pub fn step_seconds(&self) -> u64 {
        (self.hours * 3600 / POINTS).next_multiple_of(LOAD_STEP_SECONDS)
    }

    pub fn query(&self, stack: &str, until: u64) -> HistoryQuery {
        HistoryQuery {
            stacks: vec![stack.to_owned()],
            since: Some(self.since * 1_000_000),
            // The clock of a node may be ahead.
            until: (until < self.now).then(|| until * 1_000_000),
            ..HistoryQuery::default()
        }
    }

    /// The place of a time on the axis, from 0 to 1000.
    pub fn place(&self, at: u64) -> u64 {
        (at.clamp(self.since, self.until) - self.since) * 1000 / (self.until - self.since).max(1)
    }

    pub fn time(&self, place: u64) -> u64 {
        self.since + (self.until - self.since) * place / 1000
    }

    /// The address of the logs that lead up to a time. The axis moves if it does not have that time.
    pub fn link_to_logs(&self, at: u64) -> String {
        let until = if self.contains(at) { self.choice.until } else { self.end(at + self.hours * HOUR / 2) };
        self.link(self.hours, until, Some(at)) + "#logs"
    }

    /// The address of an axis of another length, around the chosen time.
    pub fn link_to_length(&self, hours: u64) -> String {
        let until = self.choice.at.map_or(self.choice.until, |_| self.end(self.logs_end() + hours * HOUR / 2));
        self.link(hours, until, self.choice.at)
    }

    pub fn link_to_earlier(&self) -> String {
        self.link(self.hours, Some(self.since), None)
    }

    pub fn link_to_later(&self) -> Option<String> {
        (self.until < self.now).then(|| self.link(self.hours, self.end(self.until + self.hours * HOUR), None))
    }

    fn end(&self, until: u64) -> Option<u64> {
        (until < self.now).then_some(until)
    }

    fn link(&self, hours: u64, until: Option<u64>, at: Option<u64>) -> String {
        let mut query = url::form_urlencoded::Serializer::new(String::new());
        for (name, value) in [("hours", Some(hours)), ("until", until), ("at", at)] {
            query.extend_pairs(value.map(|value| (name, value.to_string())));
        }
        query.extend_pairs((!self.choice.q.is_empty()).then_some(("q", &self.choice.q)));
        format!("?{}", query.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_choice_gives_an_axis_that_ends_by_now() {
        let now = Timestamp(1_800_000_000_000);
        for extreme in [0, 1, u64::MAX] {
            let choice = Choice { hours: Some(extreme), until: Some(extreme), at: Some(extreme), q: "a&b".into() };
            let window = Window::new(choice, now, now);
            assert!(window.since <= window.logs_end() && window.logs_end() <= window.until && window.until <= now.0);
            assert!(window.place(extreme) <= 1000);
            assert!(window.query("shop", window.logs_end()).check().is_ok());
            assert!(window.link_to_length(1).ends_with("&q=a%26b"));
        }
    }

    #[test]
    fn the_axis_moves_only_for_a_time_that_it_does_not_have() {
        let window = Window::new(Choice { hours: Some(2), ..Choice::default() }, Timestamp(0), Timestamp(10 * HOUR));
        assert_eq!(window.link_to_logs(9 * HOUR), format!("?hours=2&at={}#logs", 9 * HOUR));
        assert_eq!(window.link_to_logs(HOUR), format!("?hours=2&until={}&at={HOUR}#logs", 2 * HOUR));
        assert_eq!((window.place(9 * HOUR), window.link_to_later()), (500, None));
    }
}
