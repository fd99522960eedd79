//! Addresses of receivers, `PROTOCOL://HOST[:PORT]` or `unix:///PATH`. Pure.

use std::path::PathBuf;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// `HOST:PORT`, as all below.
    Udp(String),
    Tcp(String),
    Tls(String),
    Unix(PathBuf),
    Unixgram(PathBuf),
    /// The syslog daemon of the node.
    LocalSyslog,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("it must be in the form proto://address")]
    NoProtocol,
    #[error("the path of a socket is absolute")]
    RelativePath,
    #[error("the protocol {protocol} is unknown")]
    UnknownProtocol { protocol: String },
    #[error("an IPv6 address ends with ]")]
    UnclosedBracket,
    #[error("it has no host")]
    NoHost,
    #[error("it has no port")]
    NoPort,
    #[error("{port} is not a port")]
    InvalidPort { port: String },
}

impl Address {
    /// Reads an address. A missing port is `port`; `None` means that it must not be missing.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn read(text: &str, port: Option<u16>) -> Result<Self, AddressError> {
        let (protocol, rest) = text.split_once("://").ok_or(AddressError::NoProtocol)?;
        let path = || if rest.starts_with('/') { Ok(rest.into()) } else { Err(AddressError::RelativePath) };
        let host = || with_port(rest.trim_end_matches('/'), port);
        Ok(match protocol {
            "udp" => Self::Udp(host()?),
            "tcp" => Self::Tcp(host()?),
            "tcp+tls" | "tls" => Self::Tls(host()?),
            "unix" => Self::Unix(path()?),
            "unixgram" => Self::Unixgram(path()?),
            other => return Err(AddressError::UnknownProtocol { protocol: other.to_owned() }),
        })
    }
}

fn with_port(host: &str, default: Option<u16>) -> Result<String, AddressError> {
    // An IPv6 address stands in brackets.
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or(AddressError::UnclosedBracket)?,
        None => host.find(':').map_or((host, ""), |at| host.split_at(at)),
    };
    match name {
        ("", _) => Err(AddressError::NoHost),
        (_, "") => default.map(|port| format!("{host}:{port}")).ok_or(AddressError::NoPort),
        (_, port) if port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok_and(|port| port > 0)) => {
            Ok(host.to_owned())
        }
        (_, port) => Err(AddressError::InvalidPort { port: port.trim_start_matches(':').to_owned() }),
    }
}

/// The host of `HOST:PORT`, without brackets.
pub fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read() {
        let read = |text: &str| Address::read(text, Some(514));
        assert_eq!(read("udp://log.example"), Ok(Address::Udp("log.example:514".into())));
        assert_eq!(read("tcp://10.0.0.1:5140"), Ok(Address::Tcp("10.0.0.1:5140".into())));
        assert_eq!(read("tcp+tls://[2001:db8::1]"), Ok(Address::Tls("[2001:db8::1]:514".into())));
        assert_eq!(read("unixgram:///dev/log"), Ok(Address::Unixgram("/dev/log".into())));
        for wrong in ["log", "udp://", "http://a", "tcp://a:b", "tcp://a:0", "tcp://a:1:2", "unix://log", "udp://[::1"]
        {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        assert!(Address::read("udp://a", None).is_err());
        assert_eq!((host("[::1]:5"), host("a.b:5")), ("::1", "a.b"));
    }
}
