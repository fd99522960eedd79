//! Downloads an archive for `docker import URL`.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use reqwest::Url;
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
    let address = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
    let url: Url = address.parse().map_err(|e| ImageError::Invalid(format!("invalid URL {address:?}: {e}")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(ImageError::Invalid(format!("unsupported protocol scheme {:?}: use http or https", url.scheme())));
    }
    let failed = |e: &reqwest::Error| ImageError::Registry(format!("Get \"{address}\": {}", root_cause(e)));
    let answer = client().map_err(|e| failed(&e))?.get(url).send().await.map_err(|e| failed(&e))?;
    if !answer.status().is_success() {
        return Err(ImageError::Refused(format!("failed to GET {address} with status {}", answer.status())));
    }
    let size = answer.content_length();
    let modified = answer.headers().get("last-modified").and_then(|value| value.to_str().ok());
    let modified = modified.and_then(|text| jiff::fmt::rfc2822::parse(text).ok()).map(|at| at.timestamp().as_second());
    let content = answer.bytes_stream().map(|chunk| chunk.map_err(|e| io::Error::other(root_cause(&e)))).boxed();
    Ok(RemoteArchive { url: address, size, modified, content })
}

fn client() -> reqwest::Result<reqwest::Client> {
    let redirects = Policy::custom(|attempt| match attempt.previous().len() > MAX_REDIRECTS {
        true => attempt.error(format!("stopped after {MAX_REDIRECTS} redirects")),
        false => attempt.follow(),
    });
    skep_io::tls::install_provider();
    reqwest::Client::builder()
        .redirect(redirects)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
        .build()
}

#[cfg(test)]
mod tests {
    use super::super::registry::fake::{FakeRegistry, Faults, Login};
    use super::*;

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
