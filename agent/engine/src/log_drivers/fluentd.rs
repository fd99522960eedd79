//! Fluentd: options, and batches of the forward protocol (Fluentd, "Forward Protocol Specification v1"). Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rmp::encode::{ValueWriteError, write_array_len, write_ext_meta, write_map_len, write_str, write_u32};

use super::address::Address;
use super::attributes::Subject;
use super::error::OptionError;
use super::options::Options;
use super::receiver::{Batch, Entry, Retry};

const PORT: u16 = 24224;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fluentd {
    pub address: Address,
    pub retry: Retry,
    /// A container starts also while the receiver is away.
    pub is_async: bool,
    /// For writing a batch and reading its acknowledgement.
    pub patience: Option<Duration>,
    request_ack: bool,
    /// Times in nanoseconds rather than seconds.
    sub_second: bool,
}

impl Fluentd {
    /// # Errors
    /// An invalid value.
    pub fn read(options: &mut Options<'_>) -> Result<Self, OptionError> {
        let text = options.text("fluentd-address").filter(|text| !text.is_empty());
        let text = text.map_or_else(|| format!("tcp://127.0.0.1:{PORT}"), str::to_owned);
        let url = if text.contains("://") { text.clone() } else { format!("tcp://{text}") };
        let address =
            Address::read(&url, Some(PORT)).map_err(|why| OptionError::FluentdAddress { text: text.clone(), why })?;
        if !matches!(address, Address::Tcp(_) | Address::Tls(_) | Address::Unix(_)) {
            return Err(OptionError::FluentdProtocol { text });
        }
        let first = options.flag("fluentd-async")?;
        let second = options.flag("fluentd-async-connect")?;
        if first.is_some() && second.is_some() {
            return Err(OptionError::FluentdAsyncTwice);
        }
        // The log's files are the buffer, whatever its limit.
        options.size("fluentd-buffer-limit")?;
        options.duration("fluentd-async-reconnect-interval")?;
        let wait = options.duration("fluentd-retry-wait")?.unwrap_or(Retry::default().wait);
        let write = options.duration("fluentd-write-timeout")?;
        let read = options.duration("fluentd-read-timeout")?;
        let patience = write.unwrap_or_default().saturating_add(read.unwrap_or_default());
        Ok(Self {
            address,
            patience: (!patience.is_zero()).then_some(patience),
            retry: Retry { wait, max: options.number("fluentd-max-retries")? },
            is_async: first.or(second).unwrap_or_default(),
            request_ack: options.flag("fluentd-request-ack")?.unwrap_or_default(),
            sub_second: options.flag("fluentd-sub-second-precision")?.unwrap_or_default(),
        })
    }
}

pub struct Formatter {
    tag: String,
    request_ack: bool,
    sub_second: bool,
    /// The keys that all records share.
    record: BTreeMap<String, String>,
}

impl Formatter {
    pub fn new(settings: &Fluentd, subject: &Subject, tag: &str, selected: BTreeMap<String, String>) -> Self {
        let mut record = selected;
        record.insert("container_id".to_owned(), subject.id.clone());
        // With the slash, as in Docker.
        record.insert("container_name".to_owned(), format!("/{}", subject.name));
        Self { tag: tag.to_owned(), request_ack: settings.request_ack, sub_second: settings.sub_second, record }
    }

