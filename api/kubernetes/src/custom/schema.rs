//! The structural schema of a custom resource (`JSONSchemaProps`), and the two ways in which it changes objects: pruning
//! and defaults.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::pattern::Pattern;
use super::rules::Rule;
use crate::schema::check::{self, Empty, Findings, MAX_FINDINGS};
use crate::schema::{METADATA, Path};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a keyword of the schema")]
pub struct Schema {
    #[serde(deserialize_with = "type_or_none")]
    pub r#type: Option<Type>,
    pub format: String,
    pub default: Option<Value>,
    pub nullable: bool,
    pub required: Vec<String>,
    #[serde(rename = "x-kubernetes-preserve-unknown-fields")]
    pub keeps_unknown: bool,
    /// It has `apiVersion`, `kind` and `metadata`. That includes the root.
    #[serde(rename = "x-kubernetes-embedded-resource")]
    pub is_resource: bool,
    #[serde(rename = "x-kubernetes-int-or-string")]
    pub is_int_or_string: bool,
    #[serde(rename = "x-kubernetes-list-type")]
    pub list_type: Option<ListType>,
    #[serde(rename = "x-kubernetes-list-map-keys")]
    pub list_keys: Vec<String>,
    #[serde(rename = "x-kubernetes-map-type")]
    pub map_type: Option<String>,
    #[serde(rename = "x-kubernetes-validations")]
    pub rules: Vec<Rule>,
    #[serde(skip)]
    pub properties: BTreeMap<String, Self>,
    /// `additionalProperties`.
    #[serde(skip)]
    pub values: Option<Box<Self>>,
    #[serde(skip)]
    pub items: Option<Box<Self>>,
    /// Boxed, because few of the thousands of fields of a large schema have any.
    #[serde(skip)]
    pub limits: Option<Box<Limits>>,
    /// It, or a schema below it.
    #[serde(skip)]
    pub has_rules: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Type {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListType {
    Atomic,
    Set,
    Map,
}

/// The keywords that restrict values.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Limits {
    pub r#enum: Vec<Value>,
    pub minimum: Option<f64>,
    pub maximum: Option<f64>,
    pub exclusive_minimum: bool,
    pub exclusive_maximum: bool,
    pub multiple_of: Option<f64>,
    pub min_length: Option<usize>,
    pub max_length: Option<usize>,
    pub pattern: Option<Pattern>,
    pub min_items: Option<usize>,
    pub max_items: Option<usize>,
    pub min_properties: Option<usize>,
    pub max_properties: Option<usize>,
    #[serde(skip)]
    pub all_of: Vec<Schema>,
    #[serde(skip)]
    pub any_of: Vec<Schema>,
    #[serde(skip)]
    pub one_of: Vec<Schema>,
    #[serde(skip)]
    pub not: Option<Schema>,
}

/// The fields that every resource has, whatever its schema says.
pub const IDENTITY: [&str; 3] = ["apiVersion", "kind", "metadata"];

fn type_or_none<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Type>, D::Error> {
    let name = String::deserialize(from)?;
    (!name.is_empty()).then(|| Type::deserialize(serde::de::IntoDeserializer::into_deserializer(name))).transpose()
}

impl Type {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

impl Schema {
    pub fn of_resource(written: &Value) -> Result<Self, serde_json::Error> {
        Ok(Self { is_resource: true, ..Self::read(written)? })
    }

