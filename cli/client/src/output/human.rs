//! Ids, durations and sizes in the form in which Docker prints them.

use std::time::Duration;

use jiff::Timestamp;
use skep_docker_json::time::human_duration;

/// Number of characters of a short id.
const SHORT: usize = 12;

/// The short form of an id, or all of it if `whole`.
pub fn short_id(id: &str, whole: bool) -> String {
    if whole { id.to_owned() } else { id.trim_start_matches("sha256:").chars().take(SHORT).collect() }
}

/// A number of seconds in words. A negative one, as between clocks that differ, counts as zero.
pub fn duration(seconds: i64) -> String {
    human_duration(Duration::from_secs(seconds.try_into().unwrap_or(0)))
}

/// The time since an RFC 3339 timestamp; empty when it is not one.
pub fn ago(rfc3339: &str, now: Timestamp) -> String {
    match rfc3339.parse::<Timestamp>() {
        Ok(at) => format!("{} ago", duration(now.as_second() - at.as_second())),
        Err(_) => String::new(),
    }
}

/// A size in decimal units with three digits (go-units, `HumanSizeWithPrecision`).
pub fn size(bytes: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB"];
    #[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    let text = if value >= 100.0 {
        format!("{value:.0}")
    } else if value >= 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.2}")
    };
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text };
    format!("{text}{}", units[unit])
}

/// A size in binary units with four digits (go-units, `BytesSize`).
pub fn binary_size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    #[expect(clippy::cast_precision_loss, reason = "four digits are shown")]
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    let digits = match value {
        1000.0.. => 0,
        100.0.. => 1,
        10.0.. => 2,
        _ => 3,
    };
    let text = format!("{value:.digits$}");
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text };
    format!("{text}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_printed_as_docker_prints_them() {
        assert_eq!([duration(-5), duration(130)], ["Less than a second", "2 minutes"]);
        let binary = [0, 1 << 20, 1_597_000, 25_275_000_000].map(binary_size);
        assert_eq!(binary, ["0B", "1MiB", "1.523MiB", "23.54GiB"]);
        assert_eq!([size(0), size(1499), size(133_000_000), size(4_260_000)], ["0B", "1.5kB", "133MB", "4.26MB"]);
    }
}
