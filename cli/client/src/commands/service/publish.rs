//! Parses the value of `--publish` of services.

use anyhow::{Context, bail, ensure};
use skep_docker_json::types::service::PortConfig;

/// Parses `[PUBLISHED:]TARGET[/PROTOCOL]`, with ranges of ports, or `published=…,target=…,protocol=…,mode=…,host_ip=…`.
///
/// # Errors
/// When the text is invalid.
pub fn parse(text: &str) -> anyhow::Result<Vec<PortConfig>> {
    if text.contains('=') { long(text).map(|port| vec![port]) } else { short(text) }
}

fn long(text: &str) -> anyhow::Result<PortConfig> {
    let mut published = None;
    let mut target = None;
    let mut protocol = "tcp";
    let mut mode = "ingress";
    let mut host_ip = String::new();
    for part in text.split(',') {
        let (key, value) =
            part.split_once('=').with_context(|| format!("--publish {text}: {part:?} is not KEY=VALUE"))?;
        match key {
            "published" => published = Some(port(value)?),
            "target" => target = Some(port(value)?),
            "protocol" => protocol = value,
            "mode" => mode = value,
            "host_ip" => value.clone_into(&mut host_ip),
            _ => bail!("--publish {text}: unknown key {key:?}: use published, target, protocol, mode or host_ip"),
        }
    }
    let target = target.with_context(|| format!("--publish {text}: a target is required"))?;
    Ok(PortConfig { host_ip, ..entry(published, target, protocol, mode) })
}

fn short(text: &str) -> anyhow::Result<Vec<PortConfig>> {
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (published, target) = match numbers.split(':').collect::<Vec<_>>().as_slice() {
        [target] => (None, range(target)?),
        [published, target] => (Some(range(published)?), range(target)?),
        _ => bail!("--publish {text}: write [PUBLISHED:]TARGET[/PROTOCOL]"),
    };
    if let Some(published) = &published {
        ensure!(published.len() == target.len(), "--publish {text}: the two ranges differ in length");
    }
    let published_at = |i: usize| published.as_ref().map(|p| p[i]);
    Ok(target.iter().enumerate().map(|(i, target)| entry(published_at(i), *target, protocol, "ingress")).collect())
}

fn range(text: &str) -> anyhow::Result<Vec<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = port(first)?;
    let last = port(last)?;
    ensure!(first <= last, "the range {text} is empty");
    Ok((first..=last).collect())
}

fn port(text: &str) -> anyhow::Result<u16> {
    text.parse().ok().filter(|n| *n > 0).with_context(|| format!("{text:?} is not a port from 1 to 65535"))
}

fn entry(published: Option<u16>, target: u16, protocol: &str, mode: &str) -> PortConfig {
    PortConfig {
        name: String::new(),
        protocol: protocol.to_owned(),
        target_port: target.into(),
        published_port: published.unwrap_or(0).into(),
        publish_mode: mode.to_owned(),
        host_ip: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_forms_are_parsed_and_invalid_values_are_refused() {
        assert_eq!(
            json!(parse("8080:80").unwrap()[0]),
            json!({"Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress", "PublishedPort": 8080})
        );
        assert_eq!(parse("53-54:53-54/udp").unwrap().len(), 2);
        assert_eq!(parse("target=80,mode=host").unwrap()[0].publish_mode, "host");
        for wrong in ["", "0", "a", "80:", "1:2:3", "1-2:3", "target=x", "mode=host", "targt=80"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
