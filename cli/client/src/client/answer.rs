//! Reads the daemon's answers into types.

use anyhow::{Context, bail};
use bytes::BytesMut;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_docker_json::decode;
use skep_docker_json::types::missing::is_zero;

const UNEXPECTED: &str = "the daemon's answer has an unexpected form";

/// Reads JSON by Go's rules, as Docker's client does.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> anyhow::Result<T> {
    decode::read(json(bytes)?).context(UNEXPECTED)
}

/// As [`parse`], but fails when the type has no place for a part of the object's `Spec`.
pub fn parse_whole_spec<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> anyhow::Result<T> {
    let object: T = parse(bytes)?;
    if let Some(key) = lost_key(&json(bytes)?["Spec"], &serde_json::to_value(&object)?["Spec"]) {
        bail!("this skep is older than the daemon and would remove the setting {key:?}: upgrade it");
    }
    Ok(object)
}

/// Calls `take` for each line of an answer, as soon as it is there.
pub async fn for_each_line(
    answer: Response<Incoming>,
    mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut body = answer.into_body();
    let mut buffer = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.context("reading the daemon's answer")?.into_data() else { continue };
        buffer.extend_from_slice(&data);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line = buffer.split_to(end + 1);
            if !line.trim_ascii().is_empty() {
                take(&line)?;
            }
        }
    }
    Ok(())
}

fn json(bytes: &[u8]) -> anyhow::Result<Value> {
    serde_json::from_slice(bytes).context("the daemon sent invalid JSON")
}

/// A key of `sent` with a value other than zero that `kept` lacks.
fn lost_key<'a>(sent: &'a Value, kept: &Value) -> Option<&'a str> {
    match sent {
        Value::Object(entries) => entries.iter().find_map(|(key, value)| match kept.get(key) {
            Some(kept) => lost_key(value, kept),
            None => (!is_zero(value)).then_some(key.as_str()),
        }),
        Value::Array(items) => items.iter().enumerate().find_map(|(at, item)| lost_key(item, &kept[at])),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use skep_docker_json::types::service::Service;

    use super::*;

    #[test]
    fn a_setting_of_a_later_release_is_not_removed_by_an_update() {
        let service = |mount: &str| {
            let spec = format!(r#"{{"TaskTemplate": {{"ContainerSpec": {{"Mounts": [{{"Target": "/a"{mount}}}]}}}}}}"#);
            parse_whole_spec::<Service>(format!(r#"{{"ID": "a", "Later": 1, "Spec": {spec}}}"#).as_bytes())
        };
        assert_eq!(service(r#", "Later": 0, "ReadOnly": false"#).unwrap().id, "a");
        let error = service(r#", "Later": "x""#).unwrap_err().to_string();
        assert_eq!(error, r#"this skep is older than the daemon and would remove the setting "Later": upgrade it"#);
    }
}
