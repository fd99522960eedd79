//! Extractors for requests. Each fails with `{"message": …}`, never with plain text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Request};
use futures_util::{StreamExt, TryStreamExt};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use regex::{RegexSet, RegexSetBuilder};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use skep_backend::engine::TerminalSize;
use skep_backend::image_transfer::Archive;
use skep_docker_json::{decode, time, types};
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::{Timestamp, Version};

use super::error::ApiError;
use super::peer::Peer;

/// Largest JSON body in bytes. Secrets and configs have at most 500 KiB; specs are smaller.
const JSON_LIMIT: usize = 4 << 20;
/// Memory limit for the compiled regular expressions of one filter, in bytes.
const PATTERN_BYTES: usize = 1 << 20;

/// The API version in the request's path, or the default one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiVersion(pub u16, pub u16);

impl<S: Send + Sync> FromRequestParts<S> for ApiVersion {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(parts.extensions.get().copied().unwrap_or(super::api_version::DEFAULT_VERSION))
    }
}

/// A JSON body, decoded by Go's rules. A missing body equals an empty object.
pub struct Json<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let kind = request.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or("").to_owned();
        let empty = request.headers().get(CONTENT_LENGTH).is_none_or(|v| v == "0")
            && !request.headers().contains_key(http::header::TRANSFER_ENCODING);
        if !empty && kind.split(';').next().map(str::trim) != Some("application/json") {
            return Err(ApiError::bad_request(format!(
                "unsupported Content-Type header ({kind}): must be 'application/json'"
            )));
        }
        let bytes = read_limited(request.into_body()).await?;
        parse_json(&bytes).map(Self)
    }
}

/// Like [`Json`], with any content type.
pub struct AnyJson<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for AnyJson<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        parse_json(&read_limited(request.into_body()).await?).map(Self)
    }
}

async fn read_limited(body: Body) -> Result<bytes::Bytes, ApiError> {
    read_up_to(body, JSON_LIMIT).await
}

pub async fn read_up_to(body: Body, limit: usize) -> Result<bytes::Bytes, ApiError> {
    use http_body_util::{BodyExt, LengthLimitError, Limited};
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(ApiError::too_large(limit)),
        Err(error) => Err(ApiError::bad_request(format!("the request's body broke off: {error}"))),
    }
}

pub fn body_stream(body: Body) -> Archive {
    body.into_data_stream().map_err(std::io::Error::other).boxed()
}

fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    Ok(decode::from_bytes(bytes)?)
}

pub struct Query<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        axum::extract::Query::try_from_uri(&parts.uri).map(|query| Self(query.0)).map_err(|e| {
            ApiError::bad_request(e.body_text().replace("Failed to deserialize query string", "invalid query"))
        })
    }
}

/// The query of the requests that resize a terminal.
#[derive(Deserialize)]
pub(crate) struct ResizeQuery {
    #[serde(default)]
    h: String,
    #[serde(default)]
    w: String,
}

impl ResizeQuery {
    /// # Errors
    /// 400 with Docker's message.
    pub(crate) fn read(&self) -> Result<TerminalSize, ApiError> {
        let number = |what: &str, text: &str| {
            let wrong = |why: &str| ApiError::bad_request(format!("invalid resize {what} {text:?}: {why}"));
            let number: i128 = text.parse().map_err(|_| wrong("invalid syntax"))?;
            let number = u32::try_from(number).map_err(|_| wrong("value out of range"))?;
            Ok::<_, ApiError>(u16::try_from(number).unwrap_or(u16::MAX))
        };
        Ok(TerminalSize { height: number("height", &self.h)?, width: number("width", &self.w)? })
    }
}

/// A boolean of a query: true, except for the words that Docker takes as false.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flag(pub bool);

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(Self(!matches!(text.trim().to_lowercase().as_str(), "" | "0" | "no" | "false" | "none")))
    }
}

/// `filters=` of a list: `{"key":{"value":true}}` from the CLI, `{"key":["value"]}` from docker-py.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Filters(BTreeMap<String, BTreeSet<String>>);

