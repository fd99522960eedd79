//! Names of files in trees, which are escaped like strings of Go, without the quotes.

/// Bytes, and the letters that stand for them after a backslash.
const LETTERS: [(u8, u8); 9] = [
    (b'\\', b'\\'),
    (b'"', b'"'),
    (7, b'a'),
    (8, b'b'),
    (12, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
    (11, b'v'),
];

pub fn escape(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            match LETTERS.iter().find(|(byte, _)| char::from(*byte) == character) {
                Some((_, letter)) => text.extend(['\\', char::from(*letter)]),
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

/// `None` for an invalid escape.
pub fn unescape(mut text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(text.len());
    while let Some((plain, escaped)) = text.split_once('\\') {
        name.extend(plain.bytes());
        let (letter, rest) = escaped.split_at_checked(1)?;
        let count = match letter {
            "x" => 2,
            "u" => 4,
            "U" => 8,
            _ => 0,
        };
        let digits;
        (digits, text) = rest.split_at_checked(count)?;
        match letter {
            "x" => name.push(u8::from_str_radix(digits, 16).ok()?),
            "u" | "U" => name.extend(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?.to_string().bytes()),
            _ => name.push(LETTERS.iter().find(|(_, known)| [*known] == letter.as_bytes())?.0),
        }
    }
    name.extend(text.bytes());
    Some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_only_go_escapes_is_read() {
        assert_eq!(unescape(r"a\u00a0\U0001f41d\x7f").unwrap(), "a\u{a0}\u{1f41d}\x7f".as_bytes());
        assert_eq!([r"\", r"\x7", r"\ud800", r"\é", r"\q"].map(unescape), [const { None }; 5]);
    }

    proptest! {
        #[test]
        fn names_are_read_back(name in prop::collection::vec(any::<u8>(), 0..12)) {
            prop_assert_eq!(unescape(&escape(&name)), Some(name));
        }

        #[test]
        fn any_text_is_read_or_refused(text in r"[\\xuU0-9a-fé]{0,12}") {
            prop_assert!(unescape(&text).is_none_or(|name| name.len() <= text.len()));
        }
    }
}
