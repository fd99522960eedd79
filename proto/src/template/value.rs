//! Values in templates.

use std::collections::BTreeMap;

use serde_json::Value as Json;

/// The value of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Text(String),
    /// An integer.
    Number(i64),
    Bool(bool),
    /// Labels, which have arbitrary keys.
    Labels(BTreeMap<String, String>),
    /// An object with fixed fields.
    Record(BTreeMap<&'static str, Value>),
    /// JSON that none of the others stands for: null, a fraction, a list or an object.
    Json(Json),
}

impl From<&Json> for Value {
    fn from(json: &Json) -> Self {
        match (json, json.as_i64()) {
            (Json::String(text), _) => Self::text(text),
            (Json::Bool(is_true), _) => Self::Bool(*is_true),
            (_, Some(number)) => Self::Number(number),
            _ => Self::Json(json.clone()),
        }
    }
}

impl Value {
    pub fn record<const N: usize>(fields: [(&'static str, Value); N]) -> Self {
        Self::Record(fields.into())
    }

    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    /// Go's truth value: anything but the zero value.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Text(text) => !text.is_empty(),
            Self::Number(number) => *number != 0,
            Self::Bool(is_true) => *is_true,
            Self::Labels(labels) => !labels.is_empty(),
            Self::Json(Json::Null) => false,
            Self::Json(Json::Array(items)) => !items.is_empty(),
            Self::Json(Json::Object(members)) => !members.is_empty(),
            Self::Record(_) | Self::Json(_) => true,
        }
    }

    /// About the bytes of its text form.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Number(_) | Self::Bool(_) | Self::Json(_) => 8,
            Self::Labels(labels) => labels.iter().map(|(key, value)| key.len() + value.len() + 2).sum(),
            Self::Record(fields) => fields.values().map(Self::size).sum(),
        }
    }

    /// Go's text form; `None` for an object.
    pub(super) fn shown(&self) -> Option<String> {
        Some(match self {
            Self::Text(text) => text.clone(),
            Self::Number(number) => number.to_string(),
            Self::Bool(is_true) => is_true.to_string(),
            Self::Labels(labels) => {
                let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}:{value}")).collect();
                format!("map[{}]", pairs.join(" "))
            }
            Self::Json(Json::Null) => "<nil>".to_owned(),
            Self::Json(Json::Number(number)) => number.to_string(),
            Self::Record(_) | Self::Json(_) => return None,
        })
    }

    /// The JSON form; `None` for what did not come from JSON.
    pub(super) fn json(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(Json::from(text.as_str()).to_string()),
            Self::Number(_) | Self::Bool(_) => self.shown(),
            Self::Json(json) => Some(json.to_string()),
            Self::Labels(_) | Self::Record(_) => None,
        }
    }
}
