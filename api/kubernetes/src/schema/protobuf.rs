//! Bodies in protobuf (apimachinery `runtime/serializer/protobuf`), which kubectl sends for all that it makes itself
//! (`create deployment`, `autoscale`, `auth can-i`, `drain`), and controllers in Go for every built-in kind. They are read
//! to JSON.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};

use super::{JSON_SCHEMA, Shape, message};
use crate::request::{MAX_VALUES, count_values};

/// The prefix of every body. It is followed by an envelope with the type and the object.
pub const MAGIC: &[u8] = b"k8s\0";
/// Of messages. The schemas of custom resources are the deepest.
const MAX_DEPTH: usize = 60;

enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The object of a body as it is in JSON.
///
/// # Errors
/// When the body is malformed or of an unknown kind.
pub fn decode(body: &[u8]) -> Result<Value, String> {
    let envelope = body.strip_prefix(MAGIC).and_then(fields).ok_or("the body is no protobuf of Kubernetes")?;
    let bytes = |wanted| match envelope.iter().find(|(field, _)| *field == wanted) {
        Some((_, Wire::Bytes(bytes))) => *bytes,
        _ => &[],
    };
    let version = text(bytes(1), 1);
    let kind = text(bytes(1), 2);
    // Every group has the same one.
    let name = if kind == "DeleteOptions" { "meta.DeleteOptions".to_owned() } else { format!("{version}.{kind}") };
    let mut left = MAX_VALUES;
    let object = read(&name, bytes(2), 0, &mut left);
    if left == 0 {
        return Err(format!("a body has at most {MAX_VALUES} values"));
    }
    let mut object = object.ok_or_else(|| format!("{kind} of {version} is not read from protobuf: send JSON"))?;
    object["apiVersion"] = json!(version);
    object["kind"] = json!(kind);
    Ok(object)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    *bytes = rest;
    Some(taken)
}

fn fields(mut bytes: &[u8]) -> Option<Vec<(u64, Wire<'_>)>> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let value = match key & 7 {
            0 => Wire::Number(varint(&mut bytes)?),
            1 => Wire::Number(u64::from_le_bytes(take(&mut bytes, 8)?.try_into().ok()?)),
            2 => {
                let length = varint(&mut bytes)?;
                Wire::Bytes(take(&mut bytes, length)?)
            }
            _ => return None,
        };
        found.push((key >> 3, value));
    }
    Some(found)
}

fn number(bytes: &[u8], wanted: u64) -> i64 {
    let found = fields(bytes).into_iter().flatten().find(|(field, _)| *field == wanted);
    found.map_or(0, |(_, value)| if let Wire::Number(number) = value { number.cast_signed() } else { 0 })
}

