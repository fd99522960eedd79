//! Targets of redirects. Their variables have the names of nginx's, so annotations of ingress-nginx need no translation.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(String);

/// What a client has asked for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Variables<'a> {
    pub scheme: &'a str,
    pub host: &'a str,
    /// With the port, if the client has sent one.
    pub authority: &'a str,
    pub method: &'a str,
    /// Path and query.
    pub target: &'a str,
}

impl Template {
    /// The author chooses the site: a request must not make `//other.example` of a path.
    pub fn parse(text: &str) -> Option<Self> {
        let after_scheme = ["https://", "http://", "$scheme://"].iter().find_map(|scheme| text.strip_prefix(scheme));
        let has_site = match after_scheme {
            Some(rest) => {
                rest.starts_with(char::is_alphanumeric)
                    || ["$host", "$http_host"].iter().any(|own| rest.starts_with(own))
            }
            None => text.strip_prefix('/').is_some_and(|rest| !rest.starts_with(['/', '\\', '$'])),
        };
        let are_known = text.split('$').skip(1).all(|part| Variables::default().get(split_name(part).0).is_some());
        (has_site && are_known && text.bytes().all(|byte| byte.is_ascii_graphic())).then(|| Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn expand(&self, request: &Variables<'_>) -> String {
        let mut parts = self.0.split('$');
        let mut url = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.map(split_name) {
            url.extend([request.get(name).unwrap_or_default().as_str(), rest]);
        }
        url
    }

    /// For a page that signs a user in. Authelia and oauth2-proxy then return to the URL in the parameter `rd`.
    pub fn expand_with_return(&self, request: &Variables<'_>) -> String {
        let url = self.expand(request);
        if self.0.contains("?rd=") || self.0.contains("&rd=") {
            return url;
        }
        format!("{url}{}rd={}", if url.contains('?') { '&' } else { '?' }, utf8_percent_encode(&request.url(), ESCAPED))
    }
}

impl Variables<'_> {
    pub fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.authority, self.target)
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        Some(match name {
            "scheme" => self.scheme.into(),
            "host" => self.host.into(),
            "http_host" => self.authority.into(),
            "request_method" => utf8_percent_encode(self.method, ESCAPED).to_string(),
            "request_uri" => self.target.into(),
            "escaped_request_uri" => utf8_percent_encode(self.target, ESCAPED).to_string(),
            _ => return None,
        })
    }
}

/// The name of a variable, and the text after it.
pub(super) fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len()))
}
