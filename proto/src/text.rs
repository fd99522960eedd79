//! Texts of users and of their programs: decoded, and made safe to store and to show.

use std::borrow::Cow;

/// Bytes that are kept of a task's message, error or health output: more than people read.
pub const MAX_STATUS_TEXT: usize = 4096;

/// Why the content of a file is not text. The caller names the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("line {line} is not text in {encoding}: save the file as UTF-8")]
    Malformed { line: usize, encoding: &'static str },
    #[error(
        "line {line} has a NUL character, as in UTF-32, or UTF-16 without a byte order mark: save the file as UTF-8"
    )]
    Nul { line: usize },
}

/// Decodes the content of a file. It is UTF-8, unless a byte order mark says UTF-16. The mark is removed.
///
/// # Errors
/// For malformed bytes, and for NUL characters: other encodings would pass for UTF-8 that is full of them.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |wrong: char| text.chars().take_while(|c| *c != wrong).filter(|c| *c == '\n').count() + 1;
    if is_malformed {
        return Err(DecodeError::Malformed { line: line_of(char::REPLACEMENT_CHARACTER), encoding: encoding.name() });
    }
    if text.contains('\0') {
        return Err(DecodeError::Nul { line: line_of('\0') });
    }
    Ok(text.into_owned())
}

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
    let mut p = 0;
    let mut n = 0;
    let mut star = None;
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
    fn a_byte_order_mark_names_the_encoding() {
        let text = "a: é\r\nb: 𝄞 \u{fffd}\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), little.as_slice(), big.as_slice()] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        let latin = decode(b"a\n# Caf\xe9\n").unwrap_err();
        assert_eq!(latin.to_string(), "line 2 is not text in UTF-8: save the file as UTF-8");
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(DecodeError::Malformed { line: 2, encoding: "UTF-16LE" }));
        for wide in [&b"a\0b\0"[..], &b"\0a\0b"[..], &b"\xff\xfe\0\0a\0\0\0"[..]] {
            assert_eq!(decode(wide), Err(DecodeError::Nul { line: 1 }), "{wide:?}");
        }
    }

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
