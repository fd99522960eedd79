//! The options of BuildKit's Dockerfile frontend as a [`BuildRequest`].

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use skep_backend::build::{
    BuildError, BuildErrorKind, BuildRequest, Built, ClientFiles, Context, NoCache, StepOptions,
};

use crate::Face;
use crate::attributes::Attributes;
use crate::client::Client;
use crate::outputs::{CachePlace, Exports};
use crate::receive::SessionFiles;
use crate::upload;
use crate::wire::{BridgeSolveRequest, CacheEntry, SolveRequest};

/// Host of URLs that stand for the client's standard input.
const SESSION_URL: &str = "http://buildkit-session/";

/// An entry of the option `cache-imports`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CacheImport {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default)]
    attrs: BTreeMap<String, String>,
}

/// The options of a build (BuildKit, `frontend/dockerui/config.go`).
#[derive(Debug)]
pub struct Options {
    /// Empty for the node's own.
    pub platforms: Vec<String>,
    /// `frontend.lint` and the like; empty for a build.
    pub question: String,
    filename: String,
    /// A URL; empty for a folder of the client.
    context: String,
    /// The client's names for the folders of the context and the Dockerfile.
    context_key: Option<String>,
    dockerfile_key: Option<String>,
    /// `--build-context`.
    contexts: BTreeMap<String, String>,
    /// Ids of the sessions that have folders, by their names.
    sessions: BTreeMap<String, String>,
    target: String,
    args: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    no_cache: NoCache,
    pull: bool,
    cache_from: Vec<String>,
    steps: StepOptions,
}

impl Options {
    /// # Errors
    /// An option that is unknown, not supported or wrong, by its name.
    pub fn read(request: &BridgeSolveRequest) -> Result<Self, BuildError> {
        let mut given = Attributes::new("the build", &request.opt);
        // What clients record of their sources, for attestations and their own history.
        drop(["vcs:", "input:", "input-metadata:", "sharedkey:"].map(|prefix| given.prefixed(prefix)));
        // `multi-platform` is read with the outputs; the others concern frontends that run in containers.
        drop(["multi-platform", "frontend.caps", "cmdline"].map(|key| given.text(key)));
        check_attestations(&given.prefixed("attest:"))?;
        let mut args = given.prefixed("build-arg:");
        for (key, argument) in [("hostname", "BUILDKIT_SANDBOX_HOSTNAME"), ("source", "BUILDKIT_SYNTAX")] {
            if let Some(value) = given.optional(key) {
                args.entry(argument.to_owned()).or_insert(value);
            }
        }
        let modes = |text: &str| ["", "default", "local", "pull"].contains(&text).then_some(text == "pull");
        let options = Self {
            platforms: given.list("platform"),
            question: given.text("requestid"),
            filename: given.text("filename"),
            context: given.text("context"),
            context_key: given.optional("contextkey"),
            dockerfile_key: given.optional("dockerfilekey").filter(|key| !key.is_empty()),
            contexts: given.prefixed("context:"),
            sessions: given.prefixed("local-sessionid:"),
            target: given.text("target"),
            args,
            labels: given.prefixed("label:"),
            no_cache: match given.optional("no-cache").as_deref() {
                None => NoCache::No,
                Some("") => NoCache::All,
                Some(stages) => NoCache::Stages(stages.split(',').map(str::to_owned).collect()),
            },
            pull: given.parsed("image-resolve-mode", "default, local or pull", modes)?.unwrap_or_default(),
            cache_from: cache_from(&mut given, &request.cache_imports)?,
            steps: steps(&mut given)?,
        };
        given.finish()?;
        Ok(options)
    }

    /// The request for the first platform. `inputs` are results of other builds, by the names that contexts use.
    pub async fn into_request(
        self,
        face: &Arc<Face>,
        started: &SolveRequest,
        inputs: &BTreeMap<String, Vec<Built>>,
    ) -> Result<BuildRequest, BuildError> {
        let Self {
            platforms,
            question: _,
            filename,
            context,
            context_key,
            dockerfile_key,
            contexts,
            sessions,
            target,
            args,
            labels,
            no_cache,
            pull,
            cache_from,
            steps,
        } = self;
        let exports = Exports::read(started)?;
        exports.check_platforms(platforms.len())?;
        // `buildx bake` may offer a folder on a session of its own.
        let folder = |name: &str| -> Arc<dyn ClientFiles> {
            let session = sessions.get(name).filter(|id| !id.is_empty()).unwrap_or(&started.session);
            Arc::new(SessionFiles { face: face.clone(), session: session.clone(), folder: name.into() })
        };
        // In a repository or an archive, the Dockerfile is in the context.
        let dockerfile_source = dockerfile_key.as_deref().or(context.is_empty().then_some("dockerfile")).map(folder);
        let context = match context.strip_prefix(SESSION_URL) {
            Some(id) => {
                let archive = upload::read(&face.sessions.get(&started.session).await?, id).await?;
                Context::Client(face.builder.receive_context(archive).await?)
            }
            None if context.is_empty() => Context::Client(folder(context_key.as_deref().unwrap_or("context"))),
            None => Context::Url(context),
        };
        let named =
            |(name, value): (String, String)| named_context(&name, value, &folder, inputs).map(|found| (name, found));
        Ok(BuildRequest {
            dockerfile: filename,
            dockerfile_source,
            context,
            contexts: contexts.into_iter().map(named).collect::<Result<_, _>>()?,
            target,
            platform: platforms.into_iter().next(),
            args,
            unset_args: Vec::new(),
            labels,
            no_cache,
            pull,
            cache_from,
            cache_inline: exports.caches.iter().any(|cache| cache.place == CachePlace::Inline),
            steps: StepOptions { entitlements: started.entitlements.clone(), ..steps },
            client: Arc::new(Client { face: face.clone(), session: started.session.clone() }),
        })
    }
}

