//! Requests to web servers that a Dockerfile or a repository names. Each address is checked, also after a redirect.

mod download;
mod route;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::LOCATION;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Proxy, Response, StatusCode, Url};

pub use self::download::download;
pub use self::route::{Network, Route};

/// As many as Go's HTTP client, and so dockerd, follows.
const MAX_REDIRECTS: usize = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A download without data for this long fails.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The headers that belong to one server.
const LOGINS: [&str; 2] = ["authorization", "cookie"];

/// No message has the path of a request, since an address may be signed.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("{0} is an address of the node itself or of its link: a build must not read from there")]
    Local(String),
    #[error("invalid URL: {0}")]
    Address(String),
    #[error("unsupported protocol scheme {0:?}: use http or https")]
    Scheme(String),
    #[error("looking up {host}: {cause}")]
    Lookup { host: String, cause: String },
    #[error("{host}: {cause}")]
    Request { host: String, cause: String },
    #[error("stopped after {MAX_REDIRECTS} redirects")]
    Redirects,
    #[error("the certificates cannot be used: {0}")]
    Certificates(String),
}

pub struct Web {
    pub network: Network,
    /// Trusted besides the node's.
    certificates: Vec<Certificate>,
    /// By origin. Each connects only where its route leads.
    clients: Mutex<HashMap<String, Client>>,
}

impl Web {
    pub fn new(network: Network) -> Self {
        Self { network, certificates: Vec::new(), clients: Mutex::default() }
    }

    /// Also trusts these PEM certificates.
    pub fn trusting(self, certificates: &[u8]) -> Result<Self, WebError> {
        let certificates = Certificate::from_pem_bundle(certificates);
        Ok(Self { certificates: certificates.map_err(|error| WebError::Certificates(cause(error)))?, ..self })
    }

    /// A GET, or with a body a POST. Returns the answer after all redirects, whatever its status.
    pub async fn send(
        &self,
        address: &str,
        mut headers: BTreeMap<String, String>,
        mut body: Option<String>,
    ) -> Result<Response, WebError> {
        let mut url = parse(address)?;
        for _ in 0..=MAX_REDIRECTS {
            let client = self.client(&url).await?;
            let request = match &body {
                Some(body) => client.post(url.clone()).body(body.clone()),
                None => client.get(url.clone()),
            };
            let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
            let answer = request.send().await.map_err(|error| failed(&url, error))?;
            let Some(next) = redirect(&url, &answer) else { return Ok(answer) };
            if !keeps_login(&url, &next) {
                headers.retain(|name, _| !LOGINS.iter().any(|login| name.eq_ignore_ascii_case(login)));
            }
            // RFC 9110, section 15.4.
            if !matches!(answer.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT) {
                body = None;
            }
            url = next;
        }
        Err(WebError::Redirects)
    }

    async fn client(&self, url: &Url) -> Result<Client, WebError> {
        let origin = url.origin().ascii_serialization();
        if let Some(client) = self.clients.lock().get(&origin) {
            return Ok(client.clone());
        }
        skep_io::tls::install_provider();
        let builder = Client::builder()
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
            .tls_certs_merge(self.certificates.clone())
            .no_proxy();
        let builder = match self.network.route(url).await? {
            Route::Direct(addresses) => builder.resolve_to_addrs(url.host_str().unwrap_or_default(), &addresses),
            Route::Proxy(proxy) => builder.proxy(Proxy::all(proxy).map_err(|error| failed(url, error))?),
        };
        let client = builder.build().map_err(|error| failed(url, error))?;
        self.clients.lock().insert(origin, client.clone());
        Ok(client)
    }
}

pub fn parse(address: &str) -> Result<Url, WebError> {
    Url::parse(address).map_err(|error| WebError::Address(error.to_string()))
}

fn redirect(from: &Url, answer: &Response) -> Option<Url> {
    if !matches!(answer.status().as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    from.join(&String::from_utf8_lossy(answer.headers().get(LOCATION)?.as_bytes())).ok()
}

/// A login stays with its origin, and follows a redirect from HTTP to HTTPS on the same host.
fn keeps_login(from: &Url, to: &Url) -> bool {
    let is_upgrade = from.host() == to.host() && from.scheme() == "http" && to.scheme() == "https";
    is_upgrade || from.origin() == to.origin()
}

pub fn failed(url: &Url, error: reqwest::Error) -> WebError {
    WebError::Request { host: url.host_str().unwrap_or_default().to_owned(), cause: cause(error) }
}

fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let first: &dyn std::error::Error = &error;
    std::iter::successors(Some(first), |error| error.source()).last().unwrap_or(first).to_string()
}

#[cfg(test)]
pub mod tests;
