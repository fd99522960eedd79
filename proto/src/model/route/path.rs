//! Paths of requests, as routes are compared with them.

use std::borrow::Cow;

/// Decodes escapes of unreserved characters, writes the others in upper case, and resolves dot segments (RFC 3986
/// section 6.2.2). `None` for a path that does not begin with a slash, has a broken escape, or leaves the root.
pub fn normalised(path: &str) -> Option<Cow<'_, str>> {
    if !path.starts_with('/') {
        return None;
    }
    if !path.contains('%') && !path.contains("/.") {
        return Some(Cow::Borrowed(path));
    }
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) =
            part.split_at_checked(2).filter(|(digits, _)| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
        match u8::from_str_radix(digits, 16).ok()? {
            0 => return None,
            byte if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => decoded.push(byte.into()),
            _ => decoded.extend(["%", &digits.to_ascii_uppercase()]),
        }
        decoded.push_str(rest);
    }
    without_dots(decoded[1..].split('/')).map(Cow::Owned)
}

/// Whether [`normalised`] changes more than escapes.
pub fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| matches!(&*segment.replace("%2e", ".").replace("%2E", "."), "." | ".."))
}

/// With one slash in place of each run of them; `None` if there is no such run.
pub fn without_empty_segments(path: &str) -> Option<String> {
    path.contains("//").then(|| {
        let mut merged: Vec<_> = path.chars().collect();
        merged.dedup_by(|next, last| (*last, *next) == ('/', '/'));
        merged.into_iter().collect()
    })
}

/// A normalised path as a lenient server may read it: with escaped and backward slashes as separators, and without
/// empty segments and parameters. `None` if there is no difference.
pub fn lenient(path: &str) -> Option<String> {
    if !(path.bytes().any(|byte| b"%\\;".contains(&byte)) || path.contains("//")) {
        return None;
    }
    let read = without_dots(lenient_segments(&separated(path))).unwrap_or_else(|| "/".into());
    (read != path).then_some(read)
}

/// Whether a lenient server finds `..` in a normalised path.
pub fn hides_parent(path: &str) -> bool {
    path.contains("..") && lenient_segments(&separated(path)).any(|segment| segment == "..")
}

fn separated(path: &str) -> String {
    path.replace("%2F", "/").replace("%5C", "/").replace("%3B", ";")
}

fn lenient_segments(path: &str) -> impl Iterator<Item = &str> {
    path.split(['/', '\\']).filter_map(|segment| segment.split(';').next()).filter(|segment| !segment.is_empty())
}

fn without_dots<'a>(segments: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut kept = Vec::new();
    let mut is_folder = false;
    for segment in segments {
        is_folder = matches!(segment, "." | "..");
        match segment {
            "." => {}
            ".." => drop(kept.pop()?),
            name => kept.push(name),
        }
    }
    if is_folder {
        kept.push("");
    }
    Some(format!("/{}", kept.join("/")))
}
