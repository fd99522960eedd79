//! The query of `POST /build` (Engine API, Image, "Build an image").

use std::collections::{BTreeMap, BTreeSet, HashMap};

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_backend::build::{NoCache, StepOptions};
use skep_buildkit::Output;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::registry_auth::canonical;
use skep_proto::reference::server_host;

use crate::error::ApiError;

/// What the client asks for.
#[derive(Debug, Default)]
pub(super) struct BuildQuery {
    pub dockerfile: String,
    /// Names of the image, complete with a tag.
    pub names: Vec<String>,
    pub target: String,
    pub platform: Option<String>,
    /// Only the id, at the end.
    pub quiet: bool,
    pub no_cache: NoCache,
    pub pull: bool,
    pub args: BTreeMap<String, String>,
    pub unset_args: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub cache_from: Vec<String>,
    /// skep's own: images that take the place of those which the Dockerfile names.
    pub contexts: BTreeMap<String, String>,
    pub steps: StepOptions,
    /// A URL to fetch the context from; empty for the request's body.
    pub remote: String,
    /// By which `POST /build/cancel` finds the build.
    pub build_id: String,
    /// Id of a session that has the client's files; empty without one.
    pub session: String,
    pub outputs: Vec<Output>,
    /// `version` is not 2: where the builders differ, the classic one counts.
    pub is_classic: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GivenOutput {
    r#type: String,
    #[serde(default)]
    attrs: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    #[serde(default)]
    soft: i64,
    #[serde(default)]
    hard: i64,
}

impl BuildQuery {
    /// Reads the parameters. Of one that is no list the first value counts, as with dockerd: docker-py sends the text of
    /// a Dockerfile from outside the context after its name.
    ///
    /// # Errors
    /// 400 for a wrong value, 501 for what is not supported.
    pub(super) fn read(pairs: Vec<(String, String)>) -> Result<Self, ApiError> {
        let mut query = Self::default();
        let mut version = String::new();
        // The client allows what it asks for: the classic builder has no other question for that.
        query.steps.entitlements = vec!["network.host".to_owned()];
        let mut seen = BTreeSet::new();
        for (key, value) in pairs {
            if !seen.insert(key.clone()) && !matches!(key.as_str(), "t" | "extrahosts" | "securityopt") {
                continue;
            }
            let flag = || !matches!(value.trim().to_lowercase().as_str(), "" | "0" | "no" | "false" | "none");
            match key.as_str() {
                "dockerfile" => query.dockerfile = value,
                "t" if value.is_empty() => {}
                "t" => query.names.push(tagged(&value)?),
                "target" => query.target = value,
                "platform" => query.platform = Some(value).filter(|value| !value.is_empty()),
                "q" => query.quiet = flag(),
                "nocache" => query.no_cache = if flag() { NoCache::All } else { NoCache::No },
                "pull" => query.pull = flag(),
                "buildargs" => {
                    // Without a value, a name only says that the client has no such variable.
                    let given: BTreeMap<String, Option<String>> = json(&key, &value)?;
                    let unset = given.iter().filter(|(_, value)| value.is_none());
                    query.unset_args = unset.map(|(name, _)| name.clone()).collect();
                    query.args = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
                }
                "labels" => query.labels = json(&key, &value)?,
                "cachefrom" => query.cache_from = json(&key, &value)?,
                "contexts" => query.contexts = json(&key, &value)?,
                "remote" => query.remote = value,
                "buildid" => query.build_id = value,
                "version" => version = value,
                "squash" if flag() => return Err(ApiError::not_supported("squashing the layers of a build")),
                "session" => query.session = value,
                "outputs" => {
                    let given: Vec<GivenOutput> = json(&key, &value)?;
                    let output =
                        |one: GivenOutput| Output { kind: one.r#type, attributes: one.attrs.unwrap_or_default() };
                    query.outputs = given.into_iter().map(output).collect();
                }
                "isolation" if !matches!(value.as_str(), "" | "default") => {
                    return Err(ApiError::bad_request(format!("unsupported isolation: {value:?}")));
                }
                "securityopt" if !value.is_empty() => {
                    return Err(ApiError::not_supported("a security option of a build"));
                }
                // Containers of steps never stay.
                "squash" | "rm" | "forcerm" => {}
                _ => query.step_option(&key, value)?,
            }
        }
        match version.as_str() {
            "2" if query.session.is_empty() && !query.outputs.is_empty() => {
                Err(ApiError::not_supported("outputs of a build without a session"))
            }
            "2" => Ok(query),
            "" | "1" if !query.session.is_empty() => Err(ApiError::not_supported("a session with the classic builder")),
            "" | "1" if !query.outputs.is_empty() => Err(ApiError::not_supported("outputs of the classic builder")),
            "" | "1" => Ok(Self { is_classic: true, ..query }),
            other => Err(ApiError::bad_request(format!("invalid version {other}"))),
        }
    }

    /// Reads an option for the containers of `RUN`. Unknown keys are ignored, as by dockerd.
    fn step_option(&mut self, key: &str, value: String) -> Result<(), ApiError> {
        let steps = &mut self.steps;
        match key {
            "networkmode" => steps.network = value,
            "cgroupparent" => steps.cgroup_parent = value,
            "cpusetcpus" => steps.cpus = value,
            "cpusetmems" => steps.memory_nodes = value,
            "extrahosts" => {
                // One parameter for each, or all in one list as by docker-py.
                let all = match value.starts_with('[') {
                    true => json::<Vec<String>>(key, &value)?,
                    false => value.split(',').filter(|host| !host.is_empty()).map(str::to_owned).collect(),
                };
                for host in all {
                    let wrong = || ApiError::bad_request(format!("bad format for add-host: \"{host}\""));
                    let (name, address) = host.split_once([':', '=']).ok_or_else(wrong)?;
                    steps.hosts.push((name.to_owned(), address.to_owned()));
                }
            }
            "ulimits" => {
                let all: Vec<Ulimit> = json(key, &value)?;
                steps.ulimits =
                    all.iter().map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard)).collect();
            }
            "shmsize" => steps.shm_size = number(key, &value)?,
            "memory" => steps.memory = number(key, &value)?,
            "memswap" => steps.memory_swap = number(key, &value)?,
            "cpushares" => steps.cpu_shares = number(key, &value)?,
            "cpuperiod" => steps.cpu_period = number(key, &value)?,
            "cpuquota" => steps.cpu_quota = number(key, &value)?,
            _ => {}
        }
        Ok(())
    }
}

