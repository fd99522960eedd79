//! dockerd's `daemon.json`: each of its keys becomes a setting of skep, needs none, or is refused with what to do instead.

mod keys;

use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value};
use skep_proto::text::decode;

use self::keys::{Meaning, meaning};
use super::{Settings, UsageError};

/// What a file says.
#[derive(Debug, Default)]
pub(super) struct DaemonJson {
    pub settings: Settings,
    /// Keys that change nothing here, each with the reason.
    pub notes: Vec<String>,
}

/// # Errors
/// When the file cannot be read; [`UsageError`] with everything that is wrong in it, and with keys that `flags` set to
/// another value.
pub(super) fn read(path: &Path, flags: &Settings) -> anyhow::Result<DaemonJson> {
    let reading = || format!("reading {}", path.display());
    let content = std::fs::read(path).with_context(reading)?;
    let text = decode(&content).with_context(reading)?;
    let named = |problems: Vec<String>| {
        let name = |problem| format!("{}: {problem}", path.display());
        UsageError(problems.into_iter().map(name).collect())
    };
    Ok(translate(&text, flags).map_err(named)?)
}

fn translate(text: &str, flags: &Settings) -> Result<DaemonJson, Vec<String>> {
    // As with dockerd, an empty file is one without keys.
    let content: Map<String, Value> = if text.trim().is_empty() {
        Map::new()
    } else {
        serde_json::from_str(text).map_err(|e| vec![e.to_string()])?
    };
    let given = serde_json::to_value(flags).expect("settings are plain data");
    let mut read = DaemonJson::default();
    let mut problems = Vec::new();
    let mut unknown = Vec::new();
    let mut conflicts = Vec::new();
    for (key, value) in &content {
        match meaning(key, value) {
            Meaning::Setting(name, value) => {
                if let Some(flag) = given.get(name).filter(|flag| is_given(flag) && **flag != value) {
                    conflicts.push(format!("{key}: (from flag: {}, from file: {})", shown(flag), shown(&value)));
                }
                let alone: Map<_, _> = [(name.to_owned(), value)].into_iter().collect();
                match serde_json::from_value::<Settings>(Value::Object(alone)) {
                    Ok(one) => read.settings = std::mem::take(&mut read.settings).over(one),
                    Err(error) => problems.push(format!("{key}: {error}")),
                }
            }
            Meaning::Same => {}
            Meaning::Unneeded(reason) => read.notes.push(format!("{key} changes nothing: {reason}")),
            Meaning::Refused(instead) => problems.push(format!("{key}: {instead}")),
            Meaning::Unknown => unknown.push(key.as_str()),
        }
    }
    // The next two texts are dockerd's (moby `daemon/config/config.go`).
    if !unknown.is_empty() {
        problems.push(format!("the following directives don't match any configuration option: {}", unknown.join(", ")));
    }
    if !conflicts.is_empty() {
        problems.push(format!(
            "the following directives are specified both as a flag and in the configuration file: {}",
            conflicts.join(", ")
        ));
    }
    if problems.is_empty() { Ok(read) } else { Err(problems) }
}

fn is_given(flag: &Value) -> bool {
    !flag.is_null() && flag.as_array().is_none_or(|list| !list.is_empty())
}

/// A value as Go prints it.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(list) => format!("[{}]", list.iter().map(shown).collect::<Vec<_>>().join(" ")),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests;
