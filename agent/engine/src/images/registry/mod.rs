//! Client for registries (OCI distribution-spec 1.1).

mod access;
mod auth;
mod challenge;
mod errors;
mod fetch;
mod http;
mod layer_source;
mod look_up;
mod mirror;
mod pull;
mod push;
mod recent;
mod redirect;
mod report;
mod search;
mod upload;

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use reqwest::Url;
use skep_proto::model::container::RegistryAuth;
use skep_proto::reference::{DEFAULT_REGISTRY, Reference};

pub use errors::root_cause;
pub use fetch::write_chunks;
pub use layer_source::LayerSource;
pub use look_up::Distribution;
pub use mirror::Mirror;
pub use pull::{PullStream, check_sizes, names_of};
pub use push::PushStream;

use super::document::{DOCKER_LIST, DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST};
use super::error::ImageError;
use access::{Access, Purpose};
use auth::Caller;
use http::Http;
use recent::RecentDocuments;

/// Timeout for connecting to a registry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A download without data for this long is interrupted and resumed.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for finding out whether a registry uses TLS.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Media types with which a pull can begin.
const ACCEPTED: &[&str] = &[OCI_INDEX, DOCKER_LIST, OCI_MANIFEST, DOCKER_MANIFEST];

#[derive(Debug)]
pub struct Registries {
    insecure: Vec<String>,
    /// Tried in this order for images of Docker Hub.
    mirrors: Vec<Mirror>,
    /// Address of Docker Hub's search.
    index: String,
    /// Has a folder of certificates for each registry that needs some.
    certificates: PathBuf,
    /// `http` or `https`, as detected for insecure registries.
    schemes: Mutex<HashMap<String, &'static str>>,
    recent: RecentDocuments,
}

/// Access to one repository of a registry with one set of credentials.
#[derive(Clone)]
pub struct Session {
    access: Arc<Access>,
    reference: Arc<Reference>,
    /// The mirror that is asked in place of the reference's registry.
    mirror: Option<Mirror>,
}

impl Registries {
    /// `insecure` lists registries that need no verified TLS, each as `HOST[:PORT]` or as a subnet of addresses.
    pub fn new(insecure: Vec<String>, mirrors: Vec<Mirror>, certificates: PathBuf) -> Self {
        skep_io::tls::install_provider();
        Self {
            insecure,
            mirrors,
            index: "https://index.docker.io".into(),
            certificates,
            schemes: Mutex::default(),
            recent: RecentDocuments::default(),
        }
    }

    /// The answer of the first source of `reference` that has one. Errors of mirrors are only logged.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] for malformed credentials, [`ImageError::Unauthorized`] for wrong ones,
    /// [`ImageError::Registry`] if the registry does not answer.
    pub async fn ask<T, F: Future<Output = Result<T, ImageError>>>(
        &self,
        reference: &Reference,
        auth: Option<&RegistryAuth>,
        question: impl Fn(Session) -> F,
    ) -> Result<T, ImageError> {
        for mirror in self.sources(reference).flatten() {
            match self.ask_source(reference, Some(mirror.clone()), auth, &question).await {
                Ok(answer) => return Ok(answer),
                Err(error) => pull::log_mirror(&mirror, reference, &error),
            }
        }
        self.ask_source(reference, None, auth, &question).await
    }

    /// Asks one source, with each of the credentials until the registry accepts one. An error names the refused ones.
    async fn ask_source<T, F: Future<Output = Result<T, ImageError>>>(
        &self,
        reference: &Reference,
        mirror: Option<Mirror>,
        auth: Option<&RegistryAuth>,
        question: impl Fn(Session) -> F,
    ) -> Result<T, ImageError> {
        let mut caller = Caller::parse(auth)?;
        let candidates = match (auth, &mirror) {
            (Some(auth), None) => auth.candidates(),
            _ => Vec::new(),
        };
        let mut others = candidates.iter().skip(1);
        loop {
            let mut answer = match self.session_with(reference, mirror.clone(), caller.clone()).await {
                Ok(session) => question(session).await,
                Err(error) => Err(error),
            };
            let Err(ImageError::Unauthorized(text) | ImageError::AccessDenied(text)) = &mut answer else {
                return answer;
            };
            let Some((next, _)) = others.next() else {
                let origins = candidates.iter().map(|(_, origin)| origin.as_str()).collect::<Vec<_>>().join(", ");
                if !origins.is_empty() {
                    text.push_str(&format!(" (refused: {origins}; `skep registry login` stores a new password)"));
                }
                return answer;
            };
            caller.credentials = Caller::parse(Some(next))?.credentials;
        }
    }

