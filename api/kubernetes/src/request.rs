//! Parses a request: its path, query and body.

use std::collections::BTreeMap;

use axum::body::Body;
use http::{HeaderMap, Method, Request, header};
use serde_json::Value;
use skep_backend::access::{Role, Token};

use crate::kinds::{self, Class, Kind};
use crate::refusal::Refusal;
use crate::schema::protobuf;
use crate::selector::Selector;
use crate::table::Include;

/// Maximum body size in bytes, the same as in the Kubernetes API server.
const MAX_BODY: usize = 3 << 20;

/// The object or objects that a path names.
#[derive(Debug, Clone, PartialEq)]
pub struct Target {
    pub kind: &'static Kind,
    /// `None` for all namespaces, and for kinds without one.
    pub namespace: Option<String>,
    /// `None` for all objects.
    pub name: Option<String>,
    /// Empty for the object itself.
    pub sub: String,
}

impl Target {
    /// Reads `/api/v1/…` and `/apis/GROUP/VERSION/…`.
    pub fn read(path: &str) -> Option<Self> {
        let parts: Vec<String> = path.trim_matches('/').split('/').map(decode).collect();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let (group, version, rest) = match parts.as_slice() {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ => return None,
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() && !matches!(rest[0], "status" | "finalize") => {
                (Some((*namespace).to_owned()), rest)
            }
            rest => (None, rest),
        };
        let (plural, rest) = rest.split_first()?;
        // kubectl tries several versions of what is refused, and shows the last answer.
        let is_refused = |kind: &Kind| matches!(kind.class, Class::Refused(_));
        let kind = kinds::find(group, plural).filter(|kind| kind.version == version || is_refused(kind))?;
        let (name, sub) = match rest {
            [] => (None, String::new()),
            [name, sub @ ..] => (Some((*name).to_owned()), sub.join("/")),
        };
        if (kind.namespaced && namespace.is_none() && name.is_some()) || (!kind.namespaced && namespace.is_some()) {
            return None;
        }
        Some(Self { kind, namespace, name, sub })
    }

    /// The namespace of one object; empty for kinds without one.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }
}

fn decode(part: &str) -> String {
    let pair = format!("x={}", part.replace('+', "%2B"));
    url::form_urlencoded::parse(pair.as_bytes()).next().map(|(_, value)| value.into_owned()).unwrap_or_default()
}

#[derive(Debug, Clone, Default)]
pub struct Query(BTreeMap<String, Vec<String>>);

impl Query {
    pub fn read(text: &str) -> Self {
        let mut query: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, value) in url::form_urlencoded::parse(text.as_bytes()) {
            query.entry(key.into_owned()).or_default().push(value.into_owned());
        }
        Self(query)
    }

    pub fn text(&self, key: &str) -> &str {
        self.0.get(key).and_then(|values| values.first()).map(String::as_str).unwrap_or_default()
    }

    pub fn all(&self, key: &str) -> &[String] {
        self.0.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    pub fn is_true(&self, key: &str) -> bool {
        matches!(self.text(key), "true" | "1")
    }

    pub fn number<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.text(key).parse().ok()
    }

    pub fn selector(&self) -> Selector {
        Selector::new(self.text("labelSelector"), self.text("fieldSelector"))
    }
}

#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// The field manager that will own the changed fields.
    pub manager: String,
    pub is_dry_run: bool,
    pub force: bool,
    pub validation: Validation,
    pub role: Role,
}

/// What happens with unknown keys (`fieldValidation`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validation {
    Strict,
    Warn,
    Ignore,
}

impl WriteOptions {
    pub fn read(query: &Query, headers: &HeaderMap, role: Role) -> Self {
        let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("unknown");
        let manager = match query.text("fieldManager") {
            "" => agent.split('/').next().unwrap_or("unknown").to_owned(),
            manager => manager.to_owned(),
        };
        let validation = match query.text("fieldValidation") {
            "Strict" => Validation::Strict,
            "Ignore" => Validation::Ignore,
            _ => Validation::Warn,
        };
        Self { manager, is_dry_run: !query.text("dryRun").is_empty(), force: query.is_true("force"), validation, role }
    }
}

