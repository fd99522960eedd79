//! Where a driver sends lines, and how it writes them. Pure but for [`check`].

use std::time::Duration;

use skep_proto::model::container::Driver;
use skep_proto::model::engine::{LogLine, OutputStream};

use super::address::Address;
use super::attributes::Subject;
use super::connection::{Connection, TlsFiles};
use super::{Settings, fluentd, gelf, journald, syslog};

/// Length of an entry in the log that continues in the next one, as the shim splits long lines.
const PART: usize = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Receiver {
    Syslog(syslog::Syslog),
    Journald,
    Gelf(gelf::Gelf),
    Fluentd(fluentd::Fluentd),
}

/// When a failed receiver is tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// Wait after the second failure in a row; it doubles with each further one.
    pub wait: Duration,
    /// Failures in a row after which the waiting lines are given up; `None` for never.
    pub max: Option<u32>,
}

impl Default for Retry {
    fn default() -> Self {
        Self { wait: Duration::from_secs(1), max: None }
    }
}

/// Lines as a receiver gets them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Batch {
    /// Datagrams, or pieces of a stream.
    pub packets: Vec<Vec<u8>>,
    /// What the receiver's acknowledgement contains, if it is to send one.
    pub acknowledgement: Option<String>,
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Without a line feed.
    pub text: &'a str,
    pub is_error: bool,
    /// Nanoseconds since the Unix epoch.
    pub at_nanos: u64,
    /// Set for the parts of a long line.
    pub part: Option<Part>,
}

/// A part of a line that is longer than an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Common to all parts of the line.
    pub id: String,
    /// Counts from 1.
    pub ordinal: u32,
    pub is_last: bool,
}

impl Entry<'_> {
    /// Severity in syslog's numbers, as Docker has them: error or informational.
    pub fn severity(&self) -> u8 {
        if self.is_error { 3 } else { 6 }
    }
}

/// Writes lines for one receiver.
pub struct Encoder {
    format: Format,
    /// The last part of an unfinished line of each stream.
    unfinished: [Option<(String, u32)>; 2],
}

enum Format {
    Syslog(syslog::Formatter),
    Journald(journald::Formatter),
    Gelf(gelf::Formatter),
    Fluentd(fluentd::Formatter),
}

impl Receiver {
    pub fn address(&self) -> Address {
        match self {
            Self::Syslog(syslog) => syslog.address.clone(),
            Self::Journald => Address::Unixgram(journald::SOCKET.into()),
            Self::Gelf(gelf) => gelf.address.clone(),
            Self::Fluentd(fluentd) => fluentd.address.clone(),
        }
    }

    pub fn tls(&self) -> TlsFiles {
        match self {
            Self::Syslog(syslog) => syslog.tls.clone(),
            Self::Journald | Self::Gelf(_) | Self::Fluentd(_) => TlsFiles::default(),
        }
    }

    /// How long one batch may take.
    pub fn patience(&self) -> std::time::Duration {
        match self {
            Self::Fluentd(fluentd) => fluentd.patience.unwrap_or(super::connection::SEND_TIMEOUT),
            Self::Syslog(_) | Self::Journald | Self::Gelf(_) => super::connection::SEND_TIMEOUT,
        }
    }

    pub fn retry(&self) -> Retry {
        match self {
            Self::Syslog(_) | Self::Journald => Retry::default(),
            Self::Gelf(gelf) => gelf.retry,
            Self::Fluentd(fluentd) => fluentd.retry,
        }
    }

    /// # Errors
    /// An invalid tag or selection of attributes.
    pub fn encoder(&self, subject: &Subject, driver: &Driver, host: &str) -> Result<Encoder, String> {
        let tag = subject.tag(driver)?;
        let selected = subject.selected(driver)?;
        let format = match self {
            Self::Syslog(syslog) => Format::Syslog(syslog::Formatter::new(syslog, host, &tag)),
            Self::Journald => Format::Journald(journald::Formatter::new(subject, &tag, &selected)),
            Self::Gelf(gelf) => Format::Gelf(gelf::Formatter::new(gelf, subject, host, &tag, &selected)),
            Self::Fluentd(fluentd) => Format::Fluentd(fluentd::Formatter::new(fluentd, subject, &tag, selected)),
        };
        Ok(Encoder { format, unfinished: [None, None] })
    }
}

impl Encoder {
    pub fn encode(&mut self, lines: &[LogLine]) -> Batch {
        let entries: Vec<Entry<'_>> = lines.iter().map(|line| self.entry(line)).collect();
        let each = |format: &dyn Fn(&Entry<'_>) -> Vec<Vec<u8>>| Batch {
            packets: entries.iter().flat_map(format).collect(),
            acknowledgement: None,
        };
        match &self.format {
            Format::Syslog(formatter) => each(&|entry| vec![formatter.format(entry)]),
            Format::Journald(formatter) => each(&|entry| vec![formatter.format(entry)]),
            Format::Gelf(formatter) => each(&|entry| formatter.format(entry, rand::random())),
            Format::Fluentd(formatter) => formatter.format(&entries, rand::random()),
        }
    }

    fn entry<'a>(&mut self, line: &'a LogLine) -> Entry<'a> {
        let text = std::str::from_utf8(&line.bytes).unwrap_or_default();
        let is_error = line.stream == OutputStream::Stderr;
        let continues = !text.ends_with('\n') && text.len() >= PART;
        let unfinished = &mut self.unfinished[usize::from(is_error)];
        let part = match unfinished.take() {
            None if !continues => None,
            before => {
                let (id, last) = before.unwrap_or_else(|| (format!("{:032x}", rand::random::<u128>()), 0));
                if continues {
                    *unfinished = Some((id.clone(), last + 1));
                }
                Some(Part { id, ordinal: last + 1, is_last: !continues })
            }
        };
        Entry { text: text.trim_suffix('\n'), is_error, at_nanos: line.at_nanos, part }
    }
}

/// Connects to the receiver of a container that is about to start, so that a wrong address is an error there.
///
/// # Errors
/// In Docker's words, if the driver needs a connection and there is none.
pub async fn check(settings: &Settings) -> Result<(), String> {
    let Some(receiver) = &settings.receiver else { return Ok(()) };
    if matches!(receiver, Receiver::Fluentd(fluentd) if fluentd.is_async) {
        return Ok(());
    }
    match Connection::open(&receiver.address(), &receiver.tls()).await {
        Ok(_) => Ok(()),
        Err(_) if *receiver == Receiver::Journald => Err("journald is not enabled on this host".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_long_line_share_an_id() {
        let driver = Driver { name: "journald".into(), options: Default::default() };
        let mut encoder = Receiver::Journald.encoder(&Subject::fixture(), &driver, "h").unwrap();
        let line =
            |stream, text: String| LogLine { stream, at_nanos: 1, bytes: text.into(), attributes: Default::default() };
        let lines = [
            line(OutputStream::Stdout, "x".repeat(PART)),
            line(OutputStream::Stderr, "short\n".into()),
            line(OutputStream::Stdout, "x".repeat(PART)),
            line(OutputStream::Stdout, "end\n".into()),
            line(OutputStream::Stdout, "next".into()),
        ];
        let parts: Vec<_> = lines.iter().map(|line| encoder.entry(line).part).collect();
        let ids: Vec<_> = parts.iter().flatten().map(|part| part.id.clone()).collect();
        assert!(ids.len() == 3 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
        let shape: Vec<_> = parts.iter().map(|part| part.as_ref().map(|part| (part.ordinal, part.is_last))).collect();
        assert_eq!(shape, [Some((1, false)), None, Some((2, false)), Some((3, true)), None]);
    }
}