    /// Opens a session with the reference's registry or a mirror of it: detects its transport and authentication, and
    /// requests a token if necessary.
    async fn session_with(
        &self,
        reference: &Reference,
        mirror: Option<Mirror>,
        caller: Caller,
    ) -> Result<Session, ImageError> {
        let (host, caller) = match &mirror {
            // The credentials are for Docker Hub, and a mirror is another party.
            Some(mirror) => (mirror.host.as_str(), Caller { user_agent: caller.user_agent, ..Caller::default() }),
            None => (reference.registry(), caller),
        };
        let scheme = mirror.as_ref().filter(|mirror| !mirror.tls).map(|_| "http");
        let (http, base) = self.connect(host, scheme, &caller).await?;
        let scopes = vec![format!("repository:{}:pull", reference.repository())];
        let access = Access::new(host, http, base, caller.credentials, scopes, Purpose::Pull);
        let session = Session { access: Arc::new(access), reference: Arc::new(reference.clone()), mirror };
        session.access.log_in().await.map_err(|error| session.of_login(error))?;
        Ok(session)
    }

    /// A client for a registry, and the address of its API: `https://HOST/v2/`. Without `scheme` it is detected.
    async fn connect(
        &self,
        registry: &str,
        scheme: Option<&'static str>,
        caller: &Caller,
    ) -> Result<(Http, Url), ImageError> {
        let is_insecure = caller.is_insecure || self.is_insecure(registry);
        let base = |scheme: &str| {
            let text = format!("{scheme}://{}/v2/", host_of(registry));
            text.parse::<Url>().map_err(|_| ImageError::Invalid(format!("invalid registry address {text:?}")))
        };
        // First, so that the name of the folder is that of a host.
        let plain = base("http")?;
        let secure = base("https")?;
        let http = Http::new(Some(self.certificates.join(registry)), !is_insecure, &caller.user_agent).await?;
        let scheme = match scheme {
            Some(scheme) => scheme,
            None if is_insecure => self.detect_scheme(registry, &http, [&plain, &secure]).await,
            None => "https",
        };
        Ok((http, if scheme == "http" { plain } else { secure }))
    }

    /// A registry that uses TLS answers a plain request with 400, or closes the connection.
    async fn detect_scheme(&self, registry: &str, http: &Http, [plain, secure]: [&Url; 2]) -> &'static str {
        if let Some(known) = self.schemes.lock().get(registry) {
            return known;
        }
        let ask = |url: &Url| http.client.get(url.clone()).timeout(PROBE_TIMEOUT).send();
        let scheme = match ask(plain).await {
            Ok(answer) if answer.status() != reqwest::StatusCode::BAD_REQUEST => "http",
            _ if ask(secure).await.is_ok() => "https",
            // The registry is down; the next request reports the error.
            _ => return "http",
        };
        self.schemes.lock().insert(registry.to_owned(), scheme);
        scheme
    }

    /// Whether the registry needs no verified TLS: it is on this machine, or configured as insecure.
    fn is_insecure(&self, registry: &str) -> bool {
        let host = match registry.strip_prefix('[') {
            Some(rest) => rest.split_once(']').map_or(rest, |(host, _)| host),
            None => registry.rsplit_once(':').map_or(registry, |(host, _)| host),
        };
        let address = host.parse::<IpAddr>().ok();
        let named = |known: &String| {
            known == registry || address.is_some_and(|a| known.parse::<IpNet>().is_ok_and(|subnet| subnet.contains(&a)))
        };
        host == "localhost" || address.is_some_and(|a| a.is_loopback()) || self.insecure.iter().any(named)
    }
}

/// The registry's host name: the default registry's name differs from its address.
fn host_of(registry: &str) -> &str {
    if registry == DEFAULT_REGISTRY { "index.docker.io" } else { registry }
}

#[cfg(test)]
pub mod fake;
#[cfg(test)]
mod push_tests;
#[cfg(test)]
mod tests;
