//! Schedules of jobs.
//!
//! A schedule is stored in labels of the job's service, so that every client can set and show it. [`SCHEDULE_LABEL`] has the
//! times. The other labels specify what happens if the previous run is still running, or if a run was missed.

use std::time::Duration;

use super::Labels;
use crate::labels::{CONCURRENCY_LABEL, DEADLINE_LABEL, SCHEDULE_LABEL, SUSPENDED_LABEL, ZONE_LABEL};
use crate::settings::{self, SettingError, Value};

/// All labels of a schedule. A change to any of them applies to later runs.
pub const LABELS: [&str; 5] = [SCHEDULE_LABEL, ZONE_LABEL, CONCURRENCY_LABEL, DEADLINE_LABEL, SUSPENDED_LABEL];

/// The schedule of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// In the format of [`Times::parse`].
    pub times: String,
    /// IANA name; empty for UTC.
    pub time_zone: String,
    pub concurrency: Concurrency,
    /// How late a missed run still starts (a single one, however many were missed); `None` for no limit.
    pub deadline: Option<Duration>,
    pub is_suspended: bool,
}

/// What happens when a run is due while the previous one is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Concurrency {
    /// The new run is skipped.
    #[default]
    Forbid,
    /// The previous run is ended.
    Replace,
    /// Both run at the same time.
    Allow,
}

/// The times of a schedule: the allowed values of each field, as bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// 0 to 59.
    pub minutes: u64,
    /// 0 to 23.
    pub hours: u64,
    /// Days of the month, 1 to 31.
    pub days: u64,
    /// 1 to 12.
    pub months: u64,
    /// Days of the week, 0 (Sunday) to 6.
    pub weekdays: u64,
    /// Whether both kinds of days are restricted, so that either may match (crontab(5)).
    pub either_day: bool,
}

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(
        "a schedule has five fields (minute, hour, day, month, day of week), like \"0 3 * * *\", or is @hourly, \
         @daily, @weekly, @monthly or @yearly, not {text:?}"
    )]
    FieldCount { text: String },
    #[error(
        "@every needs minutes or hours that divide an hour or a day evenly, like 15m or 6h, not {text:?}: use the \
         five fields instead"
    )]
    Every { text: String },
    #[error("the {what} of a schedule is a number from {least} to {most}, a range, a step or *, not {field:?}")]
    Field { what: &'static str, least: u32, most: u32, field: String },
    #[error("the time zone {name:?} is not known: name one like \"Europe/Berlin\", or leave it out for UTC")]
    UnknownZone { name: String },
    #[error("the schedule {times:?} names a day that never comes")]
    NeverDue { times: String },
}

impl Times {
    /// Parses five fields, or a name like `@daily`. A field has numbers, names, `*` or `?`, ranges `1-5`, steps `*/15`,
    /// and lists of them.
    ///
    /// # Errors
    /// The invalid field and the expected format.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        if let Some(every) = text.trim().strip_prefix("@every ") {
            return parse_every(every.trim());
        }
        let text = match text.trim() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            other => other,
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields.as_slice() else {
            return Err(ScheduleError::FieldCount { text: text.to_owned() });
        };
        let weekdays = bits(weekday, "day of week", 0, 7, &WEEKDAYS, 0)?;
        Ok(Self {
            minutes: bits(minute, "minute", 0, 59, &[], 0)?,
            hours: bits(hour, "hour", 0, 23, &[], 0)?,
            days: bits(day, "day", 1, 31, &[], 0)?,
            months: bits(month, "month", 1, 12, &MONTHS, 1)?,
            // Both 0 and 7 are Sunday.
            weekdays: (weekdays | weekdays >> 7) & 0x7f,
            either_day: !is_open(day) && !is_open(weekday),
        })
    }
}

/// Whether a day field allows every day. `*/2` does not (robfig/cron `parser.go`, which Kubernetes uses).
fn is_open(field: &str) -> bool {
    field.split(',').any(|part| matches!(part, "*" | "?" | "*/1" | "?/1"))
}

/// Parses `@every 15m`. The interval must divide an hour or a day evenly, and counts from its start. Other intervals
/// cannot be expressed as times of day.
fn parse_every(text: &str) -> Result<Times, ScheduleError> {
    let wrong = || ScheduleError::Every { text: text.to_owned() };
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?);
    let number: u32 = number.parse().map_err(|_| wrong())?;
    let minutes = match unit {
        "m" | "m0s" => number,
        "h" | "h0m" | "h0m0s" => number.checked_mul(60).ok_or_else(wrong)?,
        _ => return Err(wrong()),
    };
    match minutes {
        1..60 if 60 % minutes == 0 => Times::parse(&format!("*/{minutes} * * * *")),
        60..=1440 if minutes % 60 == 0 && 1440 % minutes == 0 => match minutes / 60 {
            24 => Times::parse("0 0 * * *"),
            hours => Times::parse(&format!("0 */{hours} * * *")),
        },
        _ => Err(wrong()),
    }
}

