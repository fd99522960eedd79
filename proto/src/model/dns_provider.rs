//! Where the leader writes the TXT records of DNS-01 (RFC 8555 section 8.4).

use base64::prelude::{BASE64_STANDARD, Engine};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsProvider {
    /// `HOST:PORT` of a name server that takes dynamic updates.
    Rfc2136(String),
    Cloudflare,
    /// The absolute path of a program on each manager.
    Command(String),
}

/// A key that signs updates (RFC 8945).
pub struct TsigKey {
    pub algorithm: TsigAlgorithm,
    pub name: String,
    pub secret: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TsigAlgorithm {
    Sha256,
    Sha384,
    Sha512,
}

/// The texts say nothing of what a secret contains.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DnsProviderError {
    #[error("the DNS provider is rfc2136:SERVER[:PORT], cloudflare or command:/PATH")]
    Unknown,
    #[error("Cloudflare needs a secret with an API token alone")]
    Token,
    #[error("RFC 2136 needs a file of tsig-keygen or hmac-sha256:NAME:BASE64, with SHA-256, -384 or -512")]
    TsigKey,
}

impl DnsProvider {
    /// # Errors
    /// [`DnsProviderError`].
    pub fn parse(text: &str) -> Result<Self, DnsProviderError> {
        let server = |server: &str| {
            if server.contains(['/', '@', '?', '#']) {
                return None;
            }
            let url = url::Url::parse(&format!("dns://{server}")).ok()?;
            Some(Self::Rfc2136(format!("{}:{}", url.host_str()?, url.port().unwrap_or(53))))
        };
        let provider = match text.split_once(':') {
            _ if text.len() > 1000 || text.contains(char::is_control) => None,
            None if text == "cloudflare" => Some(Self::Cloudflare),
            Some(("rfc2136", rest)) => server(rest),
            Some(("command", path)) if path.starts_with('/') => Some(Self::Command(path.into())),
            Some(_) | None => None,
        };
        provider.ok_or(DnsProviderError::Unknown)
    }

    /// # Errors
    /// [`DnsProviderError`].
    pub fn check_secret(&self, secret: &str) -> Result<(), DnsProviderError> {
        let token = secret.trim();
        match self {
            Self::Rfc2136(_) => TsigKey::parse(secret).map(drop),
            Self::Cloudflare if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err(DnsProviderError::Token)
            }
            Self::Cloudflare | Self::Command(_) => Ok(()),
        }
    }
}

impl TsigKey {
    /// Reads the format of `nsupdate -y`, or the file that `tsig-keygen` writes.
    ///
    /// # Errors
    /// [`DnsProviderError`].
    pub fn parse(text: &str) -> Result<Self, DnsProviderError> {
        let key = || {
            let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
            let words = lines.flat_map(|line| line.split([':', ' ', '\t', '"', '{', '}', ';']));
            let ([algorithm, name, secret]
            | ["key", name, "algorithm", algorithm, "secret", secret]
            | ["key", name, "secret", secret, "algorithm", algorithm]) =
                words.filter(|word| !word.is_empty()).collect::<Vec<_>>()[..]
            else {
                return None;
            };
            let algorithm = match algorithm {
                "hmac-sha256" => TsigAlgorithm::Sha256,
                "hmac-sha384" => TsigAlgorithm::Sha384,
                "hmac-sha512" => TsigAlgorithm::Sha512,
                _ => return None,
            };
            let secret = BASE64_STANDARD.decode(secret).ok().filter(|secret| !secret.is_empty())?;
            let name = name.trim_suffix('.').to_ascii_lowercase();
            is_name(&name).then_some(Self { algorithm, name, secret })
        };
        key().ok_or(DnsProviderError::TsigKey)
    }
}

/// Whether it is a domain name in lower case, without the final dot.
pub fn is_name(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    text.len() <= 253 && text.split('.').all(|label| (1..=63).contains(&label.len()) && label.bytes().all(is_letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn providers_and_keys_are_read_or_refused() {
        assert_eq!(DnsProvider::parse("rfc2136:ns.test"), Ok(DnsProvider::Rfc2136("ns.test:53".into())));
        assert_eq!(DnsProvider::parse("rfc2136:[::1]:54"), Ok(DnsProvider::Rfc2136("[::1]:54".into())));
        for text in ["", "route53", "rfc2136:", "rfc2136:a:b", "rfc2136://ns.test", "command:hook"] {
            assert!(DnsProvider::parse(text).is_err(), "{text}");
        }
        let key = TsigKey::parse("hmac-sha512:Acme.:YWJj\n").unwrap();
        assert_eq!((key.algorithm, &*key.name, &*key.secret), (TsigAlgorithm::Sha512, "acme", &b"abc"[..]));
        let key = TsigKey::parse("key \"acme\" {\n\talgorithm hmac-sha256;\n\tsecret \"YWJj\";\n};\n").unwrap();
        assert_eq!((key.algorithm, &*key.name, &*key.secret), (TsigAlgorithm::Sha256, "acme", &b"abc"[..]));
        for text in ["", "acme:YWJj", "hmac-md5:acme:YWJj", "hmac-sha256:acme:", "hmac-sha256::YWJj"] {
            assert!(TsigKey::parse(text).is_err(), "{text}");
        }
    }
}
