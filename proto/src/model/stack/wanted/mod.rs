//! What the files of a stack want.

pub mod checkout;
pub mod directives;
pub mod object;
pub mod sources;
pub mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use self::checkout::Checkout;
use self::directives::Directives;
use self::object::Object;
use self::sources::{Environment, Sources};
use crate::model::kube::applied::AppliedPods;
use crate::model::{Dialect, FileKind, NetworkSpec, ServiceSpec};

/// In [`Wanted::origins`], the kind for the first file that has a service. Later files only override its settings.
pub const DECLARATION: &str = "declaration";

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Wanted {
    pub name: String,
    /// By name.
    pub networks: BTreeMap<String, NetworkSpec>,
    /// Names.
    pub external_networks: Vec<String>,
    /// Without their content.
    pub files: Vec<FileWanted>,
    /// By name.
    pub services: BTreeMap<String, ServiceSpec>,
    /// Kept for files that are applied later.
    pub objects: Vec<Object>,
    /// What its manifests add to namespaces. With `None` they stay as they are.
    pub namespaces: Option<BTreeMap<String, AppliedPods>>,
    /// The files that each service and network is made from, by [`origin_key`]. A service that is merged from several
    /// files also has a [`DECLARATION`].
    pub origins: BTreeMap<String, Vec<String>>,
    /// The given files and folders.
    pub scope: Vec<String>,
    /// The stack comes from an earlier revision, so the objects of later ones may be removed.
    pub is_rollback: bool,
    /// It is the last revision with other variables. It takes its files from the cluster as a rollback does, but is
    /// released and undone as an apply is.
    pub is_amendment: bool,
    /// Services of earlier files that the given files change, by name: (spec before, spec after).
    pub followers: BTreeMap<String, (ServiceSpec, ServiceSpec)>,
    /// Aliases that are no reason to replace tasks that another client created.
    pub other_names: BTreeMap<String, Vec<String>>,
    /// By service, the paths of fields that an incomplete apply may have written. A difference there is no manual change.
    pub unsettled: BTreeMap<String, BTreeSet<Vec<String>>>,
    /// `None` where mounts have Swarm's meaning, and in revisions.
    pub checkout: Option<Checkout>,
    pub directives: Directives,
    /// `None` for manifests of Kubernetes, for very large files, and in some stored revisions.
    pub sources: Option<Box<Sources>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileWanted {
    pub kind: FileKind,
    pub key: String,
    /// Name in the cluster, without a version number.
    pub name: String,
    /// The file gives the name.
    pub is_named: bool,
    /// Otherwise it must exist.
    pub has_content: bool,
}

impl FileWanted {
    /// One that the cluster has under exactly this name.
    pub fn existing(kind: FileKind, name: &str) -> Self {
        Self { kind, key: name.to_owned(), name: name.to_owned(), is_named: true, has_content: false }
    }
}

/// Secrets and configs that a service's spec refers to.
pub fn references(spec: &ServiceSpec) -> impl Iterator<Item = (FileKind, String)> {
    spec.files().map(|(kind, name)| (kind, name.to_owned()))
}

impl Wanted {
    /// Its entries in [`Self::origins`] for a `service` or `network`.
    pub fn origin(&self, kind: &str, name: &str) -> Vec<(String, Vec<String>)> {
        let mut keys = vec![origin_key(kind, name)];
        if kind == "service" {
            keys.push(origin_key(DECLARATION, name));
        }
        keys.into_iter().filter_map(|key| self.origins.get(&key).map(|files| (key, files.clone()))).collect()
    }

    /// `None` for production.
    pub fn environment(&self) -> Option<&Environment> {
        self.sources.as_ref()?.environment.as_ref()
    }

    /// For an environment, the stack of its project's production.
    pub fn production(&self) -> Option<&str> {
        match (&self.checkout, self.sources.as_deref()) {
            (Some(Checkout { production: Some(production), .. }), _) => Some(production),
            (_, Some(Sources { project, environment: Some(_), .. })) => Some(project),
            _ => None,
        }
    }

    /// Whether it brings back specs that the stack has had before.
    pub fn returns(&self) -> bool {
        self.is_rollback && !self.is_amendment
    }

    /// The dialect in which the request asks for one of its services.
    pub fn dialect_of(&self, service: &str) -> Dialect {
        let own = self.services.get(service).map_or(Dialect::Swarm, ServiceSpec::dialect);
        let is_compose = match &self.checkout {
            Some(checkout) => checkout.services.contains_key(service),
            // A revision has no checkout, and the specs in it do not show their life cycle.
            None => self.is_rollback && (own == Dialect::Compose || self.directives.life_cycles.contains_key(service)),
        };
        match own {
            _ if is_compose => Dialect::Compose,
            Dialect::Kubernetes => Dialect::Kubernetes,
            Dialect::Compose | Dialect::Swarm => Dialect::Swarm,
        }
    }

    /// Whether it asks for a service in this dialect.
    pub fn has(&self, dialect: Dialect) -> bool {
        self.services.keys().any(|name| self.dialect_of(name) == dialect)
    }

    /// Whether it has any of the parts that only manifests of Kubernetes produce.
    pub fn has_manifests(&self) -> bool {
        !self.objects.is_empty() || !self.followers.is_empty() || self.namespaces.is_some()
    }

    /// The images of its services, and of those that it changes.
    pub fn images(&self) -> BTreeSet<String> {
        let specs = self.services.values().chain(self.followers.values().map(|(_, now)| now));
        specs.flat_map(|spec| &spec.task.containers).map(|container| container.image.clone()).collect()
    }

    /// Secrets and configs that its services and objects refer to.
    pub fn references(&self) -> impl Iterator<Item = (FileKind, String)> + '_ {
        self.services.values().flat_map(references).chain(self.objects.iter().flat_map(Object::references))
    }

    /// Replaces the names of secrets and configs by those in the cluster.
    pub fn resolved(&self, names: &BTreeMap<(FileKind, String), String>) -> Self {
        let services = self.services.iter().map(|(name, spec)| (name.clone(), with_names(spec, names)));
        let objects = self.objects.iter().map(|object| object.resolved(names));
        Self { services: services.collect(), objects: objects.collect(), ..self.clone() }
    }
}