/// The bits of one field. `names` stand for numbers from `first_name`.
fn bits(
    field: &str,
    what: &'static str,
    least: u32,
    most: u32,
    names: &[&str],
    first_name: u32,
) -> Result<u64, ScheduleError> {
    let wrong = || ScheduleError::Field { what, least, most, field: field.to_owned() };
    let number = |text: &str| {
        let lower = text.to_ascii_lowercase();
        let named = names.iter().zip(first_name..).find(|(name, _)| **name == lower).map(|(_, number)| number);
        named.or_else(|| text.parse().ok()).filter(|n| (least..=most).contains(n))
    };
    let mut all = 0;
    for part in field.split(',') {
        let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let step: u32 = step.map_or(Ok(1), str::parse).ok().filter(|step| *step > 0).ok_or_else(wrong)?;
        let (first, last) = match range.split_once('-') {
            _ if matches!(range, "*" | "?") => (least, most),
            Some((first, last)) => (number(first).ok_or_else(wrong)?, number(last).ok_or_else(wrong)?),
            None => {
                let first = number(range).ok_or_else(wrong)?;
                // `5/15` starts at 5.
                (first, if part.contains('/') { most } else { first })
            }
        };
        if first > last {
            return Err(wrong());
        }
        all |= (first..=last).step_by(usize::try_from(step).unwrap_or(usize::MAX)).fold(0, |bits, n| bits | 1 << n);
    }
    Ok(all)
}

impl Schedule {
    /// Adds the schedule to `labels`.
    pub fn write(&self, labels: &mut Labels) {
        labels.insert(SCHEDULE_LABEL.to_owned(), self.times.clone());
        if !self.time_zone.is_empty() {
            labels.insert(ZONE_LABEL.to_owned(), self.time_zone.clone());
        }
        let word = match self.concurrency {
            Concurrency::Forbid => None,
            Concurrency::Replace => Some("replace"),
            Concurrency::Allow => Some("allow"),
        };
        if let Some(word) = word {
            labels.insert(CONCURRENCY_LABEL.to_owned(), word.to_owned());
        }
        if let Some(deadline) = self.deadline {
            labels.insert(DEADLINE_LABEL.to_owned(), deadline.as_secs().to_string());
        }
        if self.is_suspended {
            labels.insert(SUSPENDED_LABEL.to_owned(), "true".to_owned());
        }
    }

    /// Parses the schedule in `labels`.
    ///
    /// # Errors
    /// The invalid label and the expected format. [`Times::parse`] checks the times.
    pub fn read(labels: &Labels) -> Result<Option<Self>, ScheduleError> {
        let Some(times) = labels.get(SCHEDULE_LABEL) else { return Ok(None) };
        let concurrency = match settings::read(labels, CONCURRENCY_LABEL)? {
            Some(Value::Text("replace")) => Concurrency::Replace,
            Some(Value::Text("allow")) => Concurrency::Allow,
            _ => Concurrency::Forbid,
        };
        let deadline = settings::read(labels, DEADLINE_LABEL)?.and_then(Value::duration);
        let is_suspended = settings::read(labels, SUSPENDED_LABEL)? == Some(Value::Flag(true));
        Ok(Some(Self {
            times: times.clone(),
            time_zone: labels.get(ZONE_LABEL).cloned().unwrap_or_default(),
            concurrency,
            deadline,
            is_suspended,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_as_in_cron() {
        let times = Times::parse("*/15 3,5-6 * jan-MAR 1-5").unwrap();
        assert_eq!((times.minutes, times.hours), (1 | 1 << 15 | 1 << 30 | 1 << 45, 1 << 3 | 1 << 5 | 1 << 6));
        assert_eq!((times.months, times.weekdays, times.either_day), (0b1110, 0b11_1110, false));
        assert_eq!(Times::parse("0 0 1 * 7").map(|t| (t.weekdays, t.either_day)), Ok((1, true)));
        assert_eq!(Times::parse("@daily"), Times::parse("0 0 * * *"));
        assert_eq!(Times::parse("0 0 ? * 1"), Times::parse("0 0 * * 1"));
        // A step restricts the days, so either kind of day may match.
        let either = |text| Times::parse(text).map(|t| t.either_day);
        assert_eq!(
            [either("0 0 */2 * 1"), either("0 0 */1 * 1"), either("0 0 1,* * 1")],
            [Ok(true), Ok(false), Ok(false)]
        );
        assert_eq!(Times::parse("@every 15m"), Times::parse("*/15 * * * *"));
        assert_eq!(Times::parse("@every 6h"), Times::parse("0 */6 * * *"));
        assert_eq!(Times::parse("@every 24h"), Times::parse("@daily"));
        assert_eq!(Times::parse("50/5 * * * *").map(|t| t.minutes), Ok(1 << 50 | 1 << 55));
        for wrong in [
            "",
            "* * * *",
            "60 * * * *",
            "* 24 * * *",
            "* * 0 * *",
            "5-1 * * * *",
            "*/0 * * * *",
            "a * * * *",
            "1- * * * *",
            "@never",
            "@every 7m",
            "@every 90m",
            "@every 1s",
            "@every ",
            "99999999999 * * * *",
        ] {
            assert!(Times::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_written_schedule_can_be_read() {
        let schedule = Schedule {
            times: "0 3 * * *".into(),
            time_zone: "Europe/Berlin".into(),
            concurrency: Concurrency::Replace,
            deadline: Some(Duration::from_secs(60)),
            is_suspended: true,
        };
        let mut labels = Labels::new();
        assert_eq!(Schedule::read(&labels), Ok(None));
        schedule.write(&mut labels);
        assert_eq!(Schedule::read(&labels), Ok(Some(schedule)));
        labels.insert(CONCURRENCY_LABEL.to_owned(), "allow".to_owned());
        assert_eq!(Schedule::read(&labels).unwrap().unwrap().concurrency, Concurrency::Allow);
        labels.insert(CONCURRENCY_LABEL.to_owned(), "queue".to_owned());
        assert!(Schedule::read(&labels).unwrap_err().to_string().contains("forbid, replace or allow"));
    }
}