fn number<T: std::str::FromStr + Default>(key: &str, value: &str) -> Result<T, ApiError> {
    if value.is_empty() {
        return Ok(T::default());
    }
    value.parse().map_err(|_| ApiError::bad_request(format!("invalid {key}: {value:?} is no number")))
}

/// A value in JSON; clients also send nothing and `null`.
fn json<T: DeserializeOwned + Default>(key: &str, value: &str) -> Result<T, ApiError> {
    if value.is_empty() {
        return Ok(T::default());
    }
    let read: Option<T> =
        serde_json::from_str(value).map_err(|error| ApiError::bad_request(format!("error reading {key}: {error}")))?;
    Ok(read.unwrap_or_default())
}

/// A name with its tag. What is wrong with it is said before the build, not after it.
fn tagged(name: &str) -> Result<String, ApiError> {
    let invalid = |why: &str| ApiError::bad_request(format!("invalid reference format{why}"));
    if name.contains('@') {
        return Err(ApiError::bad_request("refusing to create a tag with a digest reference"));
    }
    let (_, path) = name.split_once('/').filter(|(host, _)| host.contains(['.', ':'])).unwrap_or(("", name));
    let (repository, tag) = path.split_once(':').unwrap_or((path, "latest"));
    if repository.contains(|c: char| c.is_ascii_uppercase()) {
        return Err(invalid(&format!(": repository name ({repository}) must be lowercase")));
    }
    let fits = |text: &str, more: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c));
    if repository.is_empty() || !fits(repository, "._-/") || tag.is_empty() || !fits(tag, "._-") {
        return Err(invalid(""));
    }
    Ok(if path.contains(':') { name.to_owned() } else { format!("{name}:latest") })
}

/// Credentials by the registry's address, from `X-Registry-Config`.
pub(super) fn credentials(headers: &HeaderMap) -> HashMap<String, RegistryAuth> {
    let read = || {
        let text = headers.get("x-registry-config")?.to_str().ok()?;
        let decoded = BASE64_URL_SAFE.decode(text).or_else(|_| BASE64_STANDARD.decode(text)).ok()?;
        serde_json::from_slice::<Option<HashMap<String, Value>>>(&decoded).ok()?
    };
    let encode = |(server, value): (String, Value)| {
        (canonical(server_host(&server)), RegistryAuth(BASE64_URL_SAFE.encode(value.to_string())))
    };
    read().unwrap_or_default().into_iter().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Result<BuildQuery, String> {
        let pairs = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        BuildQuery::read(pairs).map_err(|error| error.message().to_owned())
    }

    #[test]
    fn the_first_value_of_a_repeated_parameter_counts_unless_it_is_a_list() {
        let query = read("dockerfile=name&dockerfile=FROM+a&extrahosts=a%3A10.0.0.1&extrahosts=b%3A10.0.0.2").unwrap();
        assert_eq!((query.dockerfile.as_str(), query.steps.hosts.len()), ("name", 2));
    }

    #[test]
    fn the_query_of_a_cli_is_read() {
        let query = read(
            "buildargs=%7B%22X%22%3A%222%22%2C%22Y%22%3Anull%7D&cachefrom=%5B%5D&dockerfile=D&labels=%7B%22a%22%3A%22b%22%7D\
             &t=bt%3A1&t=r&nocache=1&memory=67108864&memswap=-1&ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Hard%22%3A20%2C%22\
             Soft%22%3A10%7D%5D&extrahosts=a%3A10.0.0.1&networkmode=default&rm=1&version=1&shmsize=0",
        );
        let query = query.unwrap();
        assert_eq!(query.names, ["bt:1", "r:latest"]);
        assert_eq!(query.args, BTreeMap::from([("X".to_owned(), "2".to_owned())]));
        assert_eq!(query.unset_args, ["Y"]);
        assert_eq!((query.no_cache, query.dockerfile.as_str()), (NoCache::All, "D"));
        let steps = query.steps;
        assert_eq!((steps.memory, steps.memory_swap, &steps.ulimits[0][..]), (64 << 20, -1, "nofile=10:20"));
        assert_eq!(steps.hosts, [("a".to_owned(), "10.0.0.1".to_owned())]);
    }

    #[test]
    fn wrong_values_are_named() {
        for (query, expected) in [
            ("t=Upper", "invalid reference format: repository name (Upper) must be lowercase"),
            ("t=a:", "invalid reference format"),
            ("buildargs=x", "error reading buildargs"),
            ("memory=much", "invalid memory: \"much\" is no number"),
            ("squash=1", "squashing the layers of a build is not supported"),
            ("version=3", "invalid version 3"),
        ] {
            let error = read(query).unwrap_err();
            assert!(error.contains(expected), "{query}: {error}");
        }
    }
}