    pub fn format(&self, entries: &[Entry<'_>], id: [u8; 16]) -> Batch {
        let id = self.request_ack.then(|| STANDARD.encode(id));
        let mut out = Vec::new();
        self.put_batch(&mut out, entries, id.as_deref()).expect("writing to memory does not fail");
        Batch { packets: vec![out], acknowledgement: id }
    }

    /// The entries in "forward mode", as MessagePack: `[tag, [[time, record], …], {"size": n, "chunk": id}]`.
    fn put_batch(&self, out: &mut Vec<u8>, entries: &[Entry<'_>], id: Option<&str>) -> Result<(), ValueWriteError> {
        write_array_len(out, 3)?;
        write_str(out, &self.tag)?;
        write_array_len(out, length(entries.len()))?;
        for entry in entries {
            write_array_len(out, 2)?;
            self.put_time(out, entry.at_nanos)?;
            self.put_record(out, entry)?;
        }
        write_map_len(out, 1 + u32::from(id.is_some()))?;
        write_str(out, "size")?;
        write_u32(out, length(entries.len()))?;
        if let Some(id) = id {
            write_str(out, "chunk")?;
            write_str(out, id)?;
        }
        Ok(())
    }

    /// `EventTime` is extension type 0: seconds and nanoseconds of 32 bits each.
    fn put_time(&self, out: &mut Vec<u8>, at_nanos: u64) -> Result<(), ValueWriteError> {
        let seconds = u32::try_from(at_nanos / 1_000_000_000).unwrap_or(u32::MAX);
        if !self.sub_second {
            return write_u32(out, seconds);
        }
        write_ext_meta(out, 8, 0)?;
        out.extend_from_slice(&seconds.to_be_bytes());
        out.extend_from_slice(&((at_nanos % 1_000_000_000) as u32).to_be_bytes());
        Ok(())
    }

    fn put_record(&self, out: &mut Vec<u8>, entry: &Entry<'_>) -> Result<(), ValueWriteError> {
        let source = if entry.is_error { "stderr" } else { "stdout" };
        let mut own = vec![("source", source.to_owned()), ("log", entry.text.to_owned())];
        if let Some(part) = &entry.part {
            own.push(("partial_message", "true".to_owned()));
            own.push(("partial_id", part.id.clone()));
            own.push(("partial_ordinal", part.ordinal.to_string()));
            own.push(("partial_last", part.is_last.to_string()));
        }
        // A label of the same name would make the key appear twice.
        let shared = self.record.iter().filter(|(name, _)| own.iter().all(|(other, _)| name != other));
        let shared: Vec<_> = shared.collect();
        write_map_len(out, length(shared.len() + own.len()))?;
        for (name, value) in shared {
            write_str(out, name)?;
            write_str(out, value)?;
        }
        for (name, value) in &own {
            write_str(out, name)?;
            write_str(out, value)?;
        }
        Ok(())
    }
}

fn length(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_drivers::{Receiver, Settings};
    use skep_proto::model::container::Driver;

    fn read(options: &[(&str, &str)]) -> Result<Fluentd, OptionError> {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        match Settings::read(Some(&Driver { name: "fluentd".into(), options }))?.receiver {
            Some(Receiver::Fluentd(fluentd)) => Ok(fluentd),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_batch_is_in_forward_mode() {
        let options = [("fluentd-request-ack", "true"), ("fluentd-sub-second-precision", "true")];
        let subject = Subject { id: "i".into(), name: "n".into(), ..Subject::default() };
        let selected = [("log".to_owned(), "a label".to_owned())].into();
        let formatter = Formatter::new(&read(&options).unwrap(), &subject, "t", selected);
        let long = "x".repeat(300);
        let entry = Entry { text: &long, is_error: true, at_nanos: 2_000_000_003, part: None };
        let batch = formatter.format(&[entry], [0; 16]);
        let id = "AAAAAAAAAAAAAAAAAAAAAA==";
        let mut want = b"\x93\xa1t\x91\x92\xd7\x00\0\0\0\x02\0\0\0\x03\x84\xaccontainer_id\xa1i".to_vec();
        want.extend_from_slice(b"\xaecontainer_name\xa2/n\xa6source\xa6stderr\xa3log\xda\x01\x2c");
        want.extend_from_slice(long.as_bytes());
        want.extend_from_slice(b"\x82\xa4size\xce\0\0\0\x01\xa5chunk\xb8");
        want.extend_from_slice(id.as_bytes());
        assert_eq!(batch, Batch { packets: vec![want], acknowledgement: Some(id.to_owned()) });
    }

    #[test]
    fn options_are_read_as_in_docker() {
        let default = read(&[]).unwrap();
        assert_eq!((default.address, default.is_async), (Address::Tcp("127.0.0.1:24224".into()), false));
        let given = [
            ("fluentd-address", "h"),
            ("fluentd-async", "true"),
            ("fluentd-retry-wait", "2s"),
            ("fluentd-max-retries", "5"),
        ];
        let given = read(&given).unwrap();
        assert_eq!((given.address, given.is_async), (Address::Tcp("h:24224".into()), true));
        assert_eq!(given.retry, Retry { wait: std::time::Duration::from_secs(2), max: Some(5) });
        for wrong in [("fluentd-address", "udp://h"), ("fluentd-async", "maybe"), ("fluentd-buffer-limit", "x")] {
            assert!(read(&[wrong]).is_err(), "{wrong:?}");
        }
    }
}