/// The key of a `service` or `network` in [`Wanted::origins`].
pub fn origin_key(kind: &str, name: &str) -> String {
    format!("{kind} {name}")
}

/// Whether the file was given, or is in a folder that was given. Never true for standard input.
pub fn covers(scope: &[String], file: &str) -> bool {
    let folder = Path::new(file).parent();
    let is_it =
        |given: &String| given == file || given.strip_suffix('/').is_some_and(|given| folder == Some(Path::new(given)));
    !file.is_empty() && scope.iter().any(is_it)
}

/// The name by which a file is recognised in another checkout. Compose's default names count as one.
pub fn file_key(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or_default();
    let stem = name.strip_suffix(".yaml").or_else(|| name.strip_suffix(".yml"));
    match stem.map(|stem| stem.trim_prefix("docker-")) {
        Some(stem) if stem == "compose" || stem.starts_with("compose.") => format!("{stem}.yaml"),
        Some(_) | None => name.to_owned(),
    }
}

/// The version in the name of a secret or config: 1 for `NAME`, 2 for `NAME-2`.
pub fn version_of(name: &str, file: &str) -> Option<u64> {
    match name.strip_prefix(file)? {
        "" => Some(1),
        rest => rest.strip_prefix('-')?.parse().ok().filter(|n| *n > 1),
    }
}

/// Replaces the names of secrets and configs by those in the cluster.
pub fn with_names(spec: &ServiceSpec, names: &BTreeMap<(FileKind, String), String>) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.rename_files(|kind, name| names.get(&(kind, name.to_owned())).cloned());
    spec
}
