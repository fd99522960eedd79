//! Requests to one registry and its token server: trust, the user agent, time limits, and pauses that it asks for.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::header::RETRY_AFTER;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Request, RequestBuilder, Response, StatusCode, Url};
use skep_io::task::boxed;
use tokio::time::Instant;

use super::super::error::{ImageError, blocking};
use super::errors::root_cause;
use super::{CONNECT_TIMEOUT, READ_TIMEOUT, redirect};

/// The longest `Retry-After` that is waited for. After a longer one, requests fail without being sent.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Limit on the answers of token servers and searches, and on errors, in bytes.
pub const MAX_ANSWER: u64 = 1 << 20;
pub const FORM: &str = "application/x-www-form-urlencoded";
/// Registries decide by the first product which manifests a client reads: this is the release whose API skep has.
const USER_AGENT: &str = concat!("docker/28.2.2 skep/", env!("CARGO_PKG_VERSION"), " os/linux");

pub struct Http {
    /// Without a timeout of its own, which would limit uploads.
    pub client: Client,
    not_before: Mutex<Option<Instant>>,
}

impl Http {
    /// `certificates` is the registry's folder in `certs.d`, and `upstream` the user agent of the daemon's client.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] for a file in the folder that cannot be used.
    pub async fn new(certificates: Option<PathBuf>, verifies: bool, upstream: &str) -> Result<Self, ImageError> {
        let agent = user_agent(upstream);
        // The system's certificates are read, too.
        blocking(move || {
            let mut builder = Client::builder()
                .danger_accept_invalid_certs(!verifies)
                .connect_timeout(CONNECT_TIMEOUT)
                .redirect(Policy::none())
                .user_agent(agent);
            if let Some(folder) = certificates {
                builder = with_certificates(builder, &folder)?;
            }
            let failed =
                |e| ImageError::Registry(format!("cannot create an HTTP client for registries: {}", root_cause(&e)));
            Ok(Self { client: builder.build().map_err(failed)?, not_before: Mutex::default() })
        })
        .await
    }

    /// Sends a request whose answer begins soon, and follows its redirects.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, ImageError> {
        redirect::follow(build(request)?, |request| self.execute(request, Some(READ_TIMEOUT))).await
    }

    /// Sends one request; `timeout` limits the time until its answer begins.
    #[boxed]
    pub async fn execute(&self, request: Request, timeout: Option<Duration>) -> Result<Response, ImageError> {
        let (first, rest) = request.method().as_str().split_at(1);
        // As Go's HTTP client names a request.
        let name = format!("{first}{} {:?}", rest.to_ascii_lowercase(), shown(request.url()));
        let failed = |why: String| ImageError::Registry(format!("{name}: {why}"));
        let not_before = *self.not_before.lock();
        if let Some(until) = not_before {
            let pause = until.saturating_duration_since(Instant::now());
            if pause > MAX_PAUSE {
                return Err(failed(format!("toomanyrequests: the registry asks to wait {} s", pause.as_secs() + 1)));
            }
            tokio::time::sleep_until(until).await;
        }
        let answer = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), self.client.execute(request)).await;
        let answer = answer.map_err(|_| failed("timeout awaiting response headers".into()))?;
        let answer = answer.map_err(|error| failed(root_cause(&error)))?;
        if matches!(answer.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
            && let Some(text) = answer.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok())
            && let Some(pause) = retry_after(text, jiff::Timestamp::now())
        {
            *self.not_before.lock() = Instant::now().checked_add(pause);
        }
        Ok(answer)
    }
}

pub fn build(request: RequestBuilder) -> Result<Request, ImageError> {
    request
        .build()
        .map_err(|error| ImageError::Registry(format!("invalid request to a registry: {}", root_cause(&error))))
}

/// The next part of an answer's body.
pub async fn next_chunk(answer: &mut Response) -> Result<Option<Bytes>, ImageError> {
    let chunk = match tokio::time::timeout(READ_TIMEOUT, answer.chunk()).await {
        Ok(chunk) => chunk.map_err(|error| root_cause(&error)),
        Err(_) => Err(format!("no data for {} s", READ_TIMEOUT.as_secs())),
    };
    chunk.map_err(|why| ImageError::Registry(format!("Get {:?}: {why}", shown(answer.url()))))
}

