//! Options of requests (apimachinery `meta/v1`, core/v1 `PodLogOptions`), read into types. The code that acts takes them
//! apart without `..`, so that the compiler finds an option that nobody uses.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use skep_proto::model::role::Role;

use crate::kinds::Kind;
use crate::refusal::Refusal;
use crate::selector::Selector;
use crate::table::Include;

/// Parameters that any request may have: the indentation of JSON, and the time that the client waits.
const WITHOUT_EFFECT: [&str; 2] = ["pretty", "timeout"];

/// The parameters that have not been read yet. The client gets a warning for each one that is left.
#[derive(Debug, Clone, Default)]
pub struct Query(BTreeMap<String, Vec<String>>);

impl Query {
    pub fn read(text: &str) -> Self {
        let mut query: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, value) in url::form_urlencoded::parse(text.as_bytes()) {
            query.entry(key.into_owned()).or_default().push(value.into_owned());
        }
        Self(query)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let unread = self.0.keys().filter(|key| !WITHOUT_EFFECT.contains(&key.as_str()));
        unread.map(|key| format!("the parameter {key:?} has no effect on this request"))
    }

    pub fn all(&mut self, key: &str) -> Vec<String> {
        self.0.remove(key).unwrap_or_default()
    }

    pub fn text(&mut self, key: &str) -> String {
        self.all(key).into_iter().next().unwrap_or_default()
    }

    /// As in Kubernetes, any value but `0` and `false` is true.
    pub fn flag(&mut self, key: &str) -> Option<bool> {
        self.all(key).first().map(|text| text != "0" && !text.eq_ignore_ascii_case("false"))
    }

    pub fn is_true(&mut self, key: &str) -> bool {
        self.flag(key) == Some(true)
    }

    pub fn parsed<T: std::str::FromStr>(&mut self, key: &str) -> Result<Option<T>, Refusal> {
        let text = self.text(key);
        let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
        parsed.map_err(|_| Refusal::bad(format!("{text:?} is not a valid value of {key}")))
    }

    /// `kind` decides which fields can be selected; without one, only name and namespace.
    pub fn selector(&mut self, kind: Option<&Kind>) -> Result<Selector, Refusal> {
        Selector::read(kind, &self.text("labelSelector"), &self.text("fieldSelector")).map_err(Refusal::bad)
    }
}

/// The meaning of a word; `None` for an empty one.
fn one_of<T: Copy>(key: &str, word: &str, known: &[(&str, T)]) -> Result<Option<T>, Refusal> {
    let found = known.iter().find(|(name, _)| *name == word).map(|(_, meaning)| *meaning);
    if found.is_none() && !word.is_empty() {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        return Err(Refusal::bad(format!(
            "{key}: Unsupported value: {word:?}: supported values: {}",
            names.join(", ")
        )));
    }
    Ok(found)
}

/// `GetOptions`, and `ListOptions` of a list.
pub struct ReadOptions {
    pub selector: Selector,
    pub version: Wanted,
    pub limit: Option<usize>,
    /// The `continue` token of the previous page.
    pub after: String,
}

/// The version of the state that a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Latest,
    /// However stale.
    Any,
    NotOlderThan(u64),
    Exact(u64),
}

impl Wanted {
    fn read(query: &mut Query) -> Result<Self, Refusal> {
        let words = [("Exact", true), ("NotOlderThan", false)];
        let is_exact = one_of("resourceVersionMatch", &query.text("resourceVersionMatch"), &words)? == Some(true);
        Ok(match (query.parsed("resourceVersion")?, is_exact) {
            (None | Some(0), true) => return Err(Refusal::bad("resourceVersionMatch Exact needs a resourceVersion")),
            (Some(version), true) => Self::Exact(version),
            (None, false) => Self::Latest,
            (Some(0), false) => Self::Any,
            (Some(version), false) => Self::NotOlderThan(version),
        })
    }
}

impl ReadOptions {
    pub fn read(query: &mut Query, kind: &Kind) -> Result<Self, Refusal> {
        // Clients send the options of their watch with its list, which is answered at once.
        query.all("timeoutSeconds");
        query.all("allowWatchBookmarks");
        let limit = query.parsed::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok());
        Ok(Self {
            selector: query.selector(Some(kind))?,
            version: Wanted::read(query)?,
            limit: limit.filter(|limit| *limit > 0),
            after: query.text("continue"),
        })
    }
}

