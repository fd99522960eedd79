//! Manifests, indexes and configurations as JSON (OCI image-spec 1.1; Docker's image manifest version 2 schema 2).
//!
//! All are read by [`image_json`], as Docker reads them. A field that only informs never makes a document malformed.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use skep_proto::digest::Digest;
use skep_proto::image_json;
use skep_proto::model::Labels;
use skep_proto::model::container::Healthcheck;
use skep_proto::model::engine::ImageConfig;
use skep_proto::model::service::Protocol;

use super::error::ImageError;
use super::platform::Platform;

pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
pub const OCI_GZIP_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
pub const OCI_ZSTD_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";

/// Limit on an image's layers: overlayfs mounts at most 500 (kernel, `OVL_MAX_STACK`).
const MAX_LAYERS: usize = 500;
/// Limit on the exposed ports that are kept, since a few ranges can name millions.
const MAX_PORTS: usize = 1 << 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Document {
    Manifest(Manifest),
    Index(Index),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Always 2.
    pub schema_version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    pub config: Descriptor,
    /// Lowest first.
    #[serde(default)]
    pub layers: Vec<Descriptor>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "informative")]
    pub annotations: BTreeMap<String, String>,
}

/// Manifests by platform.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Index {
    pub media_type: Option<String>,
    /// In the publisher's order of preference.
    #[serde(deserialize_with = "readable_entries")]
    pub manifests: Vec<Descriptor>,
}

/// A reference to a blob or document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// Bytes.
    pub size: u64,
    #[serde(default, skip_serializing)]
    pub platform: Option<Platform>,
    #[serde(default, skip_serializing, deserialize_with = "informative")]
    pub annotations: BTreeMap<String, String>,
}

impl Descriptor {
    pub fn new(media_type: &str, digest: Digest, size: u64) -> Self {
        Self { media_type: media_type.to_owned(), digest, size, platform: None, annotations: BTreeMap::new() }
    }
}

impl Document {
    /// Parses a manifest or index.
    ///
    /// # Errors
    /// [`ImageError::Malformed`], or [`ImageError::Unsupported`] for schema 1.
    pub fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Header {
            #[serde(default)]
            schema_version: u32,
            #[serde(default)]
            media_type: Option<String>,
            manifests: Option<serde::de::IgnoredAny>,
        }
        let malformed = |e| ImageError::Malformed(format!("malformed manifest: {e}"));
        let json: Value = image_json::read(bytes).map_err(malformed)?;
        let header = Header::deserialize(&json).map_err(malformed)?;
        if header.schema_version != 2 {
            return Err(ImageError::Unsupported(format!("image manifest schema version {}", header.schema_version)));
        }
        let media_type = header.media_type.as_deref().unwrap_or_default();
        if matches!(media_type, OCI_INDEX | DOCKER_LIST) || header.manifests.is_some() {
            return serde_json::from_value(json).map(Self::Index).map_err(malformed);
        }
        let manifest: Manifest = serde_json::from_value(json).map_err(malformed)?;
        if manifest.layers.len() > MAX_LAYERS {
            return Err(ImageError::Malformed(format!(
                "the image has {} layers, more than the {MAX_LAYERS} that overlayfs can mount",
                manifest.layers.len()
            )));
        }
        Ok(Self::Manifest(manifest))
    }
}

/// An image's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageDocument {
    /// RFC 3339.
    pub created: String,
    pub author: String,
    pub platform: Platform,
    /// diffIDs, lowest first.
    pub layers: Vec<Digest>,
    /// Defaults for containers.
    pub config: ImageConfig,
}