impl Filters {
    ///
    /// # Errors
    /// 400 for any other form.
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Values {
            Map(BTreeMap<String, bool>),
            List(Vec<String>),
        }
        if text.is_empty() {
            return Ok(Self::default());
        }
        let raw: BTreeMap<String, Values> =
            serde_json::from_str(text).map_err(|_| ApiError::bad_request("invalid filter"))?;
        Ok(Self(
            raw.into_iter()
                .map(|(key, values)| match values {
                    Values::Map(map) => (key, map.into_keys().collect()),
                    Values::List(list) => (key, list.into_iter().collect()),
                })
                .collect(),
        ))
    }

    /// Refuses keys that are not in `known`.
    ///
    /// # Errors
    /// 400 with the first unknown key.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), ApiError> {
        match self.0.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(ApiError::bad_request(format!("invalid filter '{key}'"))),
            None => Ok(()),
        }
    }

    /// All keys with their values.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        self.0.iter().map(|(key, values)| (&key[..], values.iter().cloned().collect()))
    }

    /// The values of a key, sorted; empty when the key is absent.
    pub(crate) fn get(&self, key: &str) -> BTreeSet<String> {
        self.0.get(key).cloned().unwrap_or_default()
    }

    /// Whether one of the key's values satisfies `test`; true when the key is absent.
    pub(crate) fn any(&self, key: &str, test: impl Fn(&str) -> bool) -> bool {
        self.0.get(key).is_none_or(|values| values.is_empty() || values.iter().any(|v| test(v)))
    }

    /// The key's values as regular expressions that search a text (moby `api/types/filters`, `Match`). Matching takes
    /// linear time for any pattern, so clients cannot slow the server down.
    ///
    /// # Errors
    /// 400 for an invalid expression.
    pub(crate) fn patterns(&self, key: &str) -> Result<Patterns, ApiError> {
        let Some(values) = self.0.get(key).filter(|values| !values.is_empty()) else { return Ok(Patterns(None)) };
        let set = RegexSetBuilder::new(values).size_limit(PATTERN_BYTES).build();
        let set = set.map_err(|e| ApiError::bad_request(format!("invalid filter '{key}': {e}")))?;
        Ok(Patterns(Some(set)))
    }

    /// The value of a boolean key.
    ///
    /// # Errors
    /// 400 for a value that is not a boolean.
    pub(crate) fn flag(&self, key: &str) -> Result<Option<bool>, ApiError> {
        let Some(values) = self.0.get(key) else { return Ok(None) };
        let mut found = None;
        for value in values {
            found = Some(match value.as_str() {
                "1" | "t" | "true" | "True" | "TRUE" => true,
                "0" | "f" | "false" | "False" | "FALSE" => false,
                _ => return Err(ApiError::bad_request(format!("invalid filter '{key}=[{value}]'"))),
            });
        }
        Ok(found)
    }

    /// Whether `labels` satisfy all of the key's values, `name` or `name=value`.
    pub(crate) fn labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.0.get(key).is_none_or(|wanted| wanted.iter().all(|want| has_label(labels, want)))
    }

    /// The filter of a prune request: `label`, `label!` and `until`, which is a time or a duration before `now`.
    ///
    /// # Errors
    /// 400 for an `until` that is invalid or given more than once.
    pub(crate) fn prune_filter(&self, now: Timestamp) -> Result<PruneFilter<'_>, ApiError> {
        let until = match self.get("until").iter().collect::<Vec<_>>()[..] {
            [] => None,
            [text] => Some(time::parse_past_time(text, now).map_err(ApiError::bad_request)?),
            _ => return Err(ApiError::bad_request("more than one until filter specified")),
        };
        Ok(PruneFilter { filters: self, until })
    }
}

pub(crate) fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|v| v == value),
        None => labels.contains_key(wanted),
    }
}

/// Selects the objects that a prune request may remove.
pub(crate) struct PruneFilter<'a> {
    filters: &'a Filters,
    until: Option<Timestamp>,
}

impl PruneFilter<'_> {
    /// Keys of all prune requests except that of volumes, which has no `until`.
    pub(crate) const KEYS: [&'static str; 3] = ["label", "label!", "until"];

    /// Whether an object with these labels and this time of creation may be removed.
    pub(crate) fn matches(&self, labels: &BTreeMap<String, String>, created: Timestamp) -> bool {
        self.filters.labels("label", labels)
            && !self.filters.get("label!").iter().any(|unwanted| has_label(labels, unwanted))
            && self.until.is_none_or(|until| created < until)
    }
}

/// Regular expressions of a filter.
pub(crate) struct Patterns(Option<RegexSet>);

impl Patterns {
    /// Whether one of them is found in `text`; true when there are none.
    pub(crate) fn matches(&self, text: &str) -> bool {
        self.0.as_ref().is_none_or(|set| set.is_match(text))
    }
}

impl<'de> Deserialize<'de> for Filters {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).map_err(|e| serde::de::Error::custom(e.message()))
    }
}

/// Reads the object version that an update is based on.
///
/// # Errors
/// 400 when it is missing or not a number.
pub(crate) fn object_version(kind: &str, text: Option<&str>) -> Result<Version, ApiError> {
    let text = text.unwrap_or("");
    text.parse().map(Version).map_err(|_| {
        ApiError::bad_request(format!(
            "invalid {kind} version '{text}': strconv.ParseUint: parsing \"{text}\": invalid syntax"
        ))
    })
}

