//! Reduces JSON to its visible fields while it is sent.
//!
//! It takes one object of a list or stream at a time, so that ten thousand tasks are never in memory together.

use bytes::Bytes;
use skep_docker_json::visible;

use super::Reader;

pub struct Mask {
    rule: &'static str,
    reader: Reader,
    /// The outermost object so far.
    object: Vec<u8>,
    /// Open braces.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Mask {
    pub fn new(rule: &'static str, reader: Reader) -> Self {
        Self { rule, reader, object: Vec::new(), depth: 0, is_in_string: false, is_escaped: false }
    }

    /// The visible part of the objects that end in the next part of the text.
    pub fn apply(&mut self, part: &[u8]) -> Bytes {
        let mut out = Vec::new();
        for &byte in part {
            if self.depth == 0 && byte != b'{' {
                // Lists, `null`, and the separators of streams (RFC 7464).
                if b"[],null \r\n\x1e".contains(&byte) {
                    out.push(byte);
                }
                continue;
            }
            self.object.push(byte);
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                b'{' if !self.is_in_string => self.depth += 1,
                b'}' if !self.is_in_string => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                let mut object = serde_json::from_slice(&self.object).unwrap_or_default();
                if self.reader == Reader::Socket {
                    visible::unmark_labels(&mut object);
                }
                out.extend(visible::show(self.rule, object).to_string().into_bytes());
                self.object.clear();
            }
        }
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_on_the_socket_reads_a_confidential_label() {
        let text = br#"{"Labels":{"a":"secret","b":"plain","skep.confidential":"a"}}"#;
        let shown = |reader| String::from_utf8(Mask::new("ServiceSpec", reader).apply(text).to_vec()).unwrap();
        assert_eq!(shown(Reader::Token), r#"{"Labels":{"a":"(hidden)","b":"plain","skep.confidential":"a"}}"#);
        assert_eq!(shown(Reader::Socket), r#"{"Labels":{"a":"secret","b":"plain"}}"#);
    }

    #[test]
    fn objects_are_reduced_however_the_text_is_cut() {
        let text = "[{\"Env\": [\"A=1\",\"B=x\\\"}y\\\\\"],\"Later\":{\"a\":1}},{\"User\":\"}\"}]\n{\"Cmd\":[\"a\"]}\n";
        let wanted = "[{\"Env\":[\"A=\",\"B=\"]},{\"User\":\"}\"}]\n{\"Cmd\":[\"(hidden)\"]}\n";
        for size in [1, 2, 3, 7, 1000] {
            let mut mask = Mask::new("RunConfig", Reader::Token);
            let found: Vec<u8> = text.as_bytes().chunks(size).flat_map(|part| mask.apply(part).to_vec()).collect();
            assert_eq!(String::from_utf8_lossy(&found), wanted, "{size}");
        }
    }
}
