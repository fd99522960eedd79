//! Downloads an archive for `docker import URL`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;
use skep_archive::Upload;

use super::error::ImageError;
use super::registry::root_cause;

/// As many as Go's HTTP client, and so dockerd, follows.
const MAX_REDIRECTS: usize = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A download without data for this long fails.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A download that has begun.
pub struct RemoteArchive {
    /// With the scheme that was assumed for an address without one.
    pub url: String,
    /// Bytes, if the server says so.
    pub size: Option<u64>,
    /// Time of the last change, in seconds since the Unix epoch, if the server says so.
    pub modified: Option<i64>,
    pub content: Upload,
}

/// Begins to download an archive. An address without a scheme is one of HTTP, as with dockerd.
///
/// # Errors
/// [`ImageError::Invalid`] for other schemes, [`ImageError::Registry`] if the server cannot be reached or answers with an
/// error.
pub async fn download(address: &str) -> Result<RemoteArchive, ImageError> {
    get(address, false).await
}

/// Like [`download`], for an address that a Dockerfile names: one on this node or its link is refused, because a
/// Dockerfile must not read services that only the daemon can reach.
///
/// # Errors
/// As [`download`].
pub async fn download_public(address: &str) -> Result<RemoteArchive, ImageError> {
    get(address, true).await
}

/// Whether an address is that of the node itself or of something on its link, such as a cloud's metadata.
fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.is_unspecified() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    }
}

/// Resolves names to addresses that a Dockerfile may use.
struct PublicNames;

impl Resolve for PublicNames {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let found: Vec<SocketAddr> = found.filter(|address| !is_local(address.ip())).collect();
            if found.is_empty() {
                return Err(refuse_local(name.as_str()).into());
            }
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

fn refuse_local(host: &str) -> String {
    format!("{host} is an address of the node itself or of its link: a build must not read from there")
}

/// Refuses a host that is given as a number, which is never resolved.
fn check_host(url: &Url) -> Result<(), String> {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    if address.is_ok_and(is_local) { Err(refuse_local(host)) } else { Ok(()) }
}

/// The addresses of a host that a Dockerfile names. The connection must use one of them: another look-up could find an
/// address of the node.
///
/// # Errors
/// [`ImageError::Invalid`] if it has none that a Dockerfile may use, [`ImageError::Registry`] if the name is unknown.
pub async fn public_addresses(host: &str, port: u16) -> Result<Vec<SocketAddr>, ImageError> {
    let found = tokio::net::lookup_host((host, port)).await;
    let found = found.map_err(|error| ImageError::Registry(format!("looking up {host}: {error}")))?;
    let found: Vec<SocketAddr> = found.filter(|address| !is_local(address.ip())).collect();
    if found.is_empty() { Err(ImageError::Invalid(refuse_local(host))) } else { Ok(found) }
}

/// Where the redirects from an address lead that a Dockerfile names. Any status of the last server is fine.
///
/// # Errors
/// As [`download`].
pub async fn public_target(address: &str) -> Result<String, ImageError> {
    let (client, url) = client(address, true)?;
    let failed = |e: reqwest::Error| ImageError::Registry(format!("Get \"{address}\": {}", root_cause(&e)));
    Ok(client.get(url).send().await.map_err(failed)?.url().to_string())
}

/// For several requests to addresses that a repository names, within the limits of [`download_public`].
pub struct PublicClient(reqwest::Client);

impl PublicClient {
    /// It trusts these PEM certificates besides the node's.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] if they cannot be used.
    pub fn new(certificates: &[u8]) -> Result<Self, ImageError> {
        let added = reqwest::Certificate::from_pem_bundle(certificates);
        let client = added.and_then(|added| builder(true).tls_certs_merge(added).build());
        client.map(Self).map_err(|error| ImageError::Invalid(root_cause(&error)))
    }

