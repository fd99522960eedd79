//! Revisions: what each apply wanted, stored in the cluster for pruning, history, rollback and finding manual changes.
//!
//! A revision is the desired stack as compressed JSON, in as many configs of the stack as it needs. They have the
//! stack's label, so that `docker stack rm` and `skep stack rm` remove them. Like everything else in the store, they
//! are replicated, encrypted and backed up.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_manifest::plan::{Wanted, canonical};
use skep_manifest::stack::{STACK_LABEL, origin_key};
use skep_proto::labels::FAILED_LABEL;
use skep_proto::labels::PART_LABEL;

use crate::client::Client;
use crate::commands::{filters, text};

/// Label with the number of a revision. Viewers do not get the content of configs with it.
pub const LABEL: &str = skep_docker_json::visible::REVISION_LABEL;
/// Older revisions are deleted.
pub const MAX_REVISIONS: usize = 10;
/// Bytes per part: below the limit of a config's content.
const PART_BYTES: usize = 900 * 1024;
/// Limit for an unpacked revision.
const MAX_BYTES: u64 = 256 << 20;

/// What one apply wanted. The format is stored: fields may only be added.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Revision {
    /// Counts from 1.
    pub number: u64,
    /// Time of the apply (RFC 3339).
    pub at: String,
    /// Names of the files, or the revision that a rollback returned to.
    #[serde(default)]
    pub source: String,
    /// The changes in words.
    #[serde(default)]
    pub summary: String,
    /// Its services did not converge. Stored as a label, because the content of a config cannot change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// The desired stack, with secrets and configs by their names in the cluster.
    pub wanted: Wanted,
}

/// Whether two desired stacks are the same, whichever of the stack's files was applied last.
pub fn are_same(a: &Wanted, b: &Wanted) -> bool {
    let services = |wanted: &Wanted| -> BTreeMap<String, Value> {
        wanted.services.iter().map(|(name, spec)| (name.clone(), canonical(spec))).collect()
    };
    let objects = |wanted: &Wanted| -> BTreeMap<String, String> {
        wanted.objects.iter().map(|object| (object.document.to_string(), object.file.clone())).collect()
    };
    // The origins of networks do not count: a network that several files use belongs to the last one, and is never
    // removed while a service uses it.
    let origins = |wanted: &Wanted| -> BTreeMap<String, Vec<String>> {
        let of_services = wanted.services.keys().map(|name| origin_key("service", name));
        of_services.filter_map(|key| wanted.origins.get(&key).map(|files| (key, files.clone()))).collect()
    };
    a.networks == b.networks && origins(a) == origins(b) && objects(a) == objects(b) && services(a) == services(b)
}

#[derive(Debug, Default)]
struct Stored {
    parts: BTreeMap<usize, Value>,
    total: usize,
    has_failed: bool,
}

/// Revisions of a stack, oldest first.
#[derive(Debug, Default)]
pub struct Revisions {
    /// Complete revisions.
    pub all: Vec<Revision>,
    /// Ids of configs by revision, including incomplete ones.
    ids: BTreeMap<u64, Vec<String>>,
}

impl Revisions {
    /// Reads the revisions from the stack's configs.
    ///
    /// # Errors
    /// When a complete revision cannot be read.
    pub fn read(configs: &[Value]) -> anyhow::Result<Self> {
        let mut stored: BTreeMap<u64, Stored> = BTreeMap::new();
        let mut revisions = Self::default();
        for config in configs {
            let labels = &config["Spec"]["Labels"];
            let Some(number) = labels[LABEL].as_str().and_then(|n| n.parse().ok()) else { continue };
            revisions.ids.entry(number).or_default().push(text(&config["ID"]));
            let part = text(&labels[PART_LABEL]);
            let Some((index, total)) = part.split_once('/') else { continue };
            if let (Ok(index), Ok(total)) = (index.parse(), total.parse()) {
                let entry = stored.entry(number).or_default();
                entry.parts.insert(index, config["Spec"]["Data"].clone());
                entry.total = total;
                entry.has_failed |= labels[FAILED_LABEL] == "true";
            }
        }
        // An incomplete one comes from an interrupted apply.
        for (number, found) in stored.into_iter().filter(|(_, s)| s.parts.len() == s.total) {
            let unpacked = unpack(&found).with_context(|| format!("reading revision {number} of the stack"))?;
            revisions.all.push(Revision { failed: found.has_failed, ..unpacked });
        }
        Ok(revisions)
    }

