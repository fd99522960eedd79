//! Mirrors of Docker Hub (`--registry-mirror`).

use std::fmt;
use std::str::FromStr;

use http::Uri;
use skep_proto::reference::{DEFAULT_REGISTRY, Reference};

use super::Registries;

/// A registry that has images of Docker Hub, such as a pull-through cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    pub(super) tls: bool,
    /// `HOST[:PORT]`.
    pub(super) host: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    #[error("invalid mirror: {text:?} must begin with https:// or http://")]
    Scheme { text: String },
    #[error("invalid mirror: {text:?} has a path, query or fragment, which mirrors cannot have")]
    Path { text: String },
    #[error("invalid mirror: username/password not allowed in URI")]
    Login,
    #[error("invalid mirror: {text:?} is not a valid URI")]
    Host { text: String },
}

impl FromStr for Mirror {
    type Err = MirrorError;

    /// Accepts what dockerd does (moby `registry/config.go`, `ValidateMirror`).
    fn from_str(text: &str) -> Result<Self, MirrorError> {
        // Logs and `docker info` show the address, and so do the other errors.
        if text.contains('@') {
            return Err(MirrorError::Login);
        }
        // Unlike `Url`, this keeps a default port, which is a part of the name in `certs.d`.
        let uri: Uri = text.parse().map_err(|_| MirrorError::Host { text: text.to_owned() })?;
        let Some(scheme @ ("http" | "https")) = uri.scheme_str() else {
            return Err(MirrorError::Scheme { text: text.to_owned() });
        };
        if uri.path() != "/" || text.contains(['?', '#']) {
            return Err(MirrorError::Path { text: text.to_owned() });
        }
        let host = uri.authority().map_or("", |authority| authority.as_str());
        if Reference::parse_untagged(&format!("{host}/a")).is_ok_and(|reference| reference.registry() == host) {
            return Ok(Self { tls: scheme == "https", host: host.to_owned() });
        }
        // A name without a dot and a port is a registry here, but not in a reference.
        let is_name = !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        match is_name {
            true => Ok(Self { tls: scheme == "https", host: host.to_owned() }),
            false => Err(MirrorError::Host { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/", if self.tls { "https" } else { "http" }, self.host)
    }
}

impl Registries {
    /// Where to pull an image from, in this order; `None` is its own registry.
    pub(super) fn sources(&self, reference: &Reference) -> std::vec::IntoIter<Option<Mirror>> {
        let mirrors = if reference.registry() == DEFAULT_REGISTRY { &self.mirrors[..] } else { &[] };
        mirrors.iter().cloned().map(Some).chain([None]).collect::<Vec<_>>().into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_is_the_address_of_a_host() {
        let shown = |text: &str| text.parse::<Mirror>().map(|mirror| mirror.to_string()).ok();
        assert_eq!(shown("https://mirror.example").as_deref(), Some("https://mirror.example/"));
        assert_eq!(shown("http://10.0.0.1:5000/").as_deref(), Some("http://10.0.0.1:5000/"));
        assert_eq!(shown("http://cache").as_deref(), Some("http://cache/"));
        assert_eq!(shown("https://m.example:443").as_deref(), Some("https://m.example:443/"));
        for wrong in ["mirror.example", "ftp://m.example", "https://m.example/path", "https://u:p@m.example", "http://"]
        {
            assert_eq!(shown(wrong), None, "{wrong}");
        }
    }
}