/// The author of the changes that a request makes. `None` when its client is not known.
pub fn author(request: &Parts) -> Option<Arc<str>> {
    request.extensions.get::<Peer>().map(|peer| peer.author(&request.headers))
}

/// The credentials in `X-Registry-Auth`. The CLI sends `{}` when it has none; like dockerd, skep ignores an unreadable
/// header.
pub(crate) fn registry_auth(headers: &http::HeaderMap) -> Option<RegistryAuth> {
    use base64::Engine;
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
    let text = headers.get("x-registry-auth")?.to_str().ok()?;
    if text.is_empty() {
        return None;
    }
    let decoded = BASE64_URL_SAFE.decode(text).or_else(|_| BASE64_STANDARD.decode(text)).ok()?;
    let value: Value = serde_json::from_slice(&decoded).ok()?;
    (value.is_object() && !types::missing::is_zero(&value)).then(|| RegistryAuth(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn both_encodings_of_a_filter_mean_the_same(key in "[a-z_-]{1,8}", values in prop::collection::btree_set(".{0,8}", 0..4)) {
            let map: BTreeMap<_, _> = values.iter().map(|v| (v.clone(), true)).collect();
            let cli = serde_json::json!({ key.clone(): map }).to_string();
            let python = serde_json::json!({ key.clone(): values }).to_string();
            prop_assert_eq!(Filters::parse(&cli).unwrap(), Filters::parse(&python).unwrap());
            prop_assert_eq!(Filters::parse(&cli).unwrap().get(&key), values);
        }

        #[test]
        fn arbitrary_filters_and_bodies_never_panic(text in ".{0,64}") {
            let _ = Filters::parse(&text);
            let _ = parse_json::<Value>(text.as_bytes());
        }
    }

    #[test]
    fn names_are_found_by_regular_expressions_and_bad_ones_are_refused() {
        let matches = |pattern: &str, text: &str| {
            Filters::parse(&serde_json::json!({ "name": [pattern] }).to_string())
                .unwrap()
                .patterns("name")
                .map(|p| p.matches(text))
        };
        for (pattern, text, expected) in
            [("web", "my-web-1", true), ("^web$", "web1", false), ("^(a|b)$", "b", true), ("^w.b", "wob", true)]
        {
            assert_eq!(matches(pattern, text), Ok(expected), "{pattern} in {text}");
        }
        assert!(matches("(", "x").unwrap_err().message().starts_with("invalid filter 'name'"));
        assert!(matches("(a{1000}){1000}", "x").is_err());
        assert!(Filters::default().patterns("name").unwrap().matches("anything"));
    }

    #[test]
    fn a_prune_spares_what_is_new_and_what_has_an_unwanted_label() {
        let now = Timestamp(1_000_000_000);
        let labels = |text: &str| BTreeMap::from([(text.to_owned(), "1".to_owned())]);
        let matches = |filters: &str, label: &str, hours_old: u64| {
            let filters = Filters::parse(filters).unwrap();
            filters.prune_filter(now).map(|p| p.matches(&labels(label), Timestamp(now.0 - hours_old * 3_600_000)))
        };
        assert_eq!(matches(r#"{"until":["24h"]}"#, "a", 25), Ok(true));
        assert_eq!(matches(r#"{"until":["24h"]}"#, "a", 23), Ok(false));
        assert_eq!(matches(r#"{"label!":{"keep":true}}"#, "keep", 1), Ok(false));
        assert_eq!(matches(r#"{"label!":["keep=2"],"label":["keep"]}"#, "keep", 1), Ok(true));
        assert!(
            matches(r#"{"until":["soon"]}"#, "a", 1).is_err() && matches(r#"{"until":["1h","2h"]}"#, "a", 1).is_err()
        );
    }

    #[test]
    fn an_unknown_filter_is_named() {
        let error = Filters::parse(r#"{"colour":{"red":true}}"#).unwrap().only(&["name"]).unwrap_err();
        assert_eq!(error.message(), "invalid filter 'colour'");
    }

    #[test]
    fn empty_credentials_are_none() {
        use base64::Engine;
        let mut headers = http::HeaderMap::new();
        headers.insert("x-registry-auth", base64::prelude::BASE64_URL_SAFE.encode("{}").parse().unwrap());
        assert_eq!(registry_auth(&headers), None);
        headers.insert("x-registry-auth", "nonsense".parse().unwrap());
        assert_eq!(registry_auth(&headers), None);
        let some = base64::prelude::BASE64_URL_SAFE.encode(r#"{"username":"u"}"#);
        headers.insert("x-registry-auth", some.parse().unwrap());
        assert_eq!(registry_auth(&headers), Some(RegistryAuth(some)));
    }
}