fn text(bytes: &[u8], wanted: u64) -> String {
    let found = fields(bytes).into_iter().flatten().find(|(field, _)| *field == wanted);
    match found {
        Some((_, Wire::Bytes(bytes))) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

fn plain(letter: char, wire: &Wire<'_>) -> Option<Value> {
    Some(match (letter, wire) {
        ('i' | 'I' | 'l' | 'L', Wire::Number(number)) => json!(number.cast_signed()),
        ('b' | 'B', Wire::Number(number)) => json!(*number != 0),
        ('d' | 'D', Wire::Number(bits)) => {
            // Go writes a whole number without a fraction.
            let number = f64::from_bits(*bits);
            number.to_string().parse::<i64>().map_or_else(|_| json!(number), Value::from)
        }
        ('s' | 'S', Wire::Bytes(bytes)) => json!(std::str::from_utf8(bytes).ok()?),
        ('y', Wire::Bytes(bytes)) => json!(BASE64_STANDARD.encode(bytes)),
        ('Q', Wire::Bytes(bytes)) => json!(text(bytes, 1)),
        ('o' | 'O', Wire::Bytes(bytes)) if number(bytes, 1) == 0 => json!(number(bytes, 2)),
        ('o' | 'O', Wire::Bytes(bytes)) => json!(text(bytes, 3)),
        ('N', Wire::Bytes(bytes)) => json!(format!("{}ns", number(bytes, 1))),
        // Go's zero time is an empty message.
        ('T' | 'U', Wire::Bytes([])) => Value::Null,
        ('T' | 'U', Wire::Bytes(bytes)) => {
            let time = jiff::Timestamp::new(number(bytes, 1), i32::try_from(number(bytes, 2)).ok()?).ok()?;
            let form = if letter == 'T' { "%Y-%m-%dT%H:%M:%SZ" } else { "%Y-%m-%dT%H:%M:%S.%6fZ" };
            json!(time.strftime(form).to_string())
        }
        _ => return None,
    })
}

/// `left` is the number of values that may still be read.
fn value(shape: &Shape, wire: &Wire<'_>, depth: usize, left: &mut usize) -> Option<Value> {
    *left = left.checked_sub(1)?;
    match (shape, wire) {
        (Shape::Plain('R'), Wire::Bytes(bytes)) => {
            let json = text(bytes, 1);
            *left = left.saturating_sub(count_values(json.as_bytes()));
            (*left > 0).then(|| serde_json::from_str(&json).unwrap_or_default())
        }
        // The schema is the first field of a schema or list, and the second of a boolean or schema.
        (Shape::Plain(letter @ ('A' | 'P')), Wire::Bytes(bytes)) => {
            let wanted = if *letter == 'A' { 1 } else { 2 };
            match fields(bytes)?.into_iter().find(|(field, _)| *field == wanted) {
                Some((_, schema)) => value(&Shape::Message(JSON_SCHEMA), &schema, depth, left),
                None if *letter == 'A' => Some(json!([])),
                None => Some(json!(number(bytes, 1) != 0)),
            }
        }
        (Shape::Plain(letter), wire) => plain(*letter, wire),
        (Shape::Message(name), Wire::Bytes(bytes)) => read(name, bytes, depth + 1, left),
        // A list as the value of a map is a message with one field.
        (Shape::List(inner), Wire::Bytes(bytes)) => {
            let items = fields(bytes)?.into_iter().map(|(_, item)| value(inner, &item, depth + 1, left));
            items.collect::<Option<Vec<_>>>().map(Value::Array)
        }
        _ => None,
    }
}

fn read(name: &str, bytes: &[u8], depth: usize, left: &mut usize) -> Option<Value> {
    if depth >= MAX_DEPTH {
        return None;
    }
    let known = message(name)?;
    let mut object = Map::new();
    for (number, wire) in fields(bytes)? {
        let Some((name, shape)) = known.numbers.get(&number) else { continue };
        match (shape, &wire) {
            (Shape::List(inner), wire) => {
                let item = value(inner, wire, depth, left)?;
                object.entry(*name).or_insert_with(|| json!([])).as_array_mut()?.push(item);
            }
            (Shape::Map(inner), Wire::Bytes(entry)) => {
                let found = fields(entry)?.into_iter().find(|(field, _)| *field == 2);
                let of_key = found.map_or(Some(json!("")), |(_, wire)| value(inner, &wire, depth, left))?;
                object.entry(*name).or_insert_with(|| json!({}))[text(entry, 1)] = of_key;
            }
            (shape, wire) => {
                let value = value(shape, wire, depth, left)?;
                let is_empty = value == "" || value == 0 || value == false || value.is_null();
                let is_pointer = matches!(shape, Shape::Plain('S' | 'I' | 'L' | 'B' | 'D' | 'O' | 'P' | 'R'));
                match value {
                    Value::Object(inner) if *name == "~" => object.extend(inner),
                    _ if is_empty && !is_pointer => {}
                    value => drop(object.insert((*name).to_owned(), value)),
                }
            }
        }
    }
    Some(Value::Object(object))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_body_in_protobuf_is_the_object_in_json() {
        // ConfigMap "a" with data {"k": "v"}, generation 0 and an empty creation time.
        let object = b"\x0a\x07\x0a\x01a8\x00B\x00\x12\x06\x0a\x01k\x12\x01v";
        let length = u8::try_from(object.len()).unwrap();
        let body = [&b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12"[..], &[length], object].concat();
        let expected = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "v"}});
        assert_eq!(decode(&body), Ok(expected));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&[MAGIC, &bytes].concat());
            let _ = read("v1.Pod", &bytes, 0, &mut 100);
        }
    }
}
