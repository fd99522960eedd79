//! `skep logs`, and the flags that it shares with `skep service logs`.

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use jiff::Timestamp;
use skep_proto::units::{parse_signed_duration, parse_typed_duration};

use crate::client::{Client, encode, output, whole};
use crate::commands::history::logs::StackLogsFlags;
use crate::commands::project::{self, StackFlag, StackName};
use crate::commands::service::logs::LogsFlags;
use crate::commands::{history, service};

/// Flags that choose the lines of a log.
#[derive(Debug, Args)]
pub struct LogFlags {
    /// Print the attributes of each line
    #[arg(long)]
    pub details: bool,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only lines after a time, or after a relative time like 42m
    #[arg(long, default_value = "")]
    pub since: String,
    /// Number of lines from the end
    #[arg(short = 'n', long, default_value = "all")]
    pub tail: String,
    /// Print the time of each line
    #[arg(short, long)]
    pub timestamps: bool,
}

/// Print the logs of the application, of one of its services, or of a container
#[derive(Debug, Args)]
pub struct LogsCommand {
    #[command(flatten)]
    flags: LogFlags,
    /// Only lines before a time, or before a relative time like 42m
    #[arg(long, default_value = "")]
    until: String,
    /// Only lines that match a regular expression; (?i) before it ignores case
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true, conflicts_with = "details")]
    grep: Option<String>,
    #[command(flatten)]
    stack: StackFlag,
    /// A container, or a service of the Compose file here [default: all its services]
    #[arg(value_name = "NAME")]
    container: Option<String>,
}

impl LogFlags {
    /// The query of a request for a log. Only with `details` does it ask for attributes of lines.
    ///
    /// # Errors
    /// When a time is invalid.
    pub fn query(&self, until: &str, details: bool) -> anyhow::Result<String> {
        let now = Timestamp::now();
        Ok(format!(
            "stdout=1&stderr=1&follow={}&timestamps={}&details={}&tail={}&since={}&until={}",
            u8::from(self.follow),
            u8::from(self.timestamps),
            u8::from(details),
            encode(&self.tail),
            api_time("--since", &self.since, now)?,
            api_time("--until", until, now)?
        ))
    }
}

pub async fn run(command: LogsCommand, client: &Client) -> anyhow::Result<()> {
    let LogsCommand { flags, until, grep, stack, container } = command;
    let Some(container) = container else {
        ensure!(!flags.details, "--details needs the name of a container or a service");
        return history::logs::run(StackLogsFlags::new(StackName::of(stack), flags, until, grep), client).await;
    };
    if let Some(service) = project::service_for(client, &container, &stack).await? {
        return service::logs::run(LogsFlags::new(service, flags, until, grep), client).await;
    }
    ensure!(grep.is_none(), "--grep searches the logs of services, and {container} is none of this application");
    let query = flags.query(&until, flags.details)?;
    let path = format!("/containers/{}/logs?{query}", encode(&container));
    output::print(client.open(Method::GET, &path, &[], whole(Bytes::new())).await?).await
}

/// Converts a time to the form of the API, seconds since the epoch with nanoseconds. Accepts seconds, a time with or
/// without a zone, and a duration before now (moby `api/types/time.GetTimestamp`). The default zone is the client's.
pub fn api_time(flag: &str, text: &str, now: Timestamp) -> anyhow::Result<String> {
    if text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Ok(text.to_owned());
    }
    let at = if let Ok(at) = text.parse::<Timestamp>() {
        at
    } else if let Ok(local) = text.parse::<jiff::civil::DateTime>() {
        local.to_zoned_datetime(jiff::tz::TimeZone::system()).with_context(|| format!("{flag} {text}"))?.timestamp()
    } else {
        let ago = time_ago(text).with_context(|| {
            format!("{flag} {text}: write a time like 2026-01-02T15:04:05Z, or a duration like 42m or 3d")
        })?;
        now.checked_sub(ago).with_context(|| format!("{flag} {text} is too long ago"))?
    };
    // The API has no times before the epoch.
    let at = at.max(Timestamp::UNIX_EPOCH + jiff::SignedDuration::from_nanos(1));
    Ok(format!("{}.{:09}", at.as_second(), at.subsec_nanosecond()))
}

/// `2h` and `2 hours ago` are the same. `-2h` is in the future, as for Docker's client.
fn time_ago(text: &str) -> Option<jiff::SignedDuration> {
    let text = text.trim_end().strip_suffix("ago").unwrap_or(text).trim();
    parse_signed_duration(text).or_else(|| parse_typed_duration(text)?.try_into().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative_to_now() {
        let now = Timestamp::from_second(1000).unwrap();
        let read = |text: &str| api_time("--since", text, now);
        assert_eq!(read("").unwrap(), "");
        assert_eq!(read("12.5").unwrap(), "12.5");
        assert_eq!(read("1m30s").unwrap(), "910.000000000");
        assert_eq!(read("1970-01-01T00:00:07.5Z").unwrap(), "7.500000000");
        assert_eq!(api_time("--since", "2d", Timestamp::from_second(172_801).unwrap()).unwrap(), "1.000000000");
        assert_eq!(read("2 minutes ago").unwrap(), "880.000000000");
        assert_eq!(time_ago("2 days ago"), Some(jiff::SignedDuration::from_hours(48)));
        assert!(read("yesterday").is_err());
    }
}
