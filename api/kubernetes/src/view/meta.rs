//! Names, ids and times in the forms of Kubernetes.

use serde_json::{Value, json};
use skep_proto::model::{Document, Timestamp};

pub use skep_proto::model::id::uuid as uid;

/// RFC 3339 with whole seconds, as Go writes times of objects.
pub fn time(at: Timestamp) -> String {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map(|time| time.to_string()).unwrap_or_default()
}

/// A document's object, with the store's metadata.
pub fn stored(document: &Document) -> Value {
    let mut object = content(document);
    let meta = &mut object["metadata"];
    meta["uid"] = json!(uid(document.id.0));
    meta["resourceVersion"] = json!(document.meta.version.0.to_string());
    meta["creationTimestamp"] = json!(time(document.meta.created_at));
    object
}

/// The object of a document as it is stored.
pub fn content(document: &Document) -> Value {
    document.object().unwrap_or_else(|_| placeholder(document))
}

/// Shows a document that cannot be read, so that it can be listed and deleted. It grants nothing; writes, evictions and
/// the planner refuse to work with it.
pub fn placeholder(document: &Document) -> Value {
    json!({"metadata": {"name": document.name()}})
}

/// A text as a DNS label (RFC 1123), with dashes for other characters.
pub fn dns_label(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let plain: String = lower.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(63).collect();
    let trimmed = plain.trim_matches('-');
    if trimmed.is_empty() { "x".to_owned() } else { trimmed.to_owned() }
}

/// A DNS subdomain (RFC 1123).
pub fn is_subdomain(name: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    !name.is_empty()
        && name.len() <= 253
        && name.starts_with(is_edge)
        && name.ends_with(is_edge)
        && name.chars().all(|c| is_edge(c) || c == '-' || c == '.')
}

/// For an object that exists with and without a document.
pub fn uid_of_name(name: &str) -> String {
    uid(name.bytes().fold(0x736b_6570_u128, |id, byte| id.wrapping_mul(0x0100_0000_01b3) ^ u128::from(byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_times_have_the_forms_that_clients_parse() {
        assert_eq!(uid(1), "00000000-0000-0000-0000-000000000001");
        assert_eq!(time(Timestamp(1_000_500)), "1970-01-01T00:16:40Z");
        assert_eq!((dns_label("My_App.1"), dns_label("__")), ("my-app-1".into(), "x".into()));
    }
}