impl ImageDocument {
    pub fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        let malformed = |e| ImageError::Malformed(format!("malformed image configuration: {e}"));
        let raw: RawImage = image_json::read(bytes).map_err(malformed)?;
        if raw.rootfs.diff_ids.len() > MAX_LAYERS {
            return Err(ImageError::Malformed(format!("the image has more than {MAX_LAYERS} layers")));
        }
        Ok(Self {
            created: raw.created,
            author: raw.author,
            platform: Platform { os: raw.os, architecture: raw.architecture, variant: raw.variant },
            layers: raw.rootfs.diff_ids,
            config: raw.config.into_config(),
        })
    }

    /// For an image of the catalog. Releases up to 0.6.0 skipped defaults whose key is in lower case, whatever their
    /// type, and such an image must not keep the catalog from opening.
    pub fn parse_stored(text: &str) -> Result<Self, ImageError> {
        Self::parse(text.as_bytes()).or_else(|error| {
            let Ok(mut json) = serde_json::from_str::<Value>(text) else { return Err(error) };
            if let Some(Value::Object(defaults)) = json.get_mut("config") {
                defaults.retain(|key, _| key.starts_with(char::is_uppercase));
            }
            Self::parse(json.to_string().as_bytes())
        })
    }
}

#[derive(Deserialize)]
struct RawImage {
    #[serde(default, deserialize_with = "informative")]
    created: String,
    #[serde(default, deserialize_with = "informative")]
    author: String,
    #[serde(default)]
    os: String,
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    variant: String,
    #[serde(default)]
    config: RawConfig,
    rootfs: RawRootfs,
}

#[derive(Deserialize)]
struct RawRootfs {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

/// The defaults for containers, with Docker's additions (`Healthcheck`, `StopSignal`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RawConfig {
    #[serde(skip_serializing_if = "String::is_empty")]
    user: String,
    #[serde(deserialize_with = "informative", skip_serializing_if = "BTreeMap::is_empty")]
    exposed_ports: BTreeMap<String, Empty>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    env: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "Vec::is_empty")]
    entrypoint: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "Vec::is_empty")]
    cmd: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    volumes: BTreeMap<String, Empty>,
    #[serde(skip_serializing_if = "String::is_empty")]
    working_dir: String,
    #[serde(deserialize_with = "informative", skip_serializing_if = "BTreeMap::is_empty")]
    labels: Labels,
    #[serde(skip_serializing_if = "String::is_empty")]
    stop_signal: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    healthcheck: Option<RawHealthcheck>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shell: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    on_build: Vec<String>,
}

/// The value of a set's entries in Go's JSON: `{}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Empty {}

/// Durations are nanoseconds. A negative number stands for the default, like 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawHealthcheck {
    test: Vec<String>,
    #[serde(deserialize_with = "informative")]
    interval: u64,
    #[serde(deserialize_with = "informative")]
    timeout: u64,
    #[serde(deserialize_with = "informative")]
    start_period: u64,
    #[serde(deserialize_with = "informative")]
    start_interval: u64,
    #[serde(deserialize_with = "informative")]
    retries: u32,
}

impl RawConfig {
    fn into_config(self) -> ImageConfig {
        let exposed = self.exposed_ports.keys().filter_map(|key| ports_of(key)).flatten().take(MAX_PORTS).collect();
        ImageConfig {
            user: self.user,
            env: self.env,
            entrypoint: self.entrypoint,
            command: self.cmd,
            dir: self.working_dir,
            labels: self.labels,
            volumes: self.volumes.into_keys().collect(),
            exposed,
            stop_signal: self.stop_signal,
            shell: self.shell,
            on_build: self.on_build,
            healthcheck: self.healthcheck.map(|h| Healthcheck {
                test: h.test,
                interval: Duration::from_nanos(h.interval),
                timeout: Duration::from_nanos(h.timeout),
                start_period: Duration::from_nanos(h.start_period),
                start_interval: Duration::from_nanos(h.start_interval),
                retries: h.retries,
            }),
        }
    }
}

