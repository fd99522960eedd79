//! The forms of names in Kubernetes (apimachinery `util/validation`).

/// A DNS label (RFC 1123).
pub fn is_label(name: &str) -> bool {
    name.len() <= 63 && is_dns(name)
}

/// A DNS label that begins with a letter (RFC 1035).
pub fn is_identifier(name: &str) -> bool {
    is_label(name) && name.starts_with(|c: char| c.is_ascii_lowercase())
}

/// A DNS subdomain (RFC 1123).
pub fn is_subdomain(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_dns)
}

/// The key of a label.
pub fn is_qualified(key: &str) -> bool {
    let (prefix, name) = key.split_once('/').map_or((None, key), |(prefix, name)| (Some(prefix), name));
    prefix.is_none_or(is_subdomain) && !name.is_empty() && is_label_value(name)
}

pub fn is_label_value(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    let has_edges = text.is_empty() || (text.starts_with(is_edge) && text.ends_with(is_edge));
    text.len() <= 63 && has_edges && text.chars().all(|c| is_edge(c) || "-_.".contains(c))
}

fn is_dns(part: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    part.starts_with(is_edge) && part.ends_with(is_edge) && part.chars().all(|c| is_edge(c) || c == '-')
}