    pub fn last(&self) -> Option<&Revision> {
        self.all.last()
    }

    pub fn next_number(&self) -> u64 {
        self.ids.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Numbers of the revisions to delete when one is added.
    pub fn to_drop(&self) -> Vec<u64> {
        let surplus = (self.ids.len() + 1).saturating_sub(MAX_REVISIONS);
        self.ids.keys().take(surplus).copied().collect()
    }
}

fn unpack(stored: &Stored) -> anyhow::Result<Revision> {
    let mut packed = Vec::new();
    for data in stored.parts.values() {
        packed.extend(BASE64_STANDARD.decode(data.as_str().unwrap_or_default()).context("it is not base64")?);
    }
    let mut plain = Vec::new();
    GzDecoder::new(packed.as_slice()).take(MAX_BYTES).read_to_end(&mut plain).context("it cannot be unpacked")?;
    serde_json::from_slice(&plain).context("this version of skep does not know its format")
}

/// Requests for the configs that store a revision.
fn pack(revision: &Revision) -> anyhow::Result<Vec<Value>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    serde_json::to_writer(&mut encoder, revision).context("encoding the revision")?;
    encoder.flush().context("packing the revision")?;
    let packed = encoder.finish().context("packing the revision")?;
    ensure!(!packed.is_empty(), "the revision is empty");
    let parts: Vec<&[u8]> = packed.chunks(PART_BYTES).collect();
    let stack = &revision.wanted.name;
    let body = |(index, part): (usize, &&[u8])| {
        let (number, index, total) = (revision.number, index + 1, parts.len());
        json!({
            "Name": config_name(stack, number, index),
            "Labels": {STACK_LABEL: stack, LABEL: number.to_string(), PART_LABEL: format!("{index}/{total}")},
            "Data": BASE64_STANDARD.encode(part),
        })
    };
    Ok(parts.iter().enumerate().map(body).collect())
}

/// Names of configs have at most 64 characters: a long name of a stack is truncated and gets a checksum.
fn config_name(stack: &str, number: u64, part: usize) -> String {
    let short: String = if stack.len() <= 32 {
        stack.to_owned()
    } else {
        let sum =
            stack.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        format!("{}-{:08x}", &stack[..23], sum >> 32)
    };
    format!("{short}.revision.{number}.{part}")
}

/// The configs of a stack, with its revisions.
#[derive(Debug, Default)]
pub struct StackHistory {
    pub configs: Vec<Value>,
    pub revisions: Revisions,
}

impl StackHistory {
    /// Reads the history from the cluster.
    ///
    /// # Errors
    /// Errors of the cluster, and a revision that cannot be read.
    pub async fn of(client: &Client, stack: &str) -> anyhow::Result<Self> {
        let configs = configs_of(client, stack).await?;
        let revisions = Revisions::read(&configs)?;
        Ok(Self { configs, revisions })
    }
}

pub async fn configs_of(client: &Client, stack: &str) -> anyhow::Result<Vec<Value>> {
    client.get(&format!("/configs?filters={}", filters(&[("label", &[format!("{STACK_LABEL}={stack}")])]))).await
}

/// Stores a revision, and deletes the oldest ones. True if one was deleted.
///
/// # Errors
/// Errors of the cluster.
pub async fn store(client: &Client, known: &Revisions, revision: &Revision) -> anyhow::Result<bool> {
    for body in pack(revision)? {
        client.post("/configs/create", &body).await.context("storing the revision of the stack")?;
    }
    let drop = known.to_drop();
    for number in &drop {
        for id in known.ids.get(number).into_iter().flatten() {
            client.call(Method::DELETE, &format!("/configs/{id}"), None).await.context("deleting an old revision")?;
        }
    }
    Ok(!drop.is_empty())
}

