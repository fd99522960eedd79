//! Registry credentials in the format of Docker's config file and of `kubernetes.io/dockerconfigjson`: per registry,
//! optionally limited to image paths with a prefix.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use serde_json::{Map, Value, json};

use crate::model::container::RegistryAuth;
use crate::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST, DEFAULT_SERVER, Parts, server_host, split_registry};

/// Credentials by registry. `Debug` does not print them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials(BTreeMap<String, Value>);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({} registries)", self.0.len())
    }
}

impl Credentials {
    /// Reads the entries of `auths`: `username` and `password`, both in `auth`, or an `identitytoken`.
    pub fn from_auths(auths: &Map<String, Value>) -> Self {
        Self(auths.iter().map(|(key, entry)| (key.clone(), entry.clone())).collect())
    }

    /// Reads an `X-Registry-Config` header (Engine API, `ImageBuild`): base64url of JSON. `None` for anything else.
    pub fn from_header(text: &str) -> Option<Self> {
        let json = BASE64_URL_SAFE.decode(text).or_else(|_| BASE64_STANDARD.decode(text)).ok()?;
        match serde_json::from_slice(&json) {
            Ok(Value::Object(auths)) => Some(Self::from_auths(&auths)),
            _ => None,
        }
    }

    /// The value of an `X-Registry-Config` header.
    pub fn header(&self) -> String {
        BASE64_URL_SAFE.encode(json!(self.0).to_string())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the credentials for one image.
    pub fn insert(&mut self, image: &str, auth: &RegistryAuth) {
        let (registry, path) = split_registry(Parts::of(image).name);
        self.insert_under(format!("{registry}/{path}"), auth);
    }

    /// Adds those for a registry, or for a path in it.
    pub fn insert_under(&mut self, key: String, auth: &RegistryAuth) {
        let decoded = BASE64_URL_SAFE.decode(&auth.0).or_else(|_| BASE64_STANDARD.decode(&auth.0)).unwrap_or_default();
        if let Ok(Value::Object(entry)) = serde_json::from_slice(&decoded) {
            self.0.insert(key, Value::Object(entry));
        }
    }

    /// The credentials for an image, from the most specific matching key (kubelet, `pkg/credentialprovider`: a host,
    /// whose parts between dots may be patterns, then a prefix of the path).
    pub fn for_image(&self, image: &str) -> Option<RegistryAuth> {
        let (registry, path) = split_registry(Parts::of(image).name);
        let matches = |key: &str| {
            let (host, below) = parts(key);
            let in_path = below.is_empty()
                || path.strip_prefix(below).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            (in_path && host_matches(&host, registry)).then_some((below.len(), host.len()))
        };
        let found = self.0.iter().filter_map(|(key, entry)| Some((matches(key)?, entry)));
        let (_, entry) = found.max_by_key(|(rank, _)| *rank)?;
        header_of(entry, registry)
    }
}

/// The value of `X-Registry-Auth` for an entry; `None` for an empty entry.
fn header_of(entry: &Value, registry: &str) -> Option<RegistryAuth> {
    let text = |key: &str| entry[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let server = if registry == DEFAULT_REGISTRY { DEFAULT_SERVER } else { registry };
    for token in ["identitytoken", "registrytoken"] {
        if let Some(value) = text(token) {
            return Some(encoded(&json!({token: value, "serveraddress": server})));
        }
    }
    let (user, password) = match (text("username"), text("auth")) {
        (Some(user), _) => (user, text("password").unwrap_or_default()),
        (None, Some(auth)) => {
            let plain = String::from_utf8(BASE64_STANDARD.decode(auth.trim()).ok()?).ok()?;
            let (user, password) = plain.split_once(':')?;
            (user.to_owned(), password.trim_end_matches('\0').to_owned())
        }
        (None, None) => return None,
    };
    Some(encoded(&json!({"username": user, "password": password, "serveraddress": server})))
}

fn encoded(value: &Value) -> RegistryAuth {
    RegistryAuth(BASE64_URL_SAFE.encode(value.to_string()))
}

/// Splits a key into host and path: `https://index.docker.io/v1/`, `registry.example:5000`, `*.example/team`.
fn parts(key: &str) -> (String, &str) {
    let bare = key.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let host =
        if [DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST].contains(&server_host(host)) { DEFAULT_REGISTRY } else { host };
    // `v1` and `v2` are versions of the registry protocol, not paths of images.
    let path = if ["v1", "v2"].contains(&path) { "" } else { path };
    (host.to_owned(), path)
}

/// Whether a host matches a pattern, in which `*` stands for any text without dots.
fn host_matches(pattern: &str, host: &str) -> bool {
    let pattern: Vec<&str> = pattern.split('.').collect();
    let host: Vec<&str> = host.split('.').collect();
    let matches = |(pattern, host): (&&str, &&str)| match pattern.split_once('*') {
        Some((head, tail)) => {
            host.len() >= head.len() + tail.len()
                && host.starts_with(head)
                && host.ends_with(tail)
                && !tail.contains('*')
        }
        None => pattern == host,
    };
    pattern.len() == host.len() && pattern.iter().zip(&host).all(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(credentials: &Credentials, image: &str) -> Option<String> {
        let RegistryAuth(header) = credentials.for_image(image)?;
        let value: Value = serde_json::from_slice(&BASE64_URL_SAFE.decode(header).unwrap()).unwrap();
        Some(value["username"].as_str().or(value["identitytoken"].as_str()).unwrap().to_owned())
    }

    fn credentials() -> Credentials {
        let auths = json!({
            "https://index.docker.io/v1/": {"auth": BASE64_STANDARD.encode("hub:p:w")},
            "r.example:5000": {"username": "r", "password": "x"},
            "r.example:5000/team": {"username": "team", "password": "x"},
            "*.dkr.example.com": {"identitytoken": "token"},
            "empty.example": {},
        });
        Credentials::from_auths(auths.as_object().unwrap())
    }

    #[test]
    fn each_image_gets_the_most_specific_credentials_and_no_others() {
        let credentials = credentials();
        let rows = [
            ("nginx", Some("hub")),
            ("docker.io/library/nginx:1@sha256:00", Some("hub")),
            ("r.example:5000/app:1", Some("r")),
            ("r.example:5000/team/app", Some("team")),
            ("r.example:5000/teams/app", Some("r")),
            ("a.dkr.example.com/x", Some("token")),
            ("a.b.dkr.example.com/x", None),
            ("other.example/nginx", None),
            ("empty.example/nginx", None),
        ];
        for (image, expected) in rows {
            assert_eq!(user(&credentials, image).as_deref(), expected, "{image}");
        }
        assert_eq!(format!("{credentials:?}"), "Credentials(5 registries)");
    }

    #[test]
    fn a_header_has_the_credentials_of_the_inserted_images_only() {
        let mut sent = Credentials::default();
        for image in ["r.example:5000/team/app:2", "nginx:1"] {
            sent.insert(image, &credentials().for_image(image).unwrap());
        }
        let read = Credentials::from_header(&sent.header()).unwrap();
        assert_eq!(user(&read, "r.example:5000/team/app:2").as_deref(), Some("team"));
        assert_eq!(user(&read, "nginx").as_deref(), Some("hub"));
        assert_eq!(user(&read, "r.example:5000/other"), None);
        assert_eq!((Credentials::from_header("%"), Credentials::from_header("W10=")), (None, None));
    }
}
