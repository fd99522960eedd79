//! Reads JSON by the rules of Go's `encoding/json`, which Docker's clients rely on: keys match in any case, `null`
//! means the zero value, and unknown keys are skipped.
//!
//! Keys that Docker knows and skep does not support ([`missing`]) are refused by name when their value has an effect.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

use super::types::missing;
use crate::RequestError;

/// Limits on the objects, and on all values, of one body. A value of two bytes takes hundreds once it is decoded. A
/// container that publishes all ports has two objects and six values for each.
const MAX_OBJECTS: usize = 150_000;
const MAX_VALUES: usize = 500_000;

/// Reads the body of a request. An empty one equals an empty object.
///
/// # Errors
/// As [`read`], and 400 for a body with too many values.
pub fn from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RequestError> {
    if bytes.is_empty() {
        return read(Value::Null);
    }
    let Counts { objects, values } = count(bytes);
    for (what, found, limit) in [("objects", objects, MAX_OBJECTS), ("values", values, MAX_VALUES)] {
        if found > limit {
            return Err(RequestError::bad_request(format!("the request has {found} {what}, the limit is {limit}")));
        }
    }
    read(serde_json::from_slice(bytes).map_err(|e| RequestError::bad_request(format!("invalid JSON: {e}")))?)
}

#[derive(Debug, PartialEq)]
struct Counts {
    objects: usize,
    values: usize,
}

/// Upper bounds on the objects and the values in a JSON text.
fn count(bytes: &[u8]) -> Counts {
    let mut objects = 0;
    let mut values = 1;
    let mut is_in_text = false;
    let mut rest = bytes.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' => drop(rest.next()),
            _ if is_in_text => {}
            b'{' => {
                objects += 1;
                values += 1;
            }
            b'[' | b',' => values += 1,
            _ => {}
        }
    }
    Counts { objects, values }
}

///
/// # Errors
/// 400 with the key whose value is invalid, 501 with an unsupported key.
pub fn read<T: DeserializeOwned>(value: Value) -> Result<T, RequestError> {
    T::deserialize(Node(value)).map_err(|problem| match problem {
        Problem::Invalid { .. } => RequestError::bad_request(format!("invalid JSON: {problem}")),
        Problem::Missing { key, flag } => RequestError::missing_key(&key, flag),
    })
}

/// Why a value cannot be read.
#[derive(Debug)]
enum Problem {
    /// The value does not have the key's type.
    Invalid { text: String, path: Vec<String> },
    /// Docker knows the key, but skep does not support it.
    Missing { key: String, flag: &'static str },
}

impl Problem {
    fn below(mut self, key: &str) -> Self {
        if let Self::Invalid { path, .. } = &mut self {
            path.insert(0, key.to_owned());
        }
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid { text, path } if path.is_empty() => f.write_str(text),
            Self::Invalid { text, path } => write!(f, "{text} in {}", path.join(".")),
            Self::Missing { key, .. } => write!(f, "{key} is not supported"),
        }
    }
}

impl std::error::Error for Problem {}

impl de::Error for Problem {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self::Invalid { text: text.to_string(), path: Vec::new() }
    }
}

struct Node(Value);

impl Node {
    fn or_zero(self, zero: impl Into<Value>) -> Self {
        if self.0.is_null() { Self(zero.into()) } else { self }
    }
}

fn invalid_type(found: &Value, expected: &dyn de::Expected) -> Problem {
    let found = match found {
        Value::Null => Unexpected::Unit,
        Value::Bool(value) => Unexpected::Bool(*value),
        Value::Number(number) => (number.as_u64().map(Unexpected::Unsigned))
            .or(number.as_i64().map(Unexpected::Signed))
            .unwrap_or(Unexpected::Float(number.as_f64().unwrap_or_default())),
        Value::String(text) => Unexpected::Str(text),
        Value::Array(_) => Unexpected::Seq,
        Value::Object(_) => Unexpected::Map,
    };
    de::Error::invalid_type(found, expected)
}

macro_rules! null_is_zero {
    ($($method:ident: $zero:expr),* $(,)?) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
            self.or_zero($zero).deserialize_any(visitor)
        })*
    };
}