/// An authenticated request.
pub struct Call {
    pub user: Token,
    pub method: Method,
    pub path: String,
    pub query: Query,
    pub request: Request<Body>,
}

impl Call {
    pub fn new(user: Token, request: Request<Body>) -> Self {
        let (path, query) = (request.uri().path().to_owned(), Query::read(request.uri().query().unwrap_or_default()));
        Self { user, method: request.method().clone(), path, query, request }
    }

    pub fn header(&self, name: header::HeaderName) -> &str {
        self.request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// What to include in each row besides its cells, if the client requests a `Table`.
    pub fn table(&self) -> Option<Include> {
        let include = match self.query.text("includeObject") {
            "None" => Include::Nothing,
            // For `--sort-by`.
            "Object" => Include::Object,
            _ => Include::Metadata,
        };
        self.header(header::ACCEPT).contains("as=Table").then_some(include)
    }

    pub fn options(&self) -> WriteOptions {
        WriteOptions::read(&self.query, self.request.headers(), self.user.role)
    }

    /// The raw body and its media type.
    ///
    /// # Errors
    /// When the body is too large or truncated.
    pub async fn bytes(self) -> Result<(bytes::Bytes, String), Refusal> {
        let kind = self.header(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim().to_owned();
        let too_large = |_| Refusal::new(413, "RequestEntityTooLarge", format!("a body has at most {MAX_BODY} bytes"));
        Ok((axum::body::to_bytes(self.request.into_body(), MAX_BODY).await.map_err(too_large)?, kind))
    }

    /// The object in the body; null for none.
    ///
    /// # Errors
    /// When it is neither JSON nor YAML nor protobuf.
    pub async fn object(self) -> Result<Value, Refusal> {
        let (body, kind) = self.bytes().await?;
        match parse(&body, &kind)? {
            object @ (Value::Null | Value::Object(_)) => Ok(object),
            _ => Err(Refusal::bad("the body is no object")),
        }
    }
}

/// Detects the format from the content, because the media type is not always right.
pub fn parse(body: &[u8], media_type: &str) -> Result<Value, Refusal> {
    if body.is_empty() {
        return Ok(Value::Null);
    }
    if body.starts_with(protobuf::MAGIC) {
        return protobuf::decode(body).map_err(Refusal::bad);
    }
    match serde_json::from_slice(body) {
        Ok(value) => Ok(value),
        Err(_) if media_type.contains("yaml") => {
            let text = std::str::from_utf8(body).map_err(|_| Refusal::bad("the body is not text"))?;
            serde_saphyr::from_str(text).map_err(|error| Refusal::bad(format!("the body is not YAML: {error}")))
        }
        Err(error) => Err(Refusal::bad(format!("the body is not JSON: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(path: &str) -> Option<(&'static str, Option<String>, Option<String>, String)> {
        Target::read(path).map(|target| (target.kind.kind, target.namespace, target.name, target.sub))
    }

    #[test]
    fn paths_name_kinds_and_objects() {
        let text = |text: &str| Some(text.to_owned());
        for (path, expected) in [
            ("/api/v1/pods", Some(("Pod", None, None, String::new()))),
            ("/api/v1/namespaces", Some(("Namespace", None, None, String::new()))),
            ("/api/v1/namespaces/shop", Some(("Namespace", None, text("shop"), String::new()))),
            ("/api/v1/namespaces/shop/finalize", Some(("Namespace", None, text("shop"), "finalize".into()))),
            ("/api/v1/namespaces/shop/pods/a/log", Some(("Pod", text("shop"), text("a"), "log".into()))),
            (
                "/apis/apps/v1/namespaces/a/deployments/b/scale",
                Some(("Deployment", text("a"), text("b"), "scale".into())),
            ),
            ("/apis/apps/v1beta1/deployments", None),
            ("/api/v1/pods/a", None),
            ("/api/v1/namespaces/a/nodes", None),
            ("/api/v1/nothing", None),
        ] {
            assert_eq!(target(path), expected, "{path}");
        }
    }
}
