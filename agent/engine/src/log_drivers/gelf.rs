//! GELF 1.1 (Graylog Extended Log Format): options, messages, compression and chunks. Pure.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use serde_json::{Map, Value, json};

use super::address::Address;
use super::attributes::Subject;
use super::error::OptionError;
use super::options::Options;
use super::receiver::{Entry, Retry};

/// Bytes of a message in one datagram; with the chunk's header of 12 bytes it fits into Ethernet's 1500.
const CHUNK: usize = 1408;
const CHUNK_MAGIC: [u8; 2] = [0x1e, 0x0f];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gelf {
    pub address: Address,
    pub retry: Retry,
    compression: Kind,
    /// 0 to 9.
    level: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    None,
    Gzip,
    Zlib,
}

impl Gelf {
    /// # Errors
    /// A missing address or an invalid value.
    pub fn read(options: &mut Options<'_>) -> Result<Self, OptionError> {
        let text = options.text("gelf-address").filter(|text| !text.is_empty());
        let text = text.ok_or(OptionError::NoGelfAddress)?;
        let wrong = |why| OptionError::GelfAddress { text: text.to_owned(), why };
        let address = Address::read(text, None).map_err(wrong)?;
        let is_udp = match address {
            Address::Udp(_) => true,
            Address::Tcp(_) => false,
            _ => return Err(OptionError::GelfProtocol),
        };
        let kind = options.text("gelf-compression-type");
        let level = options.number::<i32>("gelf-compression-level")?;
        if !is_udp && (kind.is_some() || level.is_some()) {
            return Err(OptionError::GelfCompressionOnTcp);
        }
        let compression = match kind {
            _ if !is_udp => Kind::None,
            None | Some("gzip") => Kind::Gzip,
            Some("zlib") => Kind::Zlib,
            Some("none") => Kind::None,
            Some(other) => return Err(options.invalid("gelf-compression-type", other)),
        };
        let level = match level.unwrap_or(1) {
            -1 => Compression::default().level(),
            level => u32::try_from(level)
                .ok()
                .filter(|level| *level <= 9)
                .ok_or_else(|| options.invalid("gelf-compression-level", &level.to_string()))?,
        };
        let max = options.number("gelf-tcp-max-reconnect")?;
        let delay = options.number("gelf-tcp-reconnect-delay")?;
        if is_udp && (max.is_some() || delay.is_some()) {
            return Err(OptionError::GelfReconnectOnUdp);
        }
        let retry = Retry { wait: delay.map_or(Retry::default().wait, Duration::from_secs), max };
        Ok(Self { address, retry, compression, level })
    }
}

pub struct Formatter {
    settings: Gelf,
    /// The fields that all messages share.
    fields: Map<String, Value>,
}

impl Formatter {
    pub fn new(settings: &Gelf, subject: &Subject, host: &str, tag: &str, selected: &BTreeMap<String, String>) -> Self {
        let created =
            i64::try_from(subject.created_at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let fields = json!({
            "version": "1.1",
            "host": host,
            "_container_id": subject.id,
            "_container_name": subject.name,
            "_image_id": subject.image_id,
            "_image_name": subject.image_name,
            "_command": subject.command,
            "_tag": tag,
            "_created": created.unwrap_or_default().to_string(),
        });
        let Value::Object(mut fields) = fields else { unreachable!("the literal above is an object") };
        for (name, value) in selected {
            let name = if name.starts_with('_') { name.clone() } else { format!("_{name}") };
            fields.insert(name, value.clone().into());
        }
        Self { settings: settings.clone(), fields }
    }

    /// The packets of one entry. `id` distinguishes its chunks from those of others. An empty line has none, because a
    /// message must have a text.
    pub fn format(&self, entry: &Entry<'_>, id: [u8; 8]) -> Vec<Vec<u8>> {
        if entry.text.is_empty() {
            return Vec::new();
        }
        let mut message = self.fields.clone();
        message.insert("short_message".into(), entry.text.into());
        // Seconds with milliseconds, which a double represents exactly enough.
        message.insert("timestamp".into(), json!((entry.at_nanos / 1_000_000) as f64 / 1000.0));
        message.insert("level".into(), entry.severity().into());
        let mut text = Value::Object(message).to_string().into_bytes();
        if !matches!(self.settings.address, Address::Udp(_)) {
            text.push(0);
            return vec![text];
        }
        chunks(self.compress(text), id)
    }

    fn compress(&self, text: Vec<u8>) -> Vec<u8> {
        let level = Compression::new(self.settings.level);
        let compressed = match self.settings.compression {
            Kind::None => return text,
            Kind::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), level);
                encoder.write_all(&text).and_then(|()| encoder.finish())
            }
            Kind::Zlib => {
                let mut encoder = ZlibEncoder::new(Vec::new(), level);
                encoder.write_all(&text).and_then(|()| encoder.finish())
            }
        };
        compressed.expect("writing to memory does not fail")
    }
}

