//! Times and durations in Docker's formats.

use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::units::parse_duration;

/// Go's zero time, which means "never".
pub const ZERO: &str = "0001-01-01T00:00:00Z";

/// RFC 3339 in UTC, with a fraction only when there is one.
pub fn rfc3339(at: Timestamp) -> String {
    i64::try_from(at.0)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .map_or_else(|| ZERO.to_owned(), |t| t.to_string())
}

/// RFC 3339, or Go's zero time.
pub fn rfc3339_or_zero(at: Option<Timestamp>) -> String {
    at.map_or_else(|| ZERO.to_owned(), rfc3339)
}

/// RFC 3339 in UTC with nine digits of fraction, the format of timestamps in logs. `nanos` counts from the Unix epoch.
pub fn log_timestamp(nanos: u64) -> String {
    let seconds = i64::try_from(nanos / 1_000_000_000).unwrap_or(i64::MAX);
    let fraction = nanos % 1_000_000_000;
    let whole = jiff::Timestamp::from_second(seconds).map_or_else(|_| ZERO.to_owned(), |t| t.to_string());
    format!("{}.{fraction:09}Z", whole.trim_end_matches('Z'))
}

/// Parses the format of [`log_timestamp`] into nanoseconds since the Unix epoch.
pub fn parse_log_timestamp(text: &str) -> Option<u64> {
    let at: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(at.as_nanosecond()).ok()
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("invalid value for time: {text}")]
    Invalid { text: String },
}

/// Parses `since` and `until` of a query into nanoseconds: seconds with an optional fraction, or RFC 3339. `None` for
/// an empty text or 0.
///
/// # Errors
/// A message with the text, for any other format.
pub fn parse_time(text: &str) -> Result<Option<u64>, TimeError> {
    if text.is_empty() {
        return Ok(None);
    }
    let wrong = || TimeError::Invalid { text: text.to_owned() };
    if text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let seconds: u64 = seconds.parse().map_err(|_| wrong())?;
        let fraction = format!("{fraction:0<9}");
        let nanos: u64 = fraction.get(..9).and_then(|f| f.parse().ok()).ok_or_else(wrong)?;
        let total = seconds.checked_mul(1_000_000_000).and_then(|s| s.checked_add(nanos)).ok_or_else(wrong)?;
        return Ok((total > 0).then_some(total));
    }
    parse_log_timestamp(text).map(Some).ok_or_else(wrong)
}

/// Parses a time as [`parse_time`] does, or Go's duration before `now` (`1h30m`).
///
/// # Errors
/// A message with the text, for any other format.
pub fn parse_past_time(text: &str, now: Timestamp) -> Result<Timestamp, TimeError> {
    if let Some(span) = parse_duration(text)
        && text != "0"
    {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        return Ok(Timestamp(now.0.saturating_sub(millis)));
    }
    Ok(Timestamp(parse_time(text)?.unwrap_or(0) / 1_000_000))
}

/// Converts to Go's `time.Duration`.
pub fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// A duration as `docker ps` shows it (`units.HumanDuration`).
pub fn human_duration(span: Duration) -> String {
    let seconds = span.as_secs();
    let minutes = seconds / 60;
    let hours = seconds.saturating_add(1800) / 3600;
    match () {
        () if seconds < 1 => "Less than a second".into(),
        () if seconds == 1 => "1 second".into(),
        () if seconds < 60 => format!("{seconds} seconds"),
        () if minutes == 1 => "About a minute".into(),
        () if minutes < 60 => format!("{minutes} minutes"),
        () if hours == 1 => "About an hour".into(),
        () if hours < 48 => format!("{hours} hours"),
        () if hours < 24 * 7 * 2 => format!("{} days", hours / 24),
        () if hours < 24 * 30 * 2 => format!("{} weeks", hours / 24 / 7),
        () if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        () => format!("{} years", seconds / 3600 / 24 / 365),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_have_the_form_that_go_writes() {
        assert_eq!(rfc3339(Timestamp(1_795_216_777_876)), "2026-11-20T23:19:37.876Z");
        assert_eq!(rfc3339(Timestamp(1_795_216_777_000)), "2026-11-20T23:19:37Z");
        assert_eq!(log_timestamp(1_795_216_777_000_000_005), "2026-11-20T23:19:37.000000005Z");
    }

    #[test]
    fn moments_are_seconds_or_rfc3339() {
        assert_eq!(parse_time("12.5"), Ok(Some(12_500_000_000)));
        assert_eq!(parse_time("0"), Ok(None));
        assert_eq!(parse_time("1970-01-01T00:00:01Z"), Ok(Some(1_000_000_000)));
        assert!(parse_time("yesterday").is_err());
    }

    #[test]
    fn a_past_time_is_a_duration_before_now_or_a_time() {
        let now = Timestamp(10_000_000);
        assert_eq!(parse_past_time("1h30m", now), Ok(Timestamp(4_600_000)));
        assert_eq!(parse_past_time("1.5s", now), Ok(Timestamp(9_998_500)));
        assert_eq!(parse_past_time("12", now), Ok(Timestamp(12_000)));
        assert_eq!(parse_past_time("1970-01-01T00:00:01Z", now), Ok(Timestamp(1000)));
        assert!(parse_past_time("1d", now).is_err() && parse_past_time("soon", now).is_err());
    }

    /// go-units rounds to the nearest hour, and derives days, weeks and months from that. Years are not rounded.
    #[test]
    fn durations_are_rounded_as_by_docker() {
        let minute = 60;
        let hour = 3600;
        let day = 86_400;
        for (seconds, words) in [
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (119, "About a minute"),
            (hour - 1, "59 minutes"),
            (hour + 29 * minute, "About an hour"),
            (hour + 30 * minute, "2 hours"),
            (2 * day - 31 * minute, "47 hours"),
            (2 * day - 30 * minute, "2 days"),
            (3 * day - 30 * minute, "3 days"),
            (14 * day - 30 * minute, "2 weeks"),
            (60 * day - 30 * minute, "2 months"),
            (720 * day, "24 months"),
            (3 * 365 * day - 1, "2 years"),
        ] {
            assert_eq!(human_duration(Duration::from_secs(seconds)), words, "{seconds} s");
        }
    }

    proptest! {
        #[test]
        fn a_log_timestamp_is_parsed_unchanged(nanos in 0u64..4_000_000_000_000_000_000) {
            prop_assert_eq!(parse_log_timestamp(&log_timestamp(nanos)), Some(nanos));
        }

        #[test]
        fn arbitrary_times_never_panic(text in ".{0,40}", secs: u64, at: u64) {
            let _ = parse_time(&text);
            let _ = parse_past_time(&text, Timestamp(at));
            let _ = human_duration(Duration::from_secs(secs));
            let _ = rfc3339(Timestamp(at));
        }
    }
}
