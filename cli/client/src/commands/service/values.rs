//! Parses the values of flags.

use anyhow::{Context, bail};
use skep_docker_json::types::host_config::DeviceRequest;
use skep_docker_json::types::service::Ulimit;
use skep_proto::command_line;
use skep_proto::units::{parse_lenient_duration, parse_size};

/// Splits a line like a shell. In a line with an unclosed quote, quotes are ordinary characters.
pub fn words(line: &str) -> Vec<String> {
    command_line::split(line).unwrap_or_else(|| line.split_whitespace().map(str::to_owned).collect())
}

/// Converts CPUs to nano-CPUs.
pub fn nano_cpus(cpus: f64) -> i64 {
    #[expect(clippy::cast_possible_truncation, reason = "the daemon checks the range; the cast saturates")]
    let nano = (cpus * 1e9).round() as i64;
    nano
}

/// Parses a size, in bytes.
///
/// # Errors
/// When the text is invalid; the error names the flag.
pub fn bytes(flag: &str, text: Option<&String>) -> anyhow::Result<Option<i64>> {
    let Some(text) = text else { return Ok(None) };
    let bytes = parse_size(text).and_then(|bytes| i64::try_from(bytes).ok());
    bytes.map(Some).with_context(|| format!("{flag} {text}: write a size like 512M or 2G"))
}

/// Parses a duration, in nanoseconds.
///
/// # Errors
/// When the text is invalid; the error names the flag.
pub fn nanoseconds(flag: &str, text: Option<&String>) -> anyhow::Result<Option<i64>> {
    let Some(text) = text else { return Ok(None) };
    let nanos = parse_lenient_duration(text).and_then(|span| i64::try_from(span.as_nanos()).ok());
    nanos.map(Some).with_context(|| format!("{flag} {text}: write a duration like 10s or 1m30s"))
}

/// Parses `NAME=SOFT[:HARD]`.
///
/// # Errors
/// When the text is invalid.
pub fn ulimit(text: &str) -> anyhow::Result<Ulimit> {
    let wrong = || format!("--ulimit {text}: write NAME=SOFT[:HARD], like nofile=1024:2048");
    let (name, limits) = text.split_once('=').with_context(wrong)?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let soft: i64 = soft.parse().with_context(wrong)?;
    let hard: i64 = hard.parse().with_context(wrong)?;
    if hard != -1 && (soft > hard || soft == -1) {
        bail!("--ulimit {text}: the soft limit is above the hard one");
    }
    Ok(Ulimit { name: name.to_owned(), soft, hard })
}

/// Parses `HOST[:CONTAINER[:ACCESS]]`; an access alone may follow the first path.
///
/// # Errors
/// When the text is invalid.
pub fn device(text: &str) -> anyhow::Result<DeviceRequest> {
    let is_access = |text: &str| !text.is_empty() && text.chars().all(|letter| "rwm".contains(letter));
    let (host, container, access) = match text.split(':').collect::<Vec<_>>()[..] {
        [host] => (host, host, "rwm"),
        [host, access] if is_access(access) => (host, host, access),
        [host, container] => (host, container, "rwm"),
        [host, container, access] if is_access(access) => (host, container, access),
        _ => bail!("invalid device specification: {text}"),
    };
    Ok(DeviceRequest {
        path_on_host: host.into(),
        path_in_container: container.into(),
        cgroup_permissions: access.into(),
    })
}
