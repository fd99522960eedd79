//! The journal's native protocol (systemd, "Native Journal Protocol"), with Docker's fields. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::attributes::Subject;
use super::receiver::Entry;

pub const SOCKET: &str = "/run/systemd/journal/socket";

pub struct Formatter {
    /// The fields that all entries share.
    fields: Vec<u8>,
}

impl Formatter {
    pub fn new(subject: &Subject, tag: &str, selected: &BTreeMap<String, String>) -> Self {
        let mut fields = Vec::new();
        put(&mut fields, "CONTAINER_ID", &subject.short_id());
        put(&mut fields, "CONTAINER_ID_FULL", &subject.id);
        put(&mut fields, "CONTAINER_NAME", &subject.name);
        put(&mut fields, "CONTAINER_TAG", tag);
        put(&mut fields, "IMAGE_NAME", &subject.image_name);
        put(&mut fields, "SYSLOG_IDENTIFIER", tag);
        for (name, value) in selected {
            let name = field_name(name);
            if !name.is_empty() {
                put(&mut fields, &name, value);
            }
        }
        Self { fields }
    }

    pub fn format(&self, entry: &Entry<'_>) -> Vec<u8> {
        let mut message = self.fields.clone();
        put(&mut message, "PRIORITY", &entry.severity().to_string());
        if let Ok(at) = Timestamp::from_nanosecond(i128::from(entry.at_nanos)) {
            put(&mut message, "SYSLOG_TIMESTAMP", &at.to_string());
        }
        if let Some(part) = &entry.part {
            put(&mut message, "CONTAINER_PARTIAL_ID", &part.id);
            put(&mut message, "CONTAINER_PARTIAL_ORDINAL", &part.ordinal.to_string());
            put(&mut message, "CONTAINER_PARTIAL_LAST", &part.is_last.to_string());
            if !part.is_last {
                put(&mut message, "CONTAINER_PARTIAL_MESSAGE", "true");
            }
        }
        put(&mut message, "MESSAGE", entry.text);
        message
    }
}

/// Writes `NAME=VALUE`, or for a value with line feeds the name, the length in 64 bits, little endian, and the value.
fn put(message: &mut Vec<u8>, name: &str, value: &str) {
    message.extend_from_slice(name.as_bytes());
    if value.contains('\n') {
        message.push(b'\n');
        message.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        message.push(b'=');
    }
    message.extend_from_slice(value.as_bytes());
    message.push(b'\n');
}

/// A field's name has capital letters, digits and underscores, and does not begin with an underscore.
fn field_name(name: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().map(valid).collect::<String>().trim_start_matches('_').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_dockers_fields() {
        let selected = [("com.example/a", "1"), ("_x", "two\nlines"), ("--", "none")];
        let selected = selected.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let formatter = Formatter::new(&Subject::fixture(), "tag", &selected);
        let entry = Entry { text: "hello", is_error: true, at_nanos: 1_500_000_000, part: None };
        let short = "a".repeat(12);
        let full = "a".repeat(64);
        let want = format!(
            "CONTAINER_ID={short}\nCONTAINER_ID_FULL={full}\nCONTAINER_NAME=web\nCONTAINER_TAG=tag\n\
             IMAGE_NAME=nginx:1\nSYSLOG_IDENTIFIER=tag\nX\n\x09\0\0\0\0\0\0\0two\nlines\nCOM_EXAMPLE_A=1\nPRIORITY=3\n\
             SYSLOG_TIMESTAMP=1970-01-01T00:00:01.5Z\nMESSAGE=hello\n"
        );
        assert_eq!(String::from_utf8(formatter.format(&entry)).unwrap(), want);
    }
}
