//! Parses a request: its path, query and body.

use axum::body::Body;
use http::{Method, Request, header};
use serde_json::Value;
use skep_operations::access::Token;
use skep_proto::model::role::Role;

use crate::kinds::{self, Kind};
use crate::options::{self, Query};
use crate::rbac::Account;
use crate::refusal::Refusal;
use crate::schema::protobuf;
use crate::table::{self, Include};
use crate::view::hidden::hide;

/// Maximum body size in bytes, the same as in the Kubernetes API server.
const MAX_BODY: usize = 3 << 20;
/// Maximum number of values in a body. Each takes far more memory than its text.
pub const MAX_VALUES: usize = 250_000;

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Get,
    Create,
    Update,
    Patch,
    Delete,
}

impl Verb {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
        }
    }
}

/// The object or objects that a path names.
#[derive(Debug, Clone)]
pub struct RequestTarget {
    pub kind: Kind,
    /// `None` for all namespaces, and for kinds without one.
    pub namespace: Option<String>,
    /// `None` for all objects.
    pub name: Option<String>,
    /// Empty for the object itself.
    pub sub: String,
}

impl RequestTarget {
    /// Reads `/api/v1/…` and `/apis/GROUP/VERSION/…` for a built-in kind.
    pub fn read(path: &str) -> Option<Self> {
        Self::read_with(path, |group, version, plural| {
            kinds::find(group, plural).filter(|kind| kind.version() == version).cloned()
        })
    }

    /// `find` gets group, version and plural.
    pub fn read_with(path: &str, find: impl FnOnce(&str, &str, &str) -> Option<Kind>) -> Option<Self> {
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
        let kind = find(group, version, plural)?;
        let (name, sub) = match rest {
            [] => (None, String::new()),
            // The rest is the path in the pod.
            [name, "proxy", ..] => (Some((*name).to_owned()), "proxy".to_owned()),
            [name, sub @ ..] => (Some((*name).to_owned()), sub.join("/")),
        };
        if (kind.namespaced && namespace.is_none() && name.is_some()) || (!kind.namespaced && namespace.is_some()) {
            return None;
        }
        Some(Self { kind, namespace, name, sub })
    }

    /// What a method does here.
    ///
    /// # Errors
    /// For each pair of method and sub-resource that is not listed.
    pub fn verb(&self, method: &Method) -> Result<Verb, Refusal> {
        let sub = match self.sub.as_str() {
            sub if sub.is_empty() || self.kind.sub.contains(&sub) => sub,
            _ => return Err(Refusal::no_path()),
        };
        Ok(match (method.as_str(), sub, self.name.is_some()) {
            ("GET", "" | "status" | "scale" | "ephemeralcontainers" | "log" | "exec" | "attach" | "portforward", _) => {
                Verb::Get
            }
            ("POST", "", false)
            | ("POST", "eviction" | "exec" | "attach" | "portforward" | "token" | "proxy", true) => Verb::Create,
            ("GET" | "HEAD" | "OPTIONS", "proxy", _) => Verb::Get,
            ("PUT", "" | "status" | "scale" | "finalize" | "ephemeralcontainers" | "proxy", true) => Verb::Update,
            ("PATCH", "" | "status" | "scale" | "ephemeralcontainers" | "proxy", true) => Verb::Patch,
            ("DELETE", "" | "proxy", _) => Verb::Delete,
            _ => return Err(Refusal::no_method(format!("{method} is not possible here"))),
        })
    }

    /// The namespace of one object; empty for kinds without one.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    /// As Roles name it: `pods/log`.
    pub fn resource(&self) -> String {
        if self.sub.is_empty() { self.kind.plural().to_owned() } else { format!("{}/{}", self.kind.plural(), self.sub) }
    }

    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }
}

fn decode(part: &str) -> String {
    let pair = format!("x={}", part.replace('+', "%2B"));
    url::form_urlencoded::parse(pair.as_bytes()).next().map(|(_, value)| value.into_owned()).unwrap_or_default()
}

/// An authenticated request.
pub struct Call {
    pub user: Token,
    /// For a request of a pod. Its `user` then has the role admin, and Roles decide what it may do.
    pub account: Option<Account>,
    pub method: Method,
    pub path: String,
    pub query: Query,
    pub request: Request<Body>,
}

impl Call {
    pub fn new(user: Token, request: Request<Body>) -> Self {
        let path = request.uri().path().to_owned();
        let query = Query::read(request.uri().query().unwrap_or_default());
        Self { user, account: None, method: request.method().clone(), path, query, request }
    }