    /// The recursion is by hand: serde's frames for these structs would overflow the stack with a deep schema.
    fn read(written: &Value) -> Result<Self, serde_json::Error> {
        let mut schema = Self::deserialize(written)?;
        for (name, property) in written["properties"].as_object().into_iter().flatten() {
            schema.properties.insert(name.clone(), Self::read(property)?);
        }
        schema.items = written.get("items").map(Self::read).transpose()?.map(Box::new);
        schema.values = match &written["additionalProperties"] {
            Value::Bool(true) => Some(Box::new(Self { keeps_unknown: true, nullable: true, ..Self::default() })),
            values @ Value::Object(_) => Some(Box::new(Self::read(values)?)),
            _ => None,
        };
        let is_limit = |key: &String| {
            ["enum", "pattern", "not"].contains(&key.as_str()) || key.starts_with('m') || key.ends_with("Of")
        };
        if written.as_object().is_some_and(|keywords| keywords.keys().any(is_limit)) {
            let mut limits = Box::new(Limits::deserialize(written)?);
            let list =
                |key: &str| written[key].as_array().into_iter().flatten().map(Self::read).collect::<Result<_, _>>();
            limits.all_of = list("allOf")?;
            limits.any_of = list("anyOf")?;
            limits.one_of = list("oneOf")?;
            limits.not = written.get("not").map(Self::read).transpose()?;
            schema.limits = Some(limits);
        }
        let mut below = schema.properties.values().chain(schema.items.as_deref()).chain(schema.values.as_deref());
        schema.has_rules = !schema.rules.is_empty() || below.any(|inner| inner.has_rules);
        Ok(schema)
    }

    pub fn field(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.values.as_deref())
    }

    /// Removes unknown fields, and nulls where the schema allows none.
    pub fn prune(&self, value: &mut Value, path: &Path<'_>, empty: Empty, findings: &mut Findings) {
        match (value, &self.items) {
            (Value::Object(map), _) => map.retain(|key, value| {
                let path = Path::Field(path, key);
                match self.field(key) {
                    _ if self.is_resource && key == "metadata" => {
                        let Findings { unknown, wrong } = check::check_at(METADATA, value, &path, empty);
                        findings.unknown.extend(unknown);
                        findings.wrong.extend(wrong);
                    }
                    _ if self.is_resource && IDENTITY.contains(&key.as_str()) => {}
                    Some(schema) if value.is_null() => return schema.nullable || empty == Empty::Kept,
                    Some(schema) => schema.prune(value, &path, empty, findings),
                    None if self.keeps_unknown || self.r#type != Some(Type::Object) => {}
                    None => {
                        if findings.unknown.len() < MAX_FINDINGS {
                            findings.unknown.push(path.to_string());
                        }
                        return false;
                    }
                }
                true
            }),
            (Value::Array(items), Some(schema)) if !self.keeps_unknown => {
                for (at, item) in items.iter_mut().enumerate() {
                    schema.prune(item, &Path::Item(path, at), empty, findings);
                }
            }
            // As in Go, 1.0 is a whole number.
            (value @ Value::Number(_), _) if value.is_f64() => {
                let whole = value.as_f64().and_then(|number| number.to_string().parse::<i64>().ok());
                if let Some(number) = whole {
                    *value = number.into();
                }
            }
            _ => {}
        }
    }

    /// From the top down, so a default gets the defaults below it. A forbidden null counts as absent.
    pub fn add_defaults(&self, value: &mut Value) {
        match value {
            Value::Null if !self.nullable && self.default.is_some() => {
                *value = self.default.clone().unwrap_or_default();
                self.add_defaults(value);
            }
            Value::Object(map) => {
                for (name, default) in
                    self.properties.iter().filter_map(|(name, field)| Some((name, field.default.as_ref()?)))
                {
                    map.entry(name).or_insert_with(|| default.clone());
                }
                for (name, value) in map {
                    self.field(name).inspect(|field| field.add_defaults(value));
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.add_defaults(item));
                }
            }
            _ => {}
        }
    }

    /// What identifies an item of this list; `None` if the list is atomic.
    pub fn identity(&self, item: &Value) -> Option<String> {
        match self.list_type? {
            ListType::Atomic => None,
            ListType::Set => Some(item.to_string()),
            ListType::Map => Some(
                Value::Object(self.list_keys.iter().map(|key| (key.clone(), item[key].clone())).collect()).to_string(),
            ),
        }
    }

    /// Each item with the one that it had been. Only those of a list with keys can be matched.
    pub fn correlated<'a>(&self, items: &'a [Value], old: Option<&'a Value>) -> Vec<(&'a Value, Option<&'a Value>)> {
        let old = if self.list_type == Some(ListType::Map) { old.and_then(Value::as_array) } else { None };
        let known: BTreeMap<_, _> = old.into_iter().flatten().map(|item| (self.identity(item), item)).collect();
        items.iter().map(|item| (item, old.and_then(|_| known.get(&self.identity(item)).copied()))).collect()
    }
}
