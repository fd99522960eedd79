//! `deploy.x-schedule`: the repetition of a job.

use std::time::Duration;

use skep_proto::labels::{SCHEDULE_KEY, SCHEDULE_LABEL};
use skep_proto::model::schedule::Times;
use skep_proto::settings::{self, Setting};
use skep_proto::units::parse_typed_duration;

use crate::Problems;
use crate::decode::{boolean, entries, text, unknown_key};
use crate::stack::{Concurrency, Schedule};
use crate::yaml::{Node, Value};

/// Reads the times (`"0 3 * * *"`), or a mapping with further settings.
pub fn read(node: &Node, problems: &mut Problems) -> Option<Schedule> {
    let mut schedule = Schedule {
        times: String::new(),
        time_zone: String::new(),
        concurrency: Concurrency::Forbid,
        deadline: None,
        is_suspended: false,
    };
    let mut location = node.location;
    if let Value::Mapping(_) = node.value {
        for field in entries(node, "a schedule", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "times" => {
                    schedule.times = text(value, "times", problems);
                    location = value.location;
                }
                "timezone" => schedule.time_zone = text(value, "timezone", problems),
                "concurrency" => match text(value, "concurrency", problems).to_ascii_lowercase().as_str() {
                    "forbid" => {}
                    "replace" => schedule.concurrency = Concurrency::Replace,
                    "allow" => schedule.concurrency = Concurrency::Allow,
                    other => problems.add(value.location, format!("concurrency is forbid (skip the run), replace (end the earlier run) or allow (run both), not {other:?}")),
                },
                "deadline" => {
                    let text = text(value, "deadline", problems);
                    schedule.deadline = parse_typed_duration(&text).or_else(|| text.parse().ok().map(Duration::from_secs));
                    if schedule.deadline.is_none() {
                        problems.add(value.location, format!("deadline is a duration like 10s or 1m30s, not {text:?}"));
                    }
                }
                "suspend" => schedule.is_suspended = boolean(value, "suspend", problems),
                _ => {
                    let fields = settings::find(SCHEDULE_KEY).map(Setting::fields).unwrap_or_default();
                    unknown_key(field, "a schedule", &fields.iter().map(|(name, _)| *name).collect::<Vec<_>>(), problems);
                }
            }
        }
    } else {
        schedule.times = text(node, "a schedule", problems);
    }
    if let Some(stored) = settings::find(SCHEDULE_LABEL).and_then(|setting| setting.kind.normalised(&schedule.times)) {
        schedule.times = stored;
    }
    match Times::parse(&schedule.times) {
        Ok(_) => Some(schedule),
        Err(message) => {
            problems.add(location, message);
            None
        }
    }
}