    pub fn header(&self, name: header::HeaderName) -> &str {
        self.request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The account that `kubectl --as` names.
    ///
    /// # Errors
    /// For any other user, and for groups: the request must not run with other rights than it asks for.
    pub fn impersonated(&self) -> Result<Option<Account>, Refusal> {
        let headers = self.request.headers();
        let count = headers.keys().filter(|name| name.as_str().starts_with("impersonate-")).count();
        if count == 0 {
            return Ok(None);
        }
        let is_allowed = count == 1 && self.user.role == Role::Admin;
        let user = if is_allowed { headers.get("impersonate-user").and_then(|name| name.to_str().ok()) } else { None };
        let refusal = || {
            Refusal::forbidden(
                "only system:serviceaccount:NAMESPACE:NAME can be impersonated, without groups, by an admin or an account",
            )
        };
        user.and_then(Account::parse).ok_or_else(refusal).map(Some)
    }

    /// The form in which the client sees objects.
    pub fn form(&mut self) -> Result<Form, Refusal> {
        let include = options::include(&mut self.query)?;
        let table = self.header(header::ACCEPT).contains("as=Table").then_some(include);
        Ok(Form { table, is_metadata: self.wants_metadata(), role: self.user.role })
    }

    pub fn wants_metadata(&self) -> bool {
        self.header(header::ACCEPT).contains("as=PartialObjectMetadata")
    }

    /// Without parameters.
    pub fn media_type(&self) -> &str {
        self.header(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim()
    }

    /// Takes the body; null for none.
    ///
    /// # Errors
    /// When it is too large, truncated, or neither JSON nor YAML nor protobuf.
    pub async fn body(&mut self) -> Result<Value, Refusal> {
        let bytes = axum::body::to_bytes(std::mem::take(self.request.body_mut()), MAX_BODY).await;
        parse(
            &bytes.map_err(|_| Refusal::too_large(format!("a body has at most {MAX_BODY} bytes")))?,
            self.media_type(),
        )
    }

    /// Takes a body that is an object or empty.
    pub async fn object(&mut self) -> Result<Value, Refusal> {
        match self.body().await? {
            object @ (Value::Null | Value::Object(_)) => Ok(object),
            _ => Err(Refusal::bad("the body is no object")),
        }
    }
}

/// How objects are shown to a client.
#[derive(Debug, Clone, Copy)]
pub struct Form {
    /// What to include in each row besides its cells, if the client requests a `Table`.
    pub table: Option<Include>,
    /// The client asks for metadata only.
    pub is_metadata: bool,
    pub role: Role,
}

impl Form {
    /// Whether objects are sent as they are.
    pub fn is_whole(self) -> bool {
        self.table.is_none() && !self.is_metadata && self.role == Role::Admin
    }

    /// An object, without what the client may not or does not want to see. A table is made from the result.
    pub fn reduce(self, kind: &Kind, mut object: Value) -> Value {
        if self.role < Role::Admin {
            hide(kind, &mut object);
        }
        if self.is_metadata && self.table.is_none() { table::metadata_of(&object) } else { object }
    }
}

/// At least the number of values in a JSON text, counted without decoding it.
pub fn count_values(json: &[u8]) -> usize {
    let mut count = 1;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Detects the format from the content, because the media type is not always right.
pub fn parse(body: &[u8], media_type: &str) -> Result<Value, Refusal> {
    if body.is_empty() {
        return Ok(Value::Null);
    }
    if body.starts_with(protobuf::MAGIC) {
        return protobuf::decode(body).map_err(Refusal::bad);
    }
    if matches!(body.trim_ascii_start(), [b'{' | b'[', ..]) && count_values(body) > MAX_VALUES {
        return Err(Refusal::too_large(format!("a body has at most {MAX_VALUES} values")));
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
        RequestTarget::read(path).map(|target| (target.kind.kind, target.namespace, target.name, target.sub))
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

    #[test]
    fn a_method_works_only_where_it_is_listed() {
        let verb = |method: &str, path: &str| {
            let target = RequestTarget::read(&format!("/{}", path.replace('~', "v1/namespaces/a"))).unwrap();
            target.verb(&method.parse().unwrap()).map_err(|refusal| refusal.code)
        };
        assert_eq!(verb("POST", "api/~/pods/b/eviction"), Ok(Verb::Create));
        assert_eq!(verb("GET", "api/~/pods/b/eviction"), Err(405));
        assert_eq!(verb("OPTIONS", "apis/apps/~/deployments/b/scale"), Err(405));
        assert_eq!(verb("DELETE", "apis/apps/~/deployments/b/status"), Err(405));
        assert_eq!(verb("POST", "apis/apps/~/deployments/b/eviction"), Err(404));
        assert_eq!(verb("PATCH", "api/~/configmaps/b/scale"), Err(404));
    }

    #[test]
    fn values_are_counted_before_they_are_decoded() {
        let many = format!("[{}0]", "{},".repeat(MAX_VALUES));
        assert_eq!(parse(many.as_bytes(), "").unwrap_err().code, 413);
        assert_eq!(parse(format!("[{many:?}]").as_bytes(), "").unwrap()[0], many);
    }
}