impl From<&ImageConfig> for RawConfig {
    fn from(config: &ImageConfig) -> Self {
        let nanos = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
        Self {
            user: config.user.clone(),
            exposed_ports: config.exposed.iter().map(|port| (format_port(*port), Empty {})).collect(),
            env: config.env.clone(),
            entrypoint: config.entrypoint.clone(),
            cmd: config.command.clone(),
            volumes: config.volumes.iter().map(|path| (path.clone(), Empty {})).collect(),
            working_dir: config.dir.clone(),
            labels: config.labels.clone(),
            stop_signal: config.stop_signal.clone(),
            shell: config.shell.clone(),
            on_build: config.on_build.clone(),
            healthcheck: config.healthcheck.as_ref().map(|h| RawHealthcheck {
                test: h.test.clone(),
                interval: nanos(h.interval),
                timeout: nanos(h.timeout),
                start_period: nanos(h.start_period),
                start_interval: nanos(h.start_interval),
                retries: h.retries,
            }),
        }
    }
}

/// The configuration of an image that is built here.
#[derive(Debug, Serialize)]
pub struct NewImage<'a> {
    /// RFC 3339.
    pub created: &'a str,
    pub architecture: &'a str,
    pub os: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub variant: &'a str,
    pub config: RawConfig,
    pub rootfs: NewRootfs<'a>,
    pub history: [NewHistory<'a>; 1],
}

/// The layers in [`NewImage`].
#[derive(Debug, Serialize)]
pub struct NewRootfs<'a> {
    /// Always `layers`.
    pub r#type: &'static str,
    /// diffIDs, lowest first.
    pub diff_ids: &'a [Digest],
}

/// An entry of the image's history.
#[derive(Debug, Serialize)]
pub struct NewHistory<'a> {
    /// RFC 3339.
    pub created: &'a str,
    pub comment: &'a str,
}

/// The ports of `80`, `53/udp` or `33060-33061/tcp`. Builders also write keys that name none, such as `${PORT}/tcp`.
fn ports_of(key: &str) -> Option<impl Iterator<Item = (Protocol, u16)> + use<>> {
    let (numbers, protocol) = key.split_once('/').unwrap_or((key, "tcp"));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "tcp" | "" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        _ => return None,
    };
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    Some((first.parse::<u16>().ok()?..=last.parse().ok()?).map(move |number| (protocol, number)))
}

fn format_port((protocol, number): (Protocol, u16)) -> String {
    let protocol = match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{number}/{protocol}")
}

/// A value of the wrong type counts as absent.
fn informative<'de, D: Deserializer<'de>, T: Default + DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).unwrap_or_default())
}

/// An entry that cannot be read, such as one with another kind of digest, does not hide the other platforms.
fn readable_entries<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Descriptor>, D::Error> {
    let entries: Vec<_> = Vec::<Value>::deserialize(deserializer)?.into_iter().map(serde_json::from_value).collect();
    if entries.iter().any(Result::is_ok) {
        return Ok(entries.into_iter().flatten().collect());
    }
    entries.into_iter().collect::<Result<_, _>>().map_err(serde::de::Error::custom)
}

