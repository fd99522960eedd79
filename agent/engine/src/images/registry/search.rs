//! `docker search`: the index of Docker Hub or another registry (moby `registry/search.go`), else its catalog, which has
//! names only (OCI distribution-spec does not define it; distribution, "Catalog").

use reqwest::{StatusCode, Url};
use serde::Deserialize;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::image_transfer::FoundRepository;
use skep_proto::reference::{DEFAULT_REGISTRY, Reference};

use super::super::error::ImageError;
use super::Registries;
use super::auth::{Caller, Credentials};
use super::http::{Http, MAX_ANSWER, read_answer};

/// Names that a catalog returns at once. Some registries refuse more.
const PAGE: &str = "100";
/// Limit on the pages of a catalog that are read for one search.
const MAX_PAGES: usize = 200;

impl Registries {
    /// Repositories that match `term`, at most `limit`. A term that begins with a registry, `HOST[:PORT]/TEXT`, searches
    /// there.
    ///
    /// # Errors
    /// [`ImageError::Invalid`] for a term with a scheme, [`ImageError::Registry`] if the registry cannot be reached.
    pub(in super::super) async fn search(
        &self,
        term: &str,
        limit: usize,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<FoundRepository>, ImageError> {
        if term.contains("://") {
            return Err(ImageError::Invalid("Invalid repository name (ex: \"registry.domain.tld/myrepos\")".into()));
        }
        let (registry, text) = split(term);
        let caller = Caller::parse(auth)?;
        if registry == DEFAULT_REGISTRY {
            let index = self.index.parse().expect("the address of the index is a URL");
            let http = Http::new(None, true, &caller.user_agent).await?;
            return search_index(&http, &index, text.trim_prefix("library/"), limit, &Credentials::Anonymous).await;
        }
        // Checks the host as for a pull.
        format!("{registry}/a").parse::<Reference>()?;
        let (http, base) = self.connect(registry, None, &caller).await?;
        match search_index(&http, &base, text, limit, &caller.credentials).await {
            Ok(found) => Ok(found),
            // Most registries have no index.
            Err(_) => self.search_catalog(registry, text, limit, caller).await,
        }
    }

    async fn search_catalog(
        &self,
        registry: &str,
        text: &str,
        limit: usize,
        caller: Caller,
    ) -> Result<Vec<FoundRepository>, ImageError> {
        #[derive(Deserialize)]
        struct Page {
            repositories: Option<Vec<String>>,
        }
        let access = self.access(registry, caller, vec!["registry:catalog:*".into()]).await?;
        let mut found = Vec::new();
        let mut last = None::<String>;
        for _ in 0..MAX_PAGES {
            let mut url = access.url("_catalog");
            url.query_pairs_mut().append_pair("n", PAGE);
            if let Some(last) = &last {
                url.query_pairs_mut().append_pair("last", last);
            }
            let answer = access.send(|http| http.get(url.clone())).await?;
            if answer.status() != StatusCode::OK {
                return Err(access.refusal(url.as_str(), answer).await);
            }
            let page: Page = serde_json::from_slice(&read_answer(answer, MAX_ANSWER).await?)
                .map_err(|e| ImageError::Malformed(format!("malformed catalog of registry {registry}: {e}")))?;
            let names = page.repositories.unwrap_or_default();
            let matching = names.iter().filter(|name| name.contains(text));
            found.extend(
                matching.map(|name| FoundRepository { name: format!("{registry}/{name}"), ..Default::default() }),
            );
            // A registry without pages sends the same names again.
            if found.len() >= limit || names.is_empty() || names.last() == last.as_ref() {
                break;
            }
            last = names.last().cloned();
        }
        found.truncate(limit);
        Ok(found)
    }
}

async fn search_index(
    http: &Http,
    host: &Url,
    text: &str,
    limit: usize,
    credentials: &Credentials,
) -> Result<Vec<FoundRepository>, ImageError> {
    let mut url = host.join("/v1/search").expect("the path is valid");
    url.query_pairs_mut().append_pair("q", text).append_pair("n", &limit.to_string());
    let request = match credentials {
        Credentials::Basic(username, password) => http.client.get(url).basic_auth(username, Some(password)),
        Credentials::Anonymous | Credentials::Identity(_) | Credentials::Bearer(_) => http.client.get(url),
    };
    let answer = http.send(request).await?;
    if answer.status() != StatusCode::OK {
        return Err(ImageError::Registry(format!("Unexpected status code {}", answer.status().as_u16())));
    }
    parse_index(&read_answer(answer, MAX_ANSWER).await?)
}

/// Splits a term into registry and text (moby `registry/search.go`, `splitReposSearchTerm`). Unlike in a
/// reference, a capital letter makes no host.
fn split(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some(("docker.io" | "index.docker.io", text)) => (DEFAULT_REGISTRY, text),
        Some((host, text)) if host.contains(['.', ':']) || host == "localhost" => (host, text),
        _ => (DEFAULT_REGISTRY, term),
    }
}