/// Splits a message that is too long for one datagram. Entries and attributes are limited, so that the format's maximum
/// of 128 chunks suffices.
fn chunks(message: Vec<u8>, id: [u8; 8]) -> Vec<Vec<u8>> {
    if message.len() <= CHUNK {
        return vec![message];
    }
    let count = u8::try_from(message.len().div_ceil(CHUNK)).unwrap_or(u8::MAX);
    let chunk = |(number, part): (u8, &[u8])| [&CHUNK_MAGIC[..], &id, &[number, count], part].concat();
    (0..count).zip(message.chunks(CHUNK)).map(chunk).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::log_drivers::{Receiver, Settings};
    use skep_proto::model::container::Driver;

    fn read(options: &[(&str, &str)]) -> Result<Gelf, OptionError> {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        match Settings::read(Some(&Driver { name: "gelf".into(), options }))?.receiver {
            Some(Receiver::Gelf(gelf)) => Ok(gelf),
            other => panic!("{other:?}"),
        }
    }

    fn formatter(options: &[(&str, &str)]) -> Formatter {
        let selected = [("team".to_owned(), "blue".to_owned())].into();
        Formatter::new(&read(options).unwrap(), &Subject::fixture(), "n1", "tag", &selected)
    }

    #[test]
    fn a_message_has_the_fields_of_gelf_1_1() {
        let entry = Entry { text: "hello", is_error: false, at_nanos: 1_700_000_000_123_999_999, part: None };
        let packets = formatter(&[("gelf-address", "tcp://h:12201")]).format(&entry, [0; 8]);
        let (end, text) = packets[0].split_last().unwrap();
        assert_eq!((packets.len(), *end), (1, 0));
        let want = json!({
            "version": "1.1", "host": "n1", "short_message": "hello", "timestamp": 1_700_000_000.123, "level": 6,
            "_container_id": "a".repeat(64), "_container_name": "web", "_image_name": "nginx:1",
            "_image_id": format!("sha256:{}", "b".repeat(64)), "_command": "nginx -g x", "_tag": "tag",
            "_created": "2023-11-14T22:13:20Z", "_team": "blue",
        });
        assert_eq!(serde_json::from_slice::<Value>(text).unwrap(), want);
        let empty = Entry { text: "", ..entry };
        assert!(formatter(&[("gelf-address", "udp://h:12201")]).format(&empty, [0; 8]).is_empty());
    }

    #[test]
    fn a_long_message_is_compressed_and_sent_in_chunks() {
        let long: String = (0..9000).map(|n| format!("{:x}", n * 7919 % 65_521)).collect();
        let entry = Entry { text: &long, is_error: true, at_nanos: 0, part: None };
        for (kind, is_gzip) in [("gzip", true), ("zlib", false)] {
            let options =
                [("gelf-address", "udp://h:1"), ("gelf-compression-type", kind), ("gelf-compression-level", "9")];
            let packets = formatter(&options).format(&entry, [7; 8]);
            assert!(packets.len() > 2);
            let mut whole = Vec::new();
            for (number, packet) in packets.iter().enumerate() {
                assert!(packet.len() <= 1420);
                assert_eq!(packet[..10], [0x1e, 0x0f, 7, 7, 7, 7, 7, 7, 7, 7]);
                assert_eq!((usize::from(packet[10]), usize::from(packet[11])), (number, packets.len()));
                whole.extend_from_slice(&packet[12..]);
            }
            let mut text = String::new();
            if is_gzip {
                flate2::read::GzDecoder::new(&whole[..]).read_to_string(&mut text).unwrap();
            } else {
                flate2::read::ZlibDecoder::new(&whole[..]).read_to_string(&mut text).unwrap();
            }
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["short_message"], long);
        }
    }

    #[test]
    fn options_are_checked_as_in_docker() {
        assert_eq!(read(&[]).unwrap_err().to_string(), "gelf-address is a required parameter");
        for wrong in [
            &[("gelf-address", "udp://h")][..],
            &[("gelf-address", "unix:///a")],
            &[("gelf-address", "tcp://h:1"), ("gelf-compression-type", "gzip")],
            &[("gelf-address", "udp://h:1"), ("gelf-compression-type", "lz4")],
            &[("gelf-address", "udp://h:1"), ("gelf-compression-level", "10")],
            &[("gelf-address", "udp://h:1"), ("gelf-tcp-max-reconnect", "1")],
        ] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