/// `ListOptions` of a watch.
pub struct WatchOptions {
    pub selector: Selector,
    /// The version that the client has.
    pub from: Option<u64>,
    /// Whether existing objects come first; by default they do for a client without a version.
    pub initial_events: Option<bool>,
    pub bookmarks: bool,
    pub seconds: Option<u64>,
}

impl WatchOptions {
    pub fn read(query: &mut Query, kind: &Kind) -> Result<Self, Refusal> {
        // kubectl repeats it from its list; events have no pages.
        query.all("limit");
        let from = match Wanted::read(query)? {
            Wanted::Latest | Wanted::Any => None,
            Wanted::NotOlderThan(version) => Some(version),
            Wanted::Exact(_) => return Err(Refusal::bad("resourceVersionMatch of a watch is NotOlderThan")),
        };
        Ok(Self {
            selector: query.selector(Some(kind))?,
            from,
            initial_events: query.flag("sendInitialEvents"),
            bookmarks: query.is_true("allowWatchBookmarks"),
            seconds: query.parsed("timeoutSeconds")?.filter(|seconds| *seconds > 0),
        })
    }
}

/// What to include in each row of a `Table` besides its cells.
pub fn include(query: &mut Query) -> Result<Include, Refusal> {
    let words = [("None", Include::Nothing), ("Object", Include::Object), ("Metadata", Include::Metadata)];
    Ok(one_of("includeObject", &query.text("includeObject"), &words)?.unwrap_or(Include::Metadata))
}

/// Whether a request may change anything. Only options have one, and no store can be had without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DryRun(bool);

impl DryRun {
    /// `in_body` is from the request's `DeleteOptions`, if it has any.
    fn read(query: &mut Query, in_body: &[String]) -> Result<Self, Refusal> {
        let mut is_dry = false;
        for word in query.all("dryRun").iter().chain(in_body) {
            is_dry |= one_of("dryRun", word, &[("All", ())])?.is_some();
        }
        Ok(Self(is_dry))
    }

    pub fn is_on(self) -> bool {
        self.0
    }
}

/// `CreateOptions`, `UpdateOptions` and `PatchOptions`.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// The field manager that will own the changed fields.
    pub manager: String,
    pub force: bool,
    pub validation: Validation,
    pub role: Role,
}

/// What happens with unknown keys (`fieldValidation`). They are never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validation {
    Strict,
    Warn,
    Ignore,
}

impl WriteOptions {
    /// `agent` is the client's `User-Agent`.
    pub fn read(query: &mut Query, agent: &str, role: Role) -> Result<(Self, DryRun), Refusal> {
        let names = [&query.text("fieldManager"), agent.split('/').next().unwrap_or_default(), "unknown"];
        let manager = names.iter().find(|name| !name.is_empty()).copied().unwrap_or_default().to_owned();
        let words = [("Strict", Validation::Strict), ("Warn", Validation::Warn), ("Ignore", Validation::Ignore)];
        let validation = one_of("fieldValidation", &query.text("fieldValidation"), &words)?.unwrap_or(Validation::Warn);
        Ok((Self { manager, force: query.is_true("force"), validation, role }, DryRun::read(query, &[])?))
    }
}

/// `DeleteOptions`, which clients send as the body, as parameters, or inside an `Eviction`.
#[derive(Debug, Clone)]
pub struct DeleteOptions {
    pub grace_seconds: Option<i64>,
    /// Preconditions.
    pub uid: Option<String>,
    pub version: Option<u64>,
    /// `None` leaves it to the finalizers that the object has.
    pub propagation: Option<Propagation>,
    pub role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

/// `DeleteOptions` in a body. An unknown key is refused: it may be a misspelt `dryRun`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeleteBody {
    #[serde(rename = "apiVersion")]
    _api_version: Option<String>,
    #[serde(rename = "kind")]
    _kind: Option<String>,
    grace_period_seconds: Option<i64>,
    preconditions: Option<Preconditions>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    dry_run: Option<Vec<String>>,
    /// Has no effect: every stored object can be deleted.
    #[serde(rename = "ignoreStoreReadErrorWithClusterBreakingPotential")]
    _ignore_read_errors: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Preconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

/// `Eviction` (policy/v1). The path names its pod. An unknown key is refused: it may be meant as its options.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Eviction {
    #[serde(rename = "apiVersion")]
    _api_version: Option<String>,
    #[serde(rename = "kind")]
    _kind: Option<String>,
    #[serde(rename = "metadata")]
    _metadata: Option<IgnoredAny>,
    delete_options: Option<DeleteBody>,
}

