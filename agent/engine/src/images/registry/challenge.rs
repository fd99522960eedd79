//! The authentication that an answer asks for (RFC 9110, section 11.6.1; RFC 6750, section 3).

use std::collections::HashMap;

use reqwest::header::{HeaderMap, WWW_AUTHENTICATE};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Challenge {
    Basic,
    Bearer(Bearer),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bearer {
    /// The address of the token server.
    pub realm: String,
    pub service: String,
    /// What the token must be for.
    pub scopes: Vec<String>,
    /// The token that was sent is valid, but has too few rights.
    pub lacks_rights: bool,
}

impl Challenge {
    /// Of several challenges, the one for a token counts: a client without a password can answer it, too.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let texts = headers.get_all(WWW_AUTHENTICATE).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        texts.filter_map(|text| Self::parse(&text)).min_by_key(|challenge| *challenge == Self::Basic)
    }

    /// Parses `Basic realm="…"` or `Bearer realm="…",service="…"`.
    fn parse(header: &str) -> Option<Self> {
        let (scheme, rest) = header.trim().split_once(' ').unwrap_or((header.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let mut parameters = parameters(rest);
        let scopes = parameters.remove("scope").unwrap_or_default();
        Some(Self::Bearer(Bearer {
            realm: parameters.remove("realm")?,
            service: parameters.remove("service").unwrap_or_default(),
            scopes: scopes.split_whitespace().map(str::to_owned).collect(),
            lacks_rights: parameters.get("error").is_some_and(|error| error == "insufficient_scope"),
        }))
    }
}

/// By their names in lower case. Registries leave values unquoted that need quotes, such as URLs.
fn parameters(mut rest: &str) -> HashMap<String, String> {
    let mut found = HashMap::new();
    while let Some((key, after)) = rest.split_once('=') {
        let after = after.trim_start();
        let value;
        (value, rest) = match after.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let (plain, rest) = after.split_once(',').unwrap_or((after, ""));
                (plain.trim_end().to_owned(), rest)
            }
        };
        found.insert(key.trim_matches([' ', '\t', ',']).to_ascii_lowercase(), value);
    }
    found
}

/// The text up to the closing quote, and what follows that.
fn unquote(quoted: &str) -> (String, &str) {
    let mut value = String::new();
    let mut rest = quoted.chars();
    while let Some(c) = rest.next() {
        match c {
            '"' => break,
            '\\' => value.extend(rest.next()),
            c => value.push(c),
        }
    }
    (value, rest.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(texts: &[&str]) -> Option<Challenge> {
        Challenge::of(&texts.iter().map(|text| (WWW_AUTHENTICATE, text.parse().unwrap())).collect())
    }

    fn bearer(realm: &str, service: &str, scopes: &[&str]) -> Option<Challenge> {
        let scopes = scopes.iter().map(ToString::to_string).collect();
        Some(Challenge::Bearer(Bearer { realm: realm.into(), service: service.into(), scopes, lacks_rights: false }))
    }

    #[test]
    fn challenges_are_parsed_with_and_without_quotes() {
        assert_eq!(of(&[r#"Basic realm="r""#]), Some(Challenge::Basic));
        assert_eq!(
            of(&[r#"Bearer realm="https://a/t?x=1",service="reg, one",scope="s t""#]),
            bearer("https://a/t?x=1", "reg, one", &["s", "t"])
        );
        assert_eq!(of(&["bearer service=s, realm=http://a/t"]), bearer("http://a/t", "s", &[]));
        assert_eq!(of(&[r#"Bearer note="say \"realm=x\", please",realm="r""#]), bearer("r", "", &[]));
        assert_eq!(of(&["Negotiate"]), None);
        assert_eq!(of(&[r#"Bearer service="s""#]), None);
    }

    #[test]
    fn a_token_is_preferred_to_a_password() {
        assert_eq!(of(&["Negotiate", "Basic realm=r", "Bearer realm=t"]), bearer("t", "", &[]));
    }
}