fn parse_index(text: &[u8]) -> Result<Vec<FoundRepository>, ImageError> {
    #[derive(Deserialize)]
    struct Answer {
        results: Option<Vec<Entry>>,
    }
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Entry {
        name: String,
        description: Option<String>,
        star_count: u64,
        is_official: bool,
        is_automated: bool,
    }
    let answer: Answer = serde_json::from_slice(text)
        .map_err(|e| ImageError::Malformed(format!("malformed result of a search: {e}")))?;
    let repository = |entry: Entry| FoundRepository {
        name: entry.name,
        description: entry.description.unwrap_or_default(),
        stars: entry.star_count,
        is_official: entry.is_official,
        is_automated: entry.is_automated,
    };
    Ok(answer.results.unwrap_or_default().into_iter().map(repository).collect())
}

#[cfg(test)]
mod tests {
    use super::super::fake::{FakeRegistry, Faults, Login};
    use super::*;

    #[test]
    fn a_term_may_name_its_registry() {
        assert_eq!(split("nginx"), (DEFAULT_REGISTRY, "nginx"));
        assert_eq!(split("team/app"), (DEFAULT_REGISTRY, "team/app"));
        assert_eq!(split("docker.io/team/app"), (DEFAULT_REGISTRY, "team/app"));
        assert_eq!(split("r.lan:5000/team/app"), ("r.lan:5000", "team/app"));
    }

    #[tokio::test]
    async fn docker_hub_is_asked_as_dockerd_asks_it() {
        let hub = FakeRegistry::start(Login::None, Faults::default()).await;
        let entry =
            r#"{"name":"nginx","description":"A server","star_count":7,"is_official":true,"is_automated":false}"#;
        hub.add_document("/v1/search?q=nginx&n=25", &format!(r#"{{"num_results":1,"results":[{entry}]}}"#));
        let mut registries = Registries::new(Vec::new(), Vec::new(), "/none".into());
        registries.index = format!("http://{}", hub.address);
        let found = registries.search("library/nginx", 25, None).await.unwrap();
        let expected = FoundRepository {
            name: "nginx".into(),
            description: "A server".into(),
            stars: 7,
            is_official: true,
            is_automated: false,
        };
        assert_eq!(found, [expected]);
        drop(hub);
        let error = registries.search("nginx", 25, None).await.unwrap_err().to_string();
        assert!(error.starts_with("Get \"http://127.0.0.1:"), "{error}");
    }

    #[tokio::test]
    async fn other_registries_are_searched_by_their_catalog() {
        let registry = FakeRegistry::start(Login::None, Faults::default()).await;
        registry.add_document("/v2/_catalog?n=100", r#"{"repositories":["a/web","b"]}"#);
        registry.add_document("/v2/_catalog?n=100&last=b", r#"{"repositories":["web2","x"]}"#);
        registry.add_document("/v2/_catalog?n=100&last=x", r#"{"repositories":null}"#);
        let registries = Registries::new(Vec::new(), Vec::new(), "/none".into());
        let names = async |limit| {
            let found = registries.search(&format!("{}/web", registry.address), limit, None).await.unwrap();
            found.into_iter().map(|found| found.name.replace(&registry.address, "R")).collect::<Vec<_>>()
        };
        assert_eq!(names(25).await, ["R/a/web", "R/web2"]);
        assert_eq!(names(1).await, ["R/a/web"]);
        registry.add_document("/v1/search?q=web&n=25", r#"{"results":[{"name":"indexed/web"}]}"#);
        assert_eq!(names(25).await, ["indexed/web"]);
    }
}
