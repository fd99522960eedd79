//! Patterns of schemas. They are written for Go's RE2, whose syntax differs a little from that of the `regex` crate.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use serde::Deserialize;

/// Bytes of a compiled pattern.
const MAX_SIZE: usize = 4 << 20;

/// Compiled on first use: a large schema has a thousand, of which an object needs few.
#[derive(Debug, Deserialize)]
#[serde(from = "String")]
pub struct Pattern {
    pub text: String,
    compiled: OnceLock<Option<Regex>>,
}

impl From<String> for Pattern {
    fn from(text: String) -> Self {
        Self { text, compiled: OnceLock::new() }
    }
}

impl Pattern {
    /// A pattern that cannot be compiled matches nothing.
    pub fn matches(&self, text: &str) -> bool {
        self.compiled.get_or_init(|| compile(&self.text).ok()).as_ref().is_some_and(|regex| regex.is_match(text))
    }
}

pub fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(&translate(pattern)).size_limit(MAX_SIZE).build()
}

/// In RE2, Perl's classes are ASCII, classes have no set operators, and a brace that begins no count is a letter.
fn translate(pattern: &str) -> String {
    let mut out = String::new();
    let mut rest = pattern;
    let mut is_in_class = false;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        let through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let (text, length) = match (c, after.chars().next()) {
            ('\\', Some(letter @ ('d' | 'D' | 's' | 'S' | 'w' | 'W'))) => {
                let name = ["digit", "space", "word"]["dsw".find(letter.to_ascii_lowercase()).unwrap_or_default()];
                (format!("[[:{}{name}:]]", if letter.is_uppercase() { "^" } else { "" }), 2)
            }
            ('\\', Some('p' | 'P' | 'x')) if after[1..].starts_with('{') => {
                (rest[..through("}")].to_owned(), through("}"))
            }
            ('\\', Some(letter @ ('<' | '>'))) => (letter.to_string(), 2),
            ('\\', Some(other)) => (format!("\\{other}"), 1 + other.len_utf8()),
            ('[', Some(':')) if is_in_class && rest.contains(":]") => (rest[..through(":]")].to_owned(), through(":]")),
            ('[', _) if !is_in_class => {
                is_in_class = true;
                let length = 1 + usize::from(after.starts_with('^'));
                let has_bracket = rest[length..].starts_with(']');
                (
                    format!("{}{}", &rest[..length], if has_bracket { "\\]" } else { "" }),
                    length + usize::from(has_bracket),
                )
            }
            ('[' | '&' | '~', _) if is_in_class => (format!("\\{c}"), 1),
            ('-', Some('-')) if is_in_class => ("-\\-".to_owned(), 2),
            ('-', _) if is_in_class && out.ends_with(":]]") => ("\\-".to_owned(), 1),
            ('{', _) if !is_in_class && !is_count(after) => ("\\{".to_owned(), 1),
            _ => {
                is_in_class &= c != ']';
                (c.to_string(), c.len_utf8())
            }
        };
        out.push_str(&text);
        rest = &rest[length..];
    }
    out
}

/// Whether the text after a brace is `1}`, `1,}` or `1,2}`.
fn is_count(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
        && text.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',').starts_with('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_do_in_re2() {
        for (pattern, matching, other) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\w-.]{2,3}$", "a-.", "a+"),
            (r"^[^[]+$", "a]", "a["),
            (r"^[]a&&b]$", "&", "c"),
            (r"^{{.*}}\<$", "{{x}}<", "x"),
            (r"^[[:alpha:]]\p{Lu}\/$", "aÄ/", "aä/"),
        ] {
            let pattern = Pattern::from(pattern.to_owned());
            assert!(pattern.matches(matching) && !pattern.matches(other), "{}", pattern.text);
        }
    }
}
