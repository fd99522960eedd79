//! Texts of users and of their programs, made safe to store and to show.

use std::borrow::Cow;

/// Bytes that are kept of a task's message, error or health output: more than people read.
pub const MAX_STATUS_TEXT: usize = 4096;

/// The beginning of a task's message, error or health output.
pub fn clip(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_STATUS_TEXT)]
}

/// One line that a terminal shows and does not interpret: line breaks and tabs become spaces, and other control
/// characters are written as escapes.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\r' | '\t' => line.push(' '),
            c if is_unprintable(c) => line.extend(c.escape_unicode()),
            c => line.push(c),
        }
    }
    line.into()
}

/// Whether a terminal would interpret a character, or reorder text because of it.
pub fn is_unprintable(c: char) -> bool {
    // Separators of lines and paragraphs, and the overrides of direction, are not in the category of controls.
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The characters that must be inserted, removed, replaced or swapped with their neighbour to get one text from the
/// other (optimal string alignment). The cost is the product of their lengths.
pub fn distance(a: &str, b: &str) -> usize {
    strsim::osa_distance(a, b)
}

/// Whether a terminal interprets a character, or YAML allows it only as an escape (YAML 1.2, 5.1 and 5.4).
pub fn is_special(c: char) -> bool {
    is_unprintable(c) || matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Writes special characters as escapes, so that a text stays on its line.
pub fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => out.push_str("\\n"),
            c if is_special(c) => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out
}

/// Joins names: `a`, `a or b`, `a, b or c`, `a, b and 20 more`.
pub fn listed(names: &[String], word: &str) -> String {
    const MAX_NAMES: usize = 8;
    match names {
        [] => String::new(),
        [name] => name.clone(),
        names if names.len() > MAX_NAMES => {
            format!("{} and {} more", names[..MAX_NAMES].join(", "), names.len() - MAX_NAMES)
        }
        [names @ .., last] => format!("{} {word} {last}", names.join(", ")),
    }
}

/// Whether a name matches a pattern of `*` and `?`. Takes time proportional to the product of their lengths at most.
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut p, mut n, mut star) = (0, 0, None);
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(c) if *c == b'?' || *c == name[n] => {
                p += 1;
                n += 1;
            }
            _ => {
                let Some((at, from)) = star else { return false };
                star = Some((at, from + 1));
                p = at + 1;
                n = from + 1;
            }
        }
    }
    pattern[p..].iter().all(|c| *c == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printable_text_has_one_line_and_no_control_characters() {
        assert_eq!(
            printable("/missing\u{1b}[2J\nProblem: \u{9b}é\u{202e}"),
            r"/missing\u{1b}[2J Problem: \u{9b}é\u{202e}"
        );
        assert_eq!(printable("größe 日本"), "größe 日本");
    }

    #[test]
    fn a_long_text_is_clipped_between_characters() {
        assert_eq!(clip(&format!("x{}", "é".repeat(MAX_STATUS_TEXT))).len(), MAX_STATUS_TEXT - 1);
    }

    #[test]
    fn the_distance_counts_edits() {
        let pairs = [("replica", "replicas"), ("image", "ports"), ("backup", "bakcup"), ("", "ab")];
        assert_eq!(pairs.map(|(a, b)| distance(a, b)), [1, 5, 1, 2]);
    }
}