/// Records whether the services of a revision converged.
///
/// # Errors
/// Errors of the cluster.
pub async fn set_failed(client: &Client, stack: &str, number: u64, has_failed: bool) -> anyhow::Result<()> {
    let config: Value = client.get(&format!("/configs/{}", config_name(stack, number, 1))).await?;
    let mut spec = json!({"Name": config["Spec"]["Name"], "Labels": config["Spec"]["Labels"]});
    spec["Labels"][FAILED_LABEL] = json!(has_failed.to_string());
    let path = format!("/configs/{}/update?version={}", text(&config["ID"]), config["Version"]["Index"]);
    client.post(&path, &spec).await.context("recording the result of the revision").map(drop)
}

#[cfg(test)]
mod tests {
    use skep_manifest::plan::FileWanted;
    use skep_proto::model::FileKind;

    use super::*;

    fn revision(number: u64, noise: usize) -> Revision {
        // Incompressible text, so that several parts are needed.
        let mut seed = 1_u64;
        let mut next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'!' + u8::try_from(seed >> 33 & 63).unwrap())
        };
        let text: String = (0..noise).map(|_| next()).collect();
        let services = BTreeMap::from([("demo_web".to_owned(), json!({"Name": "demo_web", "Labels": {"x": text}}))]);
        let wanted = Wanted { name: "demo".into(), services, ..Wanted::default() };
        Revision {
            number,
            at: "2026-01-01T00:00:00Z".into(),
            source: String::new(),
            summary: String::new(),
            failed: false,
            wanted,
        }
    }

    fn stored(revision: &Revision) -> Vec<Value> {
        let configs = pack(revision).unwrap();
        configs.into_iter().map(|spec| json!({"ID": spec["Name"], "Spec": spec})).collect()
    }

    #[test]
    fn a_large_revision_is_stored_in_several_configs() {
        let large = revision(3, 3 << 20);
        let mut configs = stored(&large);
        assert!(configs.len() > 1);
        assert!(configs.iter().all(|c| c["Spec"]["Data"].as_str().unwrap().len() < 1000 * 1024 * 4 / 3));
        configs.reverse();
        configs.extend(stored(&revision(2, 10)));
        let read = Revisions::read(&configs).unwrap();
        assert_eq!(read.all.iter().map(|r| r.number).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(read.last().unwrap().wanted, large.wanted);
        configs.remove(0);
        let cut = Revisions::read(&configs).unwrap();
        assert_eq!(
            (cut.last().unwrap().number, cut.next_number()),
            (2, 4),
            "a revision without all its parts does not count"
        );
    }

    #[test]
    fn applying_the_files_of_a_stack_in_turn_creates_no_new_revision() {
        let wanted = |files: Vec<FileWanted>, spec: Value| Wanted {
            files,
            services: BTreeMap::from([("demo_web".to_owned(), spec)]),
            ..Wanted::default()
        };
        let file = FileWanted {
            kind: FileKind::Config,
            key: "k".into(),
            name: "n".into(),
            is_named: false,
            has_content: true,
        };
        let spec = json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}});
        let longer =
            json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "x:latest", "TTY": false}}});
        assert!(are_same(&wanted(vec![file], spec.clone()), &wanted(Vec::new(), longer)));
        let from = |kind: &str, file: &str| Wanted {
            origins: [(origin_key(kind, "demo_web"), vec![file.to_owned()])].into(),
            ..wanted(Vec::new(), spec.clone())
        };
        assert!(are_same(&from("network", "a.yml"), &from("network", "b.yml")), "both files have the network");
        assert!(!are_same(&from("service", "a.yml"), &from("service", "b.yml")), "the service has another origin");
        let other = json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "y"}}});
        assert!(!are_same(&wanted(Vec::new(), spec), &wanted(Vec::new(), other)));
    }

    #[test]
    fn the_oldest_revisions_are_deleted() {
        let configs: Vec<Value> = (1..=12).flat_map(|n| stored(&revision(n, 1))).collect();
        assert_eq!(Revisions::read(&configs).unwrap().to_drop(), [1, 2, 3]);
    }

    #[test]
    fn names_of_configs_are_short_enough_and_differ() {
        let long = "a".repeat(63);
        let other = format!("{}b", "a".repeat(62));
        let names = [config_name(&long, 1_000_000, 99), config_name(&other, 1_000_000, 99)];
        assert!(names[0].len() <= 64 && names[0] != names[1], "{names:?}");
    }
}