/// Clients ask for attestations by themselves only where the daemon says that it makes them.
fn check_attestations(wanted: &BTreeMap<String, String>) -> Result<(), BuildError> {
    let is_off = |value: &str| value.split(',').any(|part| matches!(part, "disabled=true" | "inline-only=true"));
    match wanted.iter().find(|(_, value)| !is_off(value)) {
        Some((kind, _)) => {
            let text = format!("the attestation {kind} is not supported: build with --{kind}=false");
            Err(BuildError::new(BuildErrorKind::Unsupported, text))
        }
        None => Ok(()),
    }
}

fn named_context(
    name: &str,
    value: String,
    folder: &dyn Fn(&str) -> Arc<dyn ClientFiles>,
    inputs: &BTreeMap<String, Vec<Built>>,
) -> Result<Context, BuildError> {
    let (kind, rest) = value.split_once(':').unwrap_or_default();
    Ok(match kind {
        "local" => Context::Client(folder(rest)),
        "docker-image" => Context::Image(rest.trim_start_matches("//").into()),
        "input" => Context::Built(inputs.get(rest).cloned().ok_or_else(|| {
            BuildError::new(BuildErrorKind::NotFound, format!("the context {name} is a target that was not built"))
        })?),
        "oci-layout" => {
            let text = format!("the context {name} is an OCI layout, which is not supported: load it as an image");
            return Err(BuildError::new(BuildErrorKind::Unsupported, text));
        }
        _ => Context::Url(value),
    })
}

/// References of images, and `type=…` for all else. Clients that play the frontend send an option with the list, and
/// others a field. The builder warns of what it cannot read.
fn cache_from(given: &mut Attributes, fields: &[CacheEntry]) -> Result<Vec<String>, BuildError> {
    let listed = given.parsed("cache-imports", "a list in JSON", |text| {
        serde_json::from_str::<Option<Vec<CacheImport>>>(text).ok()
    })?;
    let listed = listed.flatten().unwrap_or_default();
    let mut all = given.list("cache-from");
    for (kind, attrs) in
        fields.iter().map(|one| (&one.r#type, &one.attrs)).chain(listed.iter().map(|one| (&one.kind, &one.attrs)))
    {
        let mut given = Attributes::new(format!("--cache-from type={kind}"), attrs);
        // These describe how a cache is written. Files often give one text to both options.
        drop(["mode", "ignore-error", "image-manifest", "oci-mediatypes", "compression"].map(|key| given.text(key)));
        let source = match kind.as_str() {
            "registry" => match (given.text("ref"), given.flag("registry.insecure")?) {
                (name, Some(true)) => format!("type=registry,ref={name},registry.insecure=true"),
                (name, Some(false) | None) => name,
            },
            "local" => {
                // The client has looked up the digest by it.
                given.text("tag");
                let digest = given.optional("digest").map(|digest| format!(",digest={digest}")).unwrap_or_default();
                format!("type=local,src={}{digest}", given.text("src"))
            }
            other => {
                // Its attributes may be credentials, and are not passed on.
                given.prefixed("");
                format!("type={other}")
            }
        };
        given.finish()?;
        if !all.contains(&source) {
            all.push(source);
        }
    }
    Ok(all)
}

fn steps(given: &mut Attributes) -> Result<StepOptions, BuildError> {
    let host = |pair: &str| pair.split_once('=').map(|(name, address)| (name.to_owned(), address.to_owned()));
    let hosts = |text: &str| text.split(',').filter(|pair| !pair.is_empty()).map(host).collect();
    Ok(StepOptions {
        network: given.text("force-network-mode"),
        hosts: given.parsed("add-hosts", "NAME=ADDRESS", hosts)?.unwrap_or_default(),
        ulimits: given.list("ulimit"),
        shm_size: given.number("shm-size")?,
        cgroup_parent: given.text("cgroup-parent"),
        memory: given.number("memory")?,
        memory_swap: given.number("memswap")?,
        cpu_shares: given.number("cpushares")?,
        cpu_period: given.number("cpuperiod")?,
        cpu_quota: given.number("cpuquota")?,
        cpus: given.text("cpusetcpus"),
        memory_nodes: given.text("cpusetmems"),
        entitlements: Vec::new(),
        forbids_downloads: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(options: &[(&str, &str)]) -> Result<Options, String> {
        let opt = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Options::read(&BridgeSolveRequest { opt, ..BridgeSolveRequest::default() }).map_err(|error| error.text)
    }

    #[test]
    fn every_cache_reaches_the_builder_without_its_credentials() {
        let list = r#"[{"Type":"gha","Attrs":{"token":"secret"}},{"Type":"registry","Attrs":{"ref":"a:1"}}]"#;
        assert_eq!(
            read(&[("cache-imports", list), ("cache-from", "a:1,b")]).unwrap().cache_from,
            ["a:1", "b", "type=gha"]
        );
    }

    #[test]
    fn an_option_that_nothing_reads_is_refused_by_name() {
        assert_eq!(
            read(&[("contextsubdir", "a")]).unwrap_err(),
            "the option contextsubdir of the build is not supported: leave it out"
        );
        assert_eq!(read(&[("add-hosts", "a")]).unwrap_err(), "add-hosts=a of the build: use NAME=ADDRESS");
        assert_eq!(read(&[("hostname", "h"), ("vcs:source", "x")]).unwrap().args["BUILDKIT_SANDBOX_HOSTNAME"], "h");
    }
}