/// Reads a body of at most `limit` bytes.
#[boxed]
pub async fn read_answer(mut answer: Response, limit: u64) -> Result<Vec<u8>, ImageError> {
    let mut body = Vec::new();
    while let Some(chunk) = next_chunk(&mut answer).await? {
        if (body.len() + chunk.len()) as u64 > limit {
            return Err(ImageError::Malformed(format!("{} sent more than {limit} bytes", shown(answer.url()))));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Without the query, which may have a signature.
pub fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(text: &str, now: jiff::Timestamp) -> Option<Duration> {
    if let Ok(seconds) = text.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    jiff::fmt::rfc2822::parse(text).ok()?.timestamp().duration_since(now).try_into().ok()
}

/// As dockerd passes on its client (moby `dockerversion/useragent.go`).
fn user_agent(upstream: &str) -> String {
    let mut escaped = String::new();
    for c in upstream.chars().filter(|c| (' '..='~').contains(c)).take(256) {
        if "();\\".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    if escaped.is_empty() { USER_AGENT.to_owned() } else { format!("{USER_AGENT} UpstreamClient({escaped})") }
}

/// Adds authorities (`*.crt`) and a client certificate (`NAME.cert` with `NAME.key`), as moby's `registry.loadTLSConfig`.
fn with_certificates(mut builder: ClientBuilder, folder: &Path) -> Result<ClientBuilder, ImageError> {
    let wrong = |path: &Path, why: String| ImageError::Invalid(format!("{}: {why}", path.display()));
    let read = |path: &Path| std::fs::read(path).map_err(|error| wrong(path, error.to_string()));
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path()).collect();
    paths.sort();
    // The first client certificate counts, and is set last.
    for path in paths.iter().rev() {
        let unreadable = |error: reqwest::Error| wrong(path, root_cause(&error));
        builder = match path.extension().and_then(|end| end.to_str()) {
            Some("crt") => builder.tls_certs_merge(Certificate::from_pem_bundle(&read(path)?).map_err(unreadable)?),
            Some("cert") if !paths.contains(&path.with_extension("key")) => {
                return Err(wrong(
                    path,
                    "missing key for this client certificate. CA certificates must use the extension .crt".into(),
                ));
            }
            Some("cert") => {
                let both = [read(path)?, read(&path.with_extension("key"))?].join(&b'\n');
                builder.identity(Identity::from_pem(&both).map_err(unreadable)?)
            }
            Some("key") if !paths.contains(&path.with_extension("cert")) => {
                return Err(wrong(path, "missing client certificate for this key".into()));
            }
            _ => builder,
        };
    }
    Ok(builder)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::server::WebPkiClientVerifier;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn a_pause_is_seconds_or_a_date() {
        let now = "2015-10-21T07:27:00Z".parse().unwrap();
        assert_eq!(retry_after("3", now), Some(Duration::from_secs(3)));
        assert_eq!(retry_after("Wed, 21 Oct 2015 07:28:00 GMT", now), Some(Duration::from_secs(60)));
        assert_eq!((retry_after("Wed, 21 Oct 2015 07:00:00 GMT", now), retry_after("soon", now)), (None, None));
    }

    #[test]
    fn the_clients_user_agent_is_passed_on() {
        assert_eq!(
            user_agent("Docker-Client/28 (linux)"),
            format!("{USER_AGENT} UpstreamClient(Docker-Client/28 \\(linux\\))")
        );
        assert_eq!(user_agent(""), USER_AGENT);
    }

    #[tokio::test]
    async fn a_folder_gives_an_authority_and_a_client_certificate() {
        skep_io::tls::install_provider();
        let [server, client] =
            ["127.0.0.1", "client"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(client.cert.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), skep_io::tls::provider());
        let config = rustls::ServerConfig::builder_with_provider(skep_io::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(vec![server.cert.der().clone()], server.signing_key.serialize_der().try_into().unwrap());
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}/v2/", listener.local_addr().unwrap());
        let _server = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
                stream.flush().await.unwrap();
            }
        }));
        let folder = tempfile::tempdir().unwrap();
        let with = async |name: &str, text: String| {
            std::fs::write(folder.path().join(name), text).unwrap();
            let http = Http::new(Some(folder.path().into()), true, "").await?;
            http.send(http.client.get(&url)).await.map(|answer| answer.status())
        };
        assert!(with("README", String::new()).await.unwrap_err().to_string().contains("certificate"));
        assert!(matches!(with("ca.crt", server.cert.pem()).await, Err(ImageError::Registry(_))));
        assert!(with("a.cert", client.cert.pem()).await.unwrap_err().to_string().contains("missing key"));
        assert_eq!(with("a.key", client.signing_key.serialize_pem()).await.unwrap(), StatusCode::OK);
    }
}
