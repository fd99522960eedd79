//! Syslog: options, and messages as RFC 3164 and RFC 5424 have them. Pure.

use std::path::PathBuf;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::address::Address;
use super::connection::TlsFiles;
use super::error::OptionError;
use super::options::Options;
use super::receiver::Entry;

/// Port of a syslog server (RFC 3164, section 2).
const PORT: u16 = 514;
/// Facilities by number (RFC 5424, section 6.2.1), with their names in syslog.h.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "", "", "",
    "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
];
const DAEMON: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Syslog {
    pub address: Address,
    pub tls: TlsFiles,
    facility: u8,
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// RFC 3164 without the host name: what syslog(3) sends.
    Local,
    Rfc3164,
    /// With times in seconds.
    Rfc5424,
    /// With times in microseconds.
    Rfc5424Micro,
}

impl Syslog {
    /// # Errors
    /// An invalid value.
    pub fn read(options: &mut Options<'_>) -> Result<Self, OptionError> {
        let address = match options.text("syslog-address") {
            None | Some("") => Address::LocalSyslog,
            Some(text) => Address::read(text, Some(PORT))
                .map_err(|why| OptionError::SyslogAddress { text: text.to_owned(), why })?,
        };
        let facility = match options.text("syslog-facility") {
            None | Some("") => DAEMON,
            Some(text) => facility(text).ok_or_else(|| OptionError::SyslogFacility { text: text.to_owned() })?,
        };
        let format = match options.text("syslog-format") {
            None | Some("") => Format::Local,
            Some("rfc3164") => Format::Rfc3164,
            Some("rfc5424") => Format::Rfc5424,
            Some("rfc5424micro") => Format::Rfc5424Micro,
            Some(text) => {
                return Err(OptionError::SyslogFormat { text: text.to_owned() });
            }
        };
        let mut file = |name| options.text(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let tls = TlsFiles {
            roots: file("syslog-tls-ca-cert"),
            certificate: file("syslog-tls-cert"),
            key: file("syslog-tls-key"),
            // Docker takes any value for yes; a user who writes `false` means it.
            skip_verify: options.text("syslog-tls-skip-verify").is_some_and(|v| !matches!(v, "false" | "0")),
        };
        if tls.certificate.is_some() != tls.key.is_some() {
            return Err(OptionError::SyslogHalfKeyPair);
        }
        Ok(Self { address, tls, facility, format })
    }
}

fn facility(text: &str) -> Option<u8> {
    let by_name = FACILITIES.iter().position(|name| *name == text);
    by_name.or_else(|| text.parse().ok().filter(|n| *n < FACILITIES.len())).and_then(|n| u8::try_from(n).ok())
}

pub struct Formatter {
    facility: u8,
    format: Format,
    host: String,
    tag: String,
    pid: u32,
    zone: TimeZone,
    /// Each message has its length in front (RFC 5425, section 4.3); otherwise a line feed ends it.
    has_length: bool,
}

impl Formatter {
    pub fn new(settings: &Syslog, host: &str, tag: &str) -> Self {
        let is_5424 = matches!(settings.format, Format::Rfc5424 | Format::Rfc5424Micro);
        // A blank would end the field (RFC 5424, section 6: PRINTUSASCII).
        let field = |c: char| if is_5424 && !c.is_ascii_graphic() { '_' } else { c };
        Self {
            facility: settings.facility,
            format: settings.format,
            host: host.to_owned(),
            tag: tag.chars().map(field).collect(),
            pid: std::process::id(),
            zone: TimeZone::system(),
            has_length: is_5424 && matches!(settings.address, Address::Tls(_)),
        }
    }

    pub fn format(&self, entry: &Entry<'_>) -> Vec<u8> {
        let priority = self.facility * 8 + entry.severity();
        let Self { host, tag, pid, .. } = self;
        let at = Timestamp::from_nanosecond(i128::from(entry.at_nanos)).unwrap_or_default();
        let at = at.to_zoned_datetime(self.zone.clone());
        let offset = if at.offset().is_zero() { "Z".to_owned() } else { at.strftime("%:z").to_string() };
        let header = match self.format {
            Format::Local => format!("<{priority}>{} {tag}[{pid}]: ", at.strftime("%b %e %H:%M:%S")),
            Format::Rfc3164 => format!("<{priority}>{} {host} {tag}[{pid}]: ", at.strftime("%b %e %H:%M:%S")),
            Format::Rfc5424 => {
                format!("<{priority}>1 {}{offset} {host} {tag} {pid} {tag} - ", at.strftime("%Y-%m-%dT%H:%M:%S"))
            }
            Format::Rfc5424Micro => {
                format!("<{priority}>1 {}{offset} {host} {tag} {pid} {tag} - ", at.strftime("%Y-%m-%dT%H:%M:%S.%6f"))
            }
        };
        let message = format!("{header}{}\n", entry.text);
        if self.has_length { format!("{} {message}", message.len()).into_bytes() } else { message.into_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_drivers::{Receiver, Settings};
    use skep_proto::model::container::Driver;

    fn read(options: &[(&str, &str)]) -> Result<Syslog, OptionError> {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        match Settings::read(Some(&Driver { name: "syslog".into(), options }))?.receiver {
            Some(Receiver::Syslog(syslog)) => Ok(syslog),
            other => panic!("{other:?}"),
        }
    }

    fn written(options: &[(&str, &str)], tag: &str, entry: &Entry<'_>) -> String {
        let zone = TimeZone::fixed(jiff::tz::offset(if tag == "east" { 2 } else { 0 }));
        let formatter = Formatter { pid: 7, zone, ..Formatter::new(&read(options).unwrap(), "n1", tag) };
        String::from_utf8(formatter.format(entry)).unwrap()
    }

    #[test]
    fn messages_follow_the_rfcs() {
        // 2023-11-04T22:13:20.123456789Z
        let entry = Entry { text: "a b", is_error: false, at_nanos: 1_699_136_000_123_456_789, part: None };
        let error = Entry { is_error: true, ..entry.clone() };
        let format = |name| [("syslog-format", name), ("syslog-facility", "local1")];
        assert_eq!(written(&[], "t", &entry), "<30>Nov  4 22:13:20 t[7]: a b\n");
        assert_eq!(written(&format("rfc3164"), "t", &error), "<139>Nov  4 22:13:20 n1 t[7]: a b\n");
        assert_eq!(written(&format("rfc5424"), "t u", &entry), "<142>1 2023-11-04T22:13:20Z n1 t_u 7 t_u - a b\n");
        assert_eq!(
            written(&format("rfc5424micro"), "east", &entry),
            "<142>1 2023-11-05T00:13:20.123456+02:00 n1 east 7 east - a b\n"
        );
        let over_tls = [("syslog-format", "rfc5424"), ("syslog-address", "tcp+tls://h")];
        assert_eq!(written(&over_tls, "t", &entry), "42 <30>1 2023-11-04T22:13:20Z n1 t 7 t - a b\n");
    }

    #[test]
    fn options_are_checked() {
        assert_eq!(read(&[("syslog-facility", "23")]).unwrap().facility, 23);
        for wrong in [
            ("syslog-facility", "24"),
            ("syslog-facility", "local9"),
            ("syslog-format", "rfc1"),
            ("syslog-address", "here"),
            ("syslog-tls-cert", "/a"),
        ] {
            assert!(read(&[wrong]).is_err(), "{wrong:?}");
        }
        assert!(!read(&[("syslog-tls-skip-verify", "false")]).unwrap().tls.skip_verify);
    }
}
