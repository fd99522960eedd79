//! The value of `--publish` of plain containers: `[IP:][HOST[-HOST]:]CONTAINER[-CONTAINER][/PROTOCOL]`
//! (docker/go-connections `nat.ParsePortSpec`).

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use skep_docker_json::types::container::PortBinding;

/// Adds the published ports in `text` to the Engine API's `PortBindings`.
///
/// # Errors
/// When the text is invalid.
pub fn publish(bindings: &mut BTreeMap<String, Option<Vec<PortBinding>>>, text: &str) -> anyhow::Result<()> {
    let (rest, protocol) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    ensure!(["tcp", "udp", "sctp"].contains(&protocol), "invalid proto: {protocol}");
    let (rest, container) = rest.rsplit_once(':').unwrap_or(("", rest));
    let (ip, host) = match rest.rsplit_once(':') {
        Some((ip, host)) => (ip.trim_start_matches('[').trim_end_matches(']'), host),
        None => ("", rest),
    };
    let wrong = || format!("invalid port specification: {text:?}");
    let PortRange { low: first, high: last } = range(container).with_context(wrong)?;
    let count = last - first;
    let hosts = if host.is_empty() { None } else { Some(range(host).with_context(wrong)?) };
    for offset in 0..=count {
        let host_port = match hosts {
            None => String::new(),
            Some(PortRange { low, high }) if high - low == count => (low + offset).to_string(),
            // One container port with a range of host ports: the daemon chooses.
            Some(PortRange { low, high }) if count == 0 => format!("{low}-{high}"),
            Some(_) => bail!("invalid ranges specified for container and host Ports: {container} and {host}"),
        };
        let list = bindings.entry(format!("{}/{protocol}", first + offset)).or_default();
        list.get_or_insert_default().push(PortBinding { host_ip: ip.to_owned(), host_port });
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct PortRange {
    low: u16,
    high: u16,
}

/// Parses `80` or `80-90`.
fn range(text: &str) -> anyhow::Result<PortRange> {
    let (low, high) = text.split_once('-').unwrap_or((text, text));
    let low: u16 = low.parse()?;
    let high: u16 = high.parse()?;
    ensure!(0 < low && low <= high, "invalid range specified for port: {text}");
    Ok(PortRange { low, high })
}

/// Parses `--expose`: names like `80/tcp`, one for each port of a range.
///
/// # Errors
/// When the text is invalid.
pub fn exposed(text: &str) -> anyhow::Result<Vec<String>> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let PortRange { low, high } = range(ports).with_context(|| format!("invalid range format for --expose: {text}"))?;
    Ok((low..=high).map(|port| format!("{port}/{protocol}")).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(text: &str) -> anyhow::Result<Value> {
        let mut bindings = BTreeMap::new();
        publish(&mut bindings, text).map(|()| json!(bindings))
    }

    #[test]
    fn ports_are_parsed_as_docker_parses_them() {
        let one = |ip: &str, host: &str| json!([{"HostIp": ip, "HostPort": host}]);
        assert_eq!(read("80").unwrap(), json!({"80/tcp": one("", "")}));
        assert_eq!(read("8080:80/udp").unwrap(), json!({"80/udp": one("", "8080")}));
        assert_eq!(read("127.0.0.1::80").unwrap(), json!({"80/tcp": one("127.0.0.1", "")}));
        assert_eq!(read("[::1]:1:2").unwrap(), json!({"2/tcp": one("::1", "1")}));
        assert_eq!(read("8000-8001:80-81").unwrap(), json!({"80/tcp": one("", "8000"), "81/tcp": one("", "8001")}));
        assert_eq!(read("8000-8009:80").unwrap(), json!({"80/tcp": one("", "8000-8009")}));
        for wrong in ["", "x", "0", "80/x", "8000-8001:80-82", "2-1", "70000"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