/// A list of words, or a single word: old builders wrote `"Entrypoint": "sh"`.
fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Words {
        Many(Vec<String>),
        One(String),
    }
    Ok(match Words::deserialize(deserializer)? {
        Words::Many(words) => words,
        Words::One(word) => vec![word],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIFF: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn nulls_in_a_configuration_count_as_absent() {
        let text = format!(
            r#"{{"architecture":"amd64","os":"linux","created":null,"config":{{"Env":null,"Cmd":null,"Entrypoint":"sh",
            "Labels":null,"Volumes":null,"ExposedPorts":null,"Healthcheck":null,"OnBuild":null}},
            "rootfs":{{"type":"layers","diff_ids":["{DIFF}"]}}}}"#
        );
        let image = ImageDocument::parse(text.as_bytes()).unwrap();
        assert_eq!(image.config, ImageConfig { entrypoint: vec!["sh".into()], ..ImageConfig::default() });
        assert_eq!(image.layers, [DIFF.parse().unwrap()]);
    }

    fn defaults(config: &str) -> ImageConfig {
        ImageDocument::parse(format!(r#"{{"created":7,"config":{config},"rootfs":{{}}}}"#).as_bytes()).unwrap().config
    }

    #[test]
    fn a_user_and_a_command_count_in_any_case() {
        let config = defaults(r#"{"user":"1000","CMD":["id"]}"#);
        assert_eq!((config.user, config.command), ("1000".into(), vec!["id".to_owned()]));
        assert!(ImageDocument::parse(br#"{"config":{"user":1000},"rootfs":{}}"#).is_err(), "it must not run as root");
    }

    #[test]
    fn an_image_that_an_earlier_release_has_stored_stays_readable() {
        let stored = ImageDocument::parse_stored(r#"{"config":{"Cmd":["a"],"env":{"A":"b"}},"rootfs":{}}"#).unwrap();
        assert_eq!(stored.config, ImageConfig { command: vec!["a".into()], ..ImageConfig::default() });
    }

    #[test]
    fn ranges_of_ports_are_exposed_and_other_keys_are_skipped() {
        let config = defaults(r#"{"ExposedPorts":{"33060-33061/tcp":{},"53/UDP":null,"${PORT}":{},"443/https":{}}}"#);
        assert_eq!(config.exposed, [(Protocol::Tcp, 33060), (Protocol::Tcp, 33061), (Protocol::Udp, 53)]);
    }

    #[test]
    fn a_negative_interval_is_the_default() {
        let check = defaults(r#"{"Healthcheck":{"Test":["NONE"],"Interval":-1,"Retries":null}}"#).healthcheck;
        assert_eq!(check, Some(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() }));
    }

    #[test]
    fn an_unreadable_entry_hides_no_other_one() {
        let odd = r#"{"digest":"sha512:00","size":1}"#;
        let index =
            |entries: &str| Document::parse(format!(r#"{{"SchemaVersion":2,"Manifests":[{entries}]}}"#).as_bytes());
        let both = index(&format!(r#"{odd},{{"digest":"{DIFF}","size":1,"platform":{{"variant":null}}}}"#));
        assert!(matches!(both, Ok(Document::Index(index)) if index.manifests.len() == 1));
        assert!(index(odd).unwrap_err().to_string().contains("sha512"));
    }

    #[test]
    fn defaults_for_containers_survive_writing_and_reading() {
        let config = ImageConfig {
            user: "app:app".into(),
            env: vec!["A=b".into()],
            entrypoint: vec!["/bin/a".into()],
            command: vec!["-v".into()],
            dir: "/srv".into(),
            labels: [("k".into(), "v".into())].into(),
            volumes: vec!["/data".into()],
            exposed: vec![(Protocol::Udp, 53), (Protocol::Tcp, 80)],
            stop_signal: "SIGINT".into(),
            healthcheck: Some(Healthcheck {
                test: vec!["CMD".into(), "true".into()],
                interval: Duration::from_secs(3),
                retries: 2,
                ..Healthcheck::default()
            }),
            shell: vec!["/bin/bash".into(), "-c".into()],
            on_build: vec!["RUN make".into()],
        };
        let text = serde_json::to_vec(&RawConfig::from(&config)).unwrap();
        let raw: RawConfig = image_json::read(&text).unwrap();
        assert_eq!(raw.into_config(), config);
    }

    #[test]
    fn an_index_is_distinguished_from_a_manifest() {
        let index = br#"{"schemaVersion":2,"manifests":[]}"#;
        assert!(matches!(Document::parse(index), Ok(Document::Index(_))));
        let manifest = format!(r#"{{"schemaVersion":2,"config":{{"digest":"{DIFF}","size":1}},"layers":[]}}"#);
        assert!(matches!(Document::parse(manifest.as_bytes()), Ok(Document::Manifest(_))));
        assert!(matches!(Document::parse(br#"{"schemaVersion":1}"#), Err(ImageError::Unsupported(_))));
        assert!(matches!(Document::parse(b"<html>"), Err(ImageError::Malformed(_))));
    }
}
