//! Headers that a route sets or removes, and lists of their names.

use std::net::IpAddr;

use super::template::{Variables, split_name};

const MAX_HEADERS: usize = 64;
/// They describe the connection, or how the body is sent: a wrong one would corrupt this or the next message.
const RESERVED: [&str; 11] = [
    "connection",
    "content-encoding",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// In lower case.
    pub name: String,
    /// Empty to remove the header.
    pub value: String,
}

impl Header {
    /// The value for one request. A `$` that begins no variable stays, since it may be part of a password.
    pub fn expand(&self, request: &Variables<'_>, client: IpAddr) -> String {
        let mut parts = self.value.split('$');
        let mut value = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.map(split_name) {
            value += &variable(name, request, client).unwrap_or_else(|| format!("${name}"));
            value += rest;
        }
        value
    }

    /// Whether the value has what looks like a variable of nginx, and is none here.
    pub fn has_unknown_variable(&self) -> bool {
        self.value.split('$').skip(1).map(|part| split_name(part).0).any(|name| {
            name.len() > 2
                && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
                && variable(name, &Variables::default(), [0; 4].into()).is_none()
        })
    }
}

fn variable(name: &str, request: &Variables<'_>, client: IpAddr) -> Option<String> {
    if name == "remote_addr" { Some(client.to_string()) } else { request.get(name) }
}

/// Reads lines of `NAME: VALUE`.
pub fn parse(text: &str) -> Option<Vec<Header>> {
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let is_text = value.bytes().all(|byte| byte.is_ascii_graphic() || b" \t".contains(&byte));
        is_text.then_some(Header { name: own_name(name.trim_start())?, value: value.trim().to_owned() })
    };
    bounded(text.lines().filter(|line| !line.trim().is_empty()).map(header))
}

/// Reads a list of tokens, which keep their case.
pub fn names(text: &str) -> Option<Vec<&str>> {
    bounded(text.split(',').map(|name| Some(name.trim()).filter(|name| is_token(name))))
}

/// Reads a list of headers that a route may set, in lower case.
pub fn own_names(text: &str) -> Option<Vec<String>> {
    names(text)?.into_iter().map(own_name).collect()
}

fn own_name(text: &str) -> Option<String> {
    Some(text.to_ascii_lowercase()).filter(|name| is_token(name) && !RESERVED.contains(&name.as_str()))
}

/// RFC 9110 section 5.6.2.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

fn bounded<T>(items: impl Iterator<Item = Option<T>>) -> Option<Vec<T>> {
    items.collect::<Option<Vec<T>>>().filter(|all| (1..=MAX_HEADERS).contains(&all.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_no_unknown_variable() {
        let is_unknown = |line| parse(line).unwrap()[0].has_unknown_variable();
        assert_eq!(["A: $request_id", "A: $remote_addr $host", "A: $2y$05$aB3"].map(is_unknown), [true, false, false]);
    }
}
