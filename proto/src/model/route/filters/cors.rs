//! Which other sites may read a route's responses (Fetch standard, "CORS protocol").

use std::time::Duration;

const ANY: &str = "*";

/// The lists are values of headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    /// As browsers send them. The first label of a host may be `*`.
    pub origins: Vec<String>,
    pub methods: String,
    /// Empty for those that a preflight asks for.
    pub headers: String,
    pub expose: String,
    pub has_credentials: bool,
    pub max_age: Duration,
}

impl Cors {
    /// Whether all origins are allowed.
    pub fn is_public(&self) -> bool {
        self.origins == [ANY]
    }

    pub fn allows(&self, origin: &str) -> bool {
        let matches = |allowed: &String| match allowed.split_once('*') {
            Some((scheme, rest)) => origin.strip_circumfix(scheme, rest).is_some_and(is_label),
            None => allowed == origin,
        };
        self.is_public() || self.origins.iter().any(matches)
    }
}

/// Reads `*`, or a list of origins.
pub fn origins(text: &str) -> Option<Vec<String>> {
    if text.trim() == ANY { Some(vec![ANY.into()]) } else { text.split(',').map(origin).collect() }
}

/// Browsers send neither a path nor the scheme's own port (RFC 6454 section 6.2).
fn origin(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let (scheme, rest) = text.trim_suffix('/').split_once("://")?;
    let (host, port) = match rest.split_once(':') {
        Some((host, port)) => (host, Some(port.parse::<u16>().ok()?)),
        None => (rest, None),
    };
    let port = port.filter(|port| ![("http", 80), ("https", 443)].contains(&(scheme, *port)));
    let is_valid = is_label(scheme) && host.trim_prefix("*.").split('.').all(is_label);
    is_valid.then(|| format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()))
}

fn is_label(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
