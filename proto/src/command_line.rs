//! Command lines: from one line to words, and back. Variables, patterns and comments have no meaning.

/// Splits a line at spaces, with quotes and backslashes as in POSIX shells. `None` for an unclosed quote.
pub fn split(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut started = false;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ' ' | '\t' | '\n' | '\r' => {
                if std::mem::take(&mut started) {
                    words.push(std::mem::take(&mut word));
                }
                continue;
            }
            '\'' => loop {
                match chars.next()? {
                    '\'' => break,
                    c => word.push(c),
                }
            },
            '"' => loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => match chars.next()? {
                        c @ ('"' | '\\' | '$' | '`') => word.push(c),
                        c => word.extend(['\\', c]),
                    },
                    c => word.push(c),
                }
            },
            '\\' => word.push(chars.next()?),
            c => word.push(c),
        }
        started = true;
    }
    if started {
        words.push(word);
    }
    Some(words)
}

/// Quotes a text so that a POSIX shell reads it as one word.
pub fn quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The first line is from the tests of google/shlex, which Docker's client uses.
    #[test]
    fn lines_are_split_like_in_a_shell() {
        let words = split("one two \"three four\" \"five \\\"six\\\"\" seven#eight\n eleven 'twelve\\'").unwrap();
        assert_eq!(words, ["one", "two", "three four", "five \"six\"", "seven#eight", "eleven", "twelve\\"]);
        let words = split(r#"sh -c "echo \"a b\" $X" 'it'\''s' """#).unwrap();
        assert_eq!(words, ["sh", "-c", "echo \"a b\" $X", "it's", ""]);
        assert_eq!(split("echo 'open"), None);
    }

    proptest! {
        #[test]
        fn quoted_words_are_split_again(words in prop::collection::vec("[a '\"\\\\$\n]{0,6}", 0..4)) {
            let line = words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
            prop_assert_eq!(split(&line), Some(words));
        }
    }
}