/// Reads the body of a request. No body is like an empty one.
pub fn typed<T: DeserializeOwned + Default>(what: &str, body: Value) -> Result<T, Refusal> {
    let read = match body {
        Value::Null => Ok(T::default()),
        Value::Object(_) => serde_json::from_value(body).map_err(|error| error.to_string()),
        _ => Err("it is not a mapping".to_owned()),
    };
    read.map_err(|why| Refusal::bad(format!("{what} cannot be read: {why}")))
}

impl DeleteBody {
    pub fn of_deletion(body: Value) -> Result<Self, Refusal> {
        typed("the options of the deletion", body)
    }

    pub fn of_eviction(body: Value) -> Result<Self, Refusal> {
        Ok(typed::<Eviction>("the eviction", body)?.delete_options.unwrap_or_default())
    }
}

impl DeleteOptions {
    pub fn read(query: &mut Query, body: DeleteBody, role: Role) -> Result<(Self, DryRun), Refusal> {
        let DeleteBody {
            _api_version,
            _kind,
            grace_period_seconds,
            preconditions,
            orphan_dependents,
            propagation_policy,
            dry_run,
            _ignore_read_errors,
        } = body;
        let Preconditions { uid, resource_version } = preconditions.unwrap_or_default();
        let words = [
            ("Background", Propagation::Background),
            ("Foreground", Propagation::Foreground),
            ("Orphan", Propagation::Orphan),
        ];
        let of_body = one_of("propagationPolicy", &propagation_policy.unwrap_or_default(), &words)?;
        let policy = one_of("propagationPolicy", &query.text("propagationPolicy"), &words)?.or(of_body);
        let orphans = query.is_true("orphanDependents") || orphan_dependents == Some(true);
        let version = resource_version.as_deref().map(str::parse).transpose();
        let options = Self {
            grace_seconds: query.parsed("gracePeriodSeconds")?.or(grace_period_seconds),
            uid,
            version: version.map_err(|_| Refusal::bad("preconditions.resourceVersion is no version of this server"))?,
            propagation: policy.or(orphans.then_some(Propagation::Orphan)),
            role,
        };
        Ok((options, DryRun::read(query, &dry_run.unwrap_or_default())?))
    }
}

/// `PodLogOptions`, without the choice of the container.
pub struct LogOptions {
    pub follow: bool,
    pub timestamps: bool,
    pub tail: Option<u64>,
    pub since_seconds: Option<u64>,
    pub since_time: Option<jiff::Timestamp>,
    pub limit_bytes: Option<usize>,
    pub stdout: bool,
    pub stderr: bool,
}

impl LogOptions {
    pub fn read(query: &mut Query) -> Result<Self, Refusal> {
        let words = [("All", (true, true)), ("Stdout", (true, false)), ("Stderr", (false, true))];
        let (stdout, stderr) = one_of("stream", &query.text("stream"), &words)?.unwrap_or((true, true));
        Ok(Self {
            follow: query.is_true("follow"),
            timestamps: query.is_true("timestamps"),
            tail: query.parsed::<i64>("tailLines")?.and_then(|lines| u64::try_from(lines).ok()),
            since_seconds: query.parsed("sinceSeconds")?,
            since_time: query.parsed("sinceTime")?,
            limit_bytes: query.parsed("limitBytes")?,
            stdout,
            stderr,
        })
    }
}

/// What `PodExecOptions` and `PodAttachOptions` share.
pub struct ProcessOptions {
    pub is_tty: bool,
    /// Standard input, output and error.
    pub streams: [bool; 3],
}

impl ProcessOptions {
    pub fn read(query: &mut Query) -> Self {
        let is_tty = query.is_true("tty");
        // A terminal has one output.
        let streams =
            [query.is_true("stdin"), query.flag("stdout").unwrap_or(true), query.is_true("stderr") && !is_tty];
        Self { is_tty, streams }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::known;

    #[test]
    fn invalid_values_are_refused_and_unread_parameters_are_reported() {
        let read = |text: &str| {
            let mut query = Query::read(text);
            let options = ReadOptions::read(&mut query, known("Pod")).map_err(|refusal| refusal.code)?;
            Ok((options.version, query.warnings().count()))
        };
        assert_eq!(read("resourceVersion=82&resourceVersionMatch=Exact&timeout=1s"), Ok((Wanted::Exact(82), 0)));
        assert_eq!(read("resourceVersion=0&labelselector=a"), Ok((Wanted::Any, 1)));
        for wrong in ["limit=x", "resourceVersion=x", "resourceVersionMatch=Exact", "resourceVersionMatch=exact"] {
            assert_eq!(read(wrong), Err(400), "{wrong}");
        }
    }
}
