//! Addresses of receivers, `PROTOCOL://HOST[:PORT]` or `unix:///PATH`. Pure.

use std::path::PathBuf;

use url::{ParseError, Url};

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
    #[error("{0}")]
    Malformed(ParseError),
    #[error("it may have only a host and a port")]
    NotOnlyHost,
    #[error("it has no host")]
    NoHost,
    #[error("it has no port")]
    NoPort,
    #[error("{port} is not a port")]
    InvalidPort { port: u16 },
}

impl Address {
    /// Reads an address. A missing port is `port`; `None` means that it must not be missing.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn read(text: &str, port: Option<u16>) -> Result<Self, AddressError> {
        // The path of a socket is no URL: its `?`, `%` and spaces are literal.
        if let Some(path) = text.strip_prefix("unix://") {
            return socket(path).map(Self::Unix);
        }
        if let Some(path) = text.strip_prefix("unixgram://") {
            return socket(path).map(Self::Unixgram);
        }
        let url = match Url::parse(text) {
            Ok(url) if url.has_authority() => url,
            Ok(_) | Err(ParseError::RelativeUrlWithoutBase) => return Err(AddressError::NoProtocol),
            Err(error) => return Err(AddressError::Malformed(error)),
        };
        match url.scheme() {
            "udp" => with_port(&url, port).map(Self::Udp),
            "tcp" => with_port(&url, port).map(Self::Tcp),
            "tcp+tls" | "tls" => with_port(&url, port).map(Self::Tls),
            other => Err(AddressError::UnknownProtocol { protocol: other.to_owned() }),
        }
    }
}

fn socket(path: &str) -> Result<PathBuf, AddressError> {
    if path.starts_with('/') { Ok(path.into()) } else { Err(AddressError::RelativePath) }
}

fn with_port(url: &Url, default: Option<u16>) -> Result<String, AddressError> {
    let host = url.host_str().ok_or(AddressError::NoHost)?;
    let has_path = !url.path().trim_end_matches('/').is_empty();
    if has_path || url.authority().contains('@') || url.query().is_some() || url.fragment().is_some() {
        return Err(AddressError::NotOnlyHost);
    }
    match url.port().or(default) {
        None => Err(AddressError::NoPort),
        Some(0) => Err(AddressError::InvalidPort { port: 0 }),
        Some(port) => Ok(format!("{host}:{port}")),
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
        assert_eq!(read("tcp://a:1/logs"), Err(AddressError::NotOnlyHost));
        assert_eq!(read("log.example:514"), Err(AddressError::NoProtocol));
        assert!(Address::read("udp://a", None).is_err());
        assert_eq!((host("[::1]:5"), host("a.b:5")), ("::1", "a.b"));
    }
}