impl<'de> de::Deserializer<'de> for Node {
    type Error = Problem;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(value),
            Value::Number(number) => number.deserialize_any(visitor).map_err(de::Error::custom),
            Value::String(text) => visitor.visit_string(text),
            Value::Array(items) => visitor.visit_seq(Items(items.into_iter())),
            Value::Object(map) => visitor.visit_map(Entries::of_map(map)),
        }
    }

    null_is_zero! {
        deserialize_bool: false,
        deserialize_i8: 0, deserialize_i16: 0, deserialize_i32: 0, deserialize_i64: 0,
        deserialize_u8: 0, deserialize_u16: 0, deserialize_u32: 0, deserialize_u64: 0,
        deserialize_f32: 0, deserialize_f64: 0,
        deserialize_str: "", deserialize_string: "",
    }

    // Lists, maps and structs are compiled for hundreds of types, so they do not pass through `deserialize_any`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match self.or_zero(Vec::<Value>::new()).0 {
            Value::Array(items) => visitor.visit_seq(Items(items.into_iter())),
            other => Err(invalid_type(&other, &visitor)),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match self.or_zero(Map::new()).0 {
            Value::Object(map) => visitor.visit_map(Entries::of_map(map)),
            other => Err(invalid_type(&other, &visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Problem> {
        self.or_zero(vec![Value::Null; length]).deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        match self.or_zero(Map::new()).0 {
            Value::Object(map) => visitor.visit_map(Entries::of_struct(name, fields, map)?),
            other => Err(invalid_type(&other, &visitor)),
        }
    }

    /// Only skep's own extensions have enums. serde's rules apply to them.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.0.deserialize_enum(name, variants, visitor).map_err(de::Error::custom)
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple_struct identifier ignored_any
    }
}

struct Items(std::vec::IntoIter<Value>);

impl<'de> de::SeqAccess<'de> for Items {
    type Error = Problem;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Problem> {
        self.0.next().map(|item| seed.deserialize(Node(item))).transpose()
    }
}

type Entry = (Cow<'static, str>, Value);

struct Entries {
    left: std::vec::IntoIter<Entry>,
    current: Option<Entry>,
}

impl Entries {
    fn of(entries: Vec<Entry>) -> Self {
        Self { left: entries.into_iter(), current: None }
    }

    fn of_map(map: Map<String, Value>) -> Self {
        Self::of(map.into_iter().map(|(key, value)| (key.into(), value)).collect())
    }

    /// Replaces each key by the name of its field. If two keys differ only in case, the one written like the field
    /// wins.
    fn of_struct(type_name: &str, fields: &'static [&'static str], map: Map<String, Value>) -> Result<Self, Problem> {
        let mut entries: Vec<Entry> = Vec::with_capacity(map.len());
        for (key, value) in map.into_iter().filter(|(_, value)| !value.is_null()) {
            if let Some(missing) = missing::find(type_name, &key)
                && missing.has_effect(&value)
            {
                return Err(Problem::Missing { key: missing.name(), flag: missing.flag });
            }
            let Some(field) = fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) else {
                // Types with `deny_unknown_fields` refuse the key, others skip it.
                entries.push((key.into(), value));
                continue;
            };
            match entries.iter_mut().find(|(known, _)| known == field) {
                Some((_, earlier)) if key == *field => *earlier = value,
                Some(_) => {}
                None => entries.push(((*field).into(), value)),
            }
        }
        Ok(Self::of(entries))
    }
}

impl<'de> de::MapAccess<'de> for Entries {
    type Error = Problem;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Problem> {
        self.current = self.left.next();
        self.current.as_ref().map(|(key, _)| seed.deserialize(key.clone().into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Problem> {
        let (key, value) = self.current.take().expect("serde asks for a value after its key");
        seed.deserialize(Node(value)).map_err(|problem| problem.below(&key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Body {
        name: String,
        #[serde(rename = "EnableIPv6")]
        ipv6: bool,
        size: [u16; 2],
        list: Option<Vec<String>>,
        map: BTreeMap<String, Option<Vec<u8>>>,
        inner: Option<Inner>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Inner {
        count: i64,
    }

    fn body(value: Value) -> Body {
        read(value).unwrap()
    }

    #[test]
    fn keys_match_in_any_case_and_unknown_ones_are_skipped() {
        let read = body(json!({"name": "a", "enableIPv6": true, "containerId": 7, "INNER": {"count": 2, "x": []}}));
        assert_eq!(read, Body { name: "a".into(), ipv6: true, inner: Some(Inner { count: 2 }), ..Body::default() });
        assert_eq!(body(json!({"NAME": "a", "Name": "b", "name": "c"})).name, "b");
    }

    #[test]
    fn null_is_the_zero_value_which_differs_from_an_empty_list() {
        let nulls = json!({"Name": null, "EnableIPv6": null, "Size": null, "List": null, "Map": null, "Inner": null});
        assert_eq!(body(nulls), Body::default());
        assert_eq!(body(Value::Null), Body::default());
        assert_eq!(body(json!({"List": []})).list, Some(vec![]));
        assert_eq!(body(json!({"List": [null, "a"]})).list, Some(vec!["".into(), "a".into()]));
        assert_eq!(body(json!({"Map": {"80/tcp": null}})).map, BTreeMap::from([("80/tcp".into(), None)]));
    }

    #[test]
    fn an_error_names_the_path_of_the_invalid_value() {
        let error = read::<Body>(json!({"Inner": {"Count": "many"}})).unwrap_err();
        assert_eq!(error.to_string(), "invalid JSON: invalid type: string \"many\", expected i64 in Inner.Count");
    }

    #[test]
    fn values_are_counted_before_they_are_decoded() {
        assert_eq!(count(br#"{"a\"{,":[1,{}]}"#), Counts { objects: 2, values: 5 });
        let many = format!(r#"{{"List":[{}{{}}]}}"#, "{},".repeat(MAX_OBJECTS));
        let error = from_bytes::<Body>(many.as_bytes()).unwrap_err();
        assert_eq!(error.to_string(), "the request has 150002 objects, the limit is 150000");
    }

    proptest::proptest! {
        #[test]
        fn a_damaged_request_never_panics(at in 0..200_usize, byte: u8) {
            let mut body = br#"{"Image":"a","Env":["A=1"],"Volumes":{"/v":{}},"ExposedPorts":{"80/tcp":{}},"HostConfig":
                {"Binds":["/a:/b:ro"],"Tmpfs":{"/t":"size=1m"},"ExtraHosts":["a:10.0.0.1"],"Links":["a:b"]}}"#.to_vec();
            let at = at % body.len();
            body[at] = byte;
            if let Ok(request) = from_bytes(&body) {
                let _ = crate::spec::container_config::read(skep_proto::model::ContainerId([1; 32]), "web", request);
            }
        }
    }
}
