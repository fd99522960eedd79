//! Decodes files: UTF-8, or UTF-16 as PowerShell's `>` writes it.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("line {line} is not text in UTF-8: save the file as UTF-8")]
    NotUtf8 { line: usize },
    #[error("line {line} is not text in UTF-16: save the file as UTF-8")]
    NotUtf16 { line: usize },
    #[error("the file is UTF-32: save it as UTF-8")]
    Utf32,
}

/// Reads text.
///
/// # Errors
/// The first invalid line, and how to fix it.
pub fn decode(bytes: Vec<u8>) -> Result<String, DecodeError> {
    if let Some(decoded) = decode_utf16(&bytes) {
        return decoded;
    }
    String::from_utf8(bytes).map_err(|error| {
        let good = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = good.iter().filter(|byte| **byte == b'\n').count() + 1;
        DecodeError::NotUtf8 { line }
    })
}

/// Decodes UTF-16. It starts with a byte order mark or, because the first character is ASCII, with a zero in one of the
/// first two bytes (YAML 1.2, section 5.2).
fn decode_utf16(bytes: &[u8]) -> Option<Result<String, DecodeError>> {
    let (is_little, start) = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Some(Err(DecodeError::Utf32));
        }
        [0xff, 0xfe, ..] => (true, 2),
        [0xfe, 0xff, ..] => (false, 2),
        [first, 0, second, 0, ..] if *first != 0 && *second != 0 => (true, 0),
        [0, first, 0, second, ..] if *first != 0 && *second != 0 => (false, 0),
        _ => return None,
    };
    let unit = |pair: &[u8]| match pair {
        [a, b] if is_little => u16::from_le_bytes([*a, *b]),
        [a, b] => u16::from_be_bytes([*a, *b]),
        // Half a character at the end is invalid.
        _ => 0xd800,
    };
    let (mut text, mut line) = (String::with_capacity(bytes.len() / 2), 1);
    for read in char::decode_utf16(bytes[start..].chunks(2).map(unit)) {
        let Ok(read) = read else {
            return Some(Err(DecodeError::NotUtf16 { line }));
        };
        line += usize::from(read == '\n');
        text.push(read);
    }
    Some(Ok(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_read_with_and_without_byte_order_mark() {
        let text = "a: é\r\nb: 𝄞\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for (mark, bytes) in [(&[0xff, 0xfe][..], &little), (&[0xfe, 0xff], &big), (&[], &little), (&[], &big)] {
            assert_eq!(decode([mark, bytes].concat()).as_deref(), Ok(text), "{mark:?}");
        }
        assert_eq!(decode(text.as_bytes().to_vec()).as_deref(), Ok(text));
    }

    #[test]
    fn an_invalid_text_is_reported_with_its_line() {
        assert!(decode(b"a\nCaf\xe9\n".to_vec()).unwrap_err().to_string().starts_with("line 2 is not text in UTF-8"));
        assert!(
            decode(b"\xff\xfea\0\n\0b".to_vec()).unwrap_err().to_string().starts_with("line 2 is not text in UTF-16")
        );
        assert!(decode(b"\xff\xfe\0\0a\0\0\0".to_vec()).unwrap_err().to_string().contains("UTF-32"));
        assert!(decode(vec![0; 100]).is_ok(), "the parser refuses zeros");
    }
}
