//! How the lists and maps of an object are merged, by the schema of its kind.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::Rules;
use crate::custom::schema::{ListType, Schema};
use crate::kinds::Kind;
use crate::schema::{METADATA, Marks, Shape, message};

/// What the schema says about one value.
#[derive(Debug, Clone, Copy)]
pub enum Layout<'a> {
    Message(&'static str),
    /// A field of a message, or an item of such a field.
    Builtin(&'static Shape, Option<&'static Marks>),
    Custom(&'a Schema),
    /// Without a schema, maps are merged and lists are replaced.
    Unknown,
}

impl<'a> Layout<'a> {
    pub fn of(kind: &'a Kind) -> Self {
        kind.custom().map_or(Self::Message(kind.schema()), |custom| Self::Custom(&custom.version().schema))
    }

    pub fn field(self, name: &str) -> Self {
        let of_message = |of: &str| {
            let known = message(of)?;
            Some(Self::Builtin(known.names.get(name)?, known.marks.get(name)))
        };
        let found = match self {
            Self::Message(of) | Self::Builtin(&Shape::Message(of), _) => of_message(of),
            Self::Builtin(Shape::Map(values), _) => Some(Self::Builtin(values, None)),
            Self::Custom(schema) if schema.is_resource && name == "metadata" => Some(Self::Message(METADATA)),
            Self::Custom(schema) => schema.field(name).map(Self::Custom),
            Self::Builtin(..) | Self::Unknown => None,
        };
        found.unwrap_or(Self::Unknown)
    }

    /// Whether the schema declares this field, as opposed to a key of a map.
    pub fn declares(self, name: &str) -> bool {
        match self {
            Self::Message(_) | Self::Builtin(Shape::Message(_), _) => true,
            Self::Custom(schema) => schema.properties.contains_key(name),
            Self::Builtin(..) | Self::Unknown => false,
        }
    }

    pub fn item(self) -> Self {
        match self {
            Self::Builtin(Shape::List(items), marks) => Self::Builtin(items, marks),
            Self::Custom(schema) => schema.items.as_deref().map_or(Self::Unknown, Self::Custom),
            Self::Message(_) | Self::Builtin(..) | Self::Unknown => Self::Unknown,
        }
    }

    /// Whether an apply replaces this map as a whole.
    pub fn is_atomic(self) -> bool {
        match self {
            Self::Builtin(Shape::List(_), _) | Self::Message(_) | Self::Unknown => false,
            Self::Builtin(shape, marks) => *shape == Shape::Plain('R') || marks.is_some_and(|marks| marks.is_atomic),
            Self::Custom(schema) => schema.map_type.as_deref() == Some("atomic"),
        }
    }

    /// The fields that identify the items of this list: none for a set, `None` for a list that is replaced.
    pub fn keys(self, rules: Rules) -> Option<&'a [String]> {
        match (self, rules) {
            (Self::Builtin(Shape::List(_), marks), Rules::Apply) => marks?.apply_keys.as_deref(),
            (Self::Builtin(Shape::List(_), marks), Rules::Patch) => marks?.patch_keys.as_deref(),
            (Self::Custom(schema), _) => {
                schema.list_type.filter(|of| *of != ListType::Atomic).map(|_| &schema.list_keys[..])
            }
            _ => None,
        }
    }

    /// The step to an item of this list in `fieldsV1`, which also identifies the item.
    pub fn step(self, keys: &[String], item: &Value) -> String {
        static TCP: LazyLock<Value> = LazyLock::new(|| json!("TCP"));
        let default = |key: &str| match self.item().field(key) {
            Self::Custom(schema) => schema.default.as_ref(),
            _ => (key == "protocol").then(|| &*TCP),
        };
        let pair = |key: &String| (key.clone(), item.get(key).or_else(|| default(key)).cloned().unwrap_or_default());
        if keys.is_empty() {
            format!("v:{item}")
        } else {
            format!("k:{}", Value::Object(keys.iter().map(pair).collect()))
        }
    }
}
