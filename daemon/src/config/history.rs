//! How much of the history of tasks the node keeps.

use std::time::Duration;

use skep_engine::history::Limits;
use skep_proto::units::{parse_size, parse_typed_duration};

use super::{Problems, Settings};

const MAX_KEEP: Duration = Duration::from_secs(365 * 86_400);
/// Some blocks of each of a few services.
const MIN_SIZE: u64 = 1 << 20;

pub(super) fn read(settings: &Settings, problems: &mut Problems) -> Limits {
    let mut limits = Limits::default();
    if let Some(text) = &settings.keep_logs {
        match parse_typed_duration(text).filter(|time| *time <= MAX_KEEP) {
            Some(time) => limits.keep = time,
            None => problems.0.push(format!("--keep-logs {text}: write a time from 0s to 365d, like 30d")),
        }
    }
    if let Some(text) = &settings.keep_logs_size {
        match parse_size(text).filter(|size| *size >= MIN_SIZE) {
            Some(size) => limits.size = size,
            None => problems.0.push(format!(
                "--keep-logs-size {text}: write a size of at least 1MiB, like 4GiB; --keep-logs 0s keeps no logs"
            )),
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_or_refused() {
        let read = |keep: &str, size: &str| {
            let settings =
                Settings { keep_logs: Some(keep.into()), keep_logs_size: Some(size.into()), ..Settings::default() };
            let mut problems = Problems::default();
            (read(&settings, &mut problems), problems.0.len())
        };
        assert_eq!(read("2d", "4GiB"), (Limits { keep: Duration::from_secs(2 * 86_400), size: 4 << 30 }, 0));
        assert_eq!(read("0s", "1m").1, 0);
        assert_eq!(read("2y", "10").1, 2);
    }
}