    /// A GET, or with a body a POST. Returns the body of the answer.
    ///
    /// # Errors
    /// As [`download`]. They name only the host, since the address may be signed.
    pub async fn send(
        &self,
        address: &str,
        headers: &BTreeMap<String, String>,
        body: Option<String>,
    ) -> Result<Upload, ImageError> {
        let url = checked(address, true)?;
        let host = url.host_str().unwrap_or_default().to_owned();
        let request = match body {
            Some(body) => self.0.post(url).body(body),
            None => self.0.get(url),
        };
        let answer = headers.iter().fold(request, |request, (name, value)| request.header(name, value)).send().await;
        let answer = answer.map_err(|e| ImageError::Registry(format!("{host}: {}", root_cause(&e.without_url()))))?;
        if !answer.status().is_success() {
            return Err(ImageError::Refused(format!("{host} answers with {}", answer.status())));
        }
        Ok(answer.bytes_stream().map(|chunk| chunk.map_err(|e| io::Error::other(root_cause(&e)))).boxed())
    }
}

/// A client for one download.
fn client(address: &str, is_public: bool) -> Result<(reqwest::Client, Url), ImageError> {
    let url = checked(address, is_public)?;
    let failed = |e| ImageError::Registry(format!("Get \"{address}\": {}", root_cause(&e)));
    Ok((builder(is_public).build().map_err(failed)?, url))
}

fn checked(address: &str, is_public: bool) -> Result<Url, ImageError> {
    let url: Url = address.parse().map_err(|e| ImageError::Invalid(format!("invalid URL {address:?}: {e}")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(ImageError::Invalid(format!("unsupported protocol scheme {:?}: use http or https", url.scheme())));
    }
    if is_public {
        check_host(&url).map_err(ImageError::Invalid)?;
    }
    Ok(url)
}

fn builder(is_public: bool) -> reqwest::ClientBuilder {
    let redirects = Policy::custom(move |attempt| match attempt.previous().len() > MAX_REDIRECTS {
        true => attempt.error(format!("stopped after {MAX_REDIRECTS} redirects")),
        false => match check_host(attempt.url()) {
            Err(refused) if is_public => attempt.error(refused),
            _ => attempt.follow(),
        },
    });
    skep_io::tls::install_provider();
    let builder = reqwest::Client::builder();
    // A proxy would resolve the names itself.
    let builder = if is_public { builder.no_proxy().dns_resolver(Arc::new(PublicNames)) } else { builder };
    builder
        .redirect(redirects)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
}

async fn get(address: &str, is_public: bool) -> Result<RemoteArchive, ImageError> {
    let address = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
    let (client, url) = client(&address, is_public)?;
    let failed = |e: &reqwest::Error| ImageError::Registry(format!("Get \"{address}\": {}", root_cause(e)));
    let answer = client.get(url).send().await.map_err(|e| failed(&e))?;
    if !answer.status().is_success() {
        return Err(ImageError::Refused(format!("failed to GET {address} with status {}", answer.status())));
    }
    let size = answer.content_length();
    let modified = answer.headers().get("last-modified").and_then(|value| value.to_str().ok());
    let modified = modified.and_then(|text| jiff::fmt::rfc2822::parse(text).ok()).map(|at| at.timestamp().as_second());
    let content = answer.bytes_stream().map(|chunk| chunk.map_err(|e| io::Error::other(root_cause(&e)))).boxed();
    Ok(RemoteArchive { url: address, size, modified, content })
}

#[cfg(test)]
mod tests {
    use super::super::registry::fake::{FakeRegistry, Faults, Login};
    use super::*;

    #[test]
    fn a_dockerfile_names_no_address_of_the_node() {
        for (url, is_allowed) in [
            ("http://192.0.2.7/a", true),
            ("http://example.com/a", true),
            ("http://127.0.0.1:80/a", false),
            ("http://169.254.7.7/a", false),
            ("http://[::1]/a", false),
            ("http://[::ffff:127.0.0.1]/a", false),
            ("http://2130706433/a", false),
        ] {
            assert_eq!(check_host(&url.parse().unwrap()).is_ok(), is_allowed, "{url}");
        }
    }

    #[tokio::test]
    async fn errors_of_the_server_are_named() {
        let server = FakeRegistry::start(Login::None, Faults::default()).await;
        server.add_document("/root.tar", "content");
        server.add_redirect("/moved", "/root.tar");
        server.add_redirect("/loop", "/loop");
        let get = async |path: &str| {
            let archive = download(&format!("{}{path}", server.address)).await.map_err(|e| e.to_string())?;
            let chunks: Vec<_> = archive.content.map(Result::unwrap).collect().await;
            Ok::<_, String>((archive.size, String::from_utf8(chunks.concat()).unwrap()))
        };
        assert_eq!(get("/root.tar").await, Ok((Some(7), "content".into())));
        assert_eq!(get("/moved").await, Ok((Some(7), "content".into())));
        let address = &server.address;
        assert_eq!(get("/no").await, Err(format!("failed to GET http://{address}/no with status 404 Not Found")));
        assert_eq!(get("/loop").await, Err(format!("Get \"http://{address}/loop\": stopped after 10 redirects")));
        let wrong = download("ftp://a/b").await.map(|a| a.url).unwrap_err();
        assert_eq!(wrong.to_string(), "unsupported protocol scheme \"ftp\": use http or https");
    }
}
