//! The table of settings: every label, annotation and `x-` key that skep reads or writes.
//!
//! A setting is one row of [`TABLE`]. From the rows come the names in [`labels`](crate::labels), the parsers of values,
//! the [`mistakes`] that all APIs report, what a limited token may set, `docs/reference/settings.md` and the schema for editors.
//!
//! A value has two forms. People type `True`, `10Mi` or `1d`; [`normalise`] rewrites that before it is stored.
//! [`Type::parse`] reads only the stored form, and **must not accept more than earlier releases do**: all managers and
//! nodes read stored labels, Raft's state machine included.

pub mod foreign_guards;
pub mod mistakes;
#[cfg(test)]
mod reference;
mod similar;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod typed;
mod value;

use crate::labels::{NAMED_ROUTE_LABEL, ROUTE_LABEL};
use crate::model::{Labels, ServiceSpec};
pub use table::TABLE;
pub use value::{Type, Value};

/// The beginnings of all labels and annotations of skep.
pub const PREFIXES: [&str; 2] = ["skep.", "io.skep."];

#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// Capital letters stand for any text.
    pub key: &'static str,
    /// Where it has an effect.
    pub objects: &'static [Object],
    pub kind: Type,
    /// In the stored form; empty for none.
    pub default: &'static str,
    pub writer: Writer,
    pub description: &'static str,
}

/// Where a key can stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Object {
    // Labels of the cluster's objects.
    Service,
    Container,
    Volume,
    Network,
    SecretOrConfig,
    Node,
    Engine,
    // Annotations of Kubernetes' objects.
    Workload,
    PodTemplate,
    Claim,
    Ingress,
    KubernetesService,
    ConfigMapOrSecret,
    Binding,
    OtherAnnotation,
    /// The labels of any object of Kubernetes.
    KubernetesLabel,
    // Mappings of a Compose file.
    ComposeService,
    ComposeDeploy,
    ComposeOther,
}

/// Who may write a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// Also a token that is limited to stacks: its effect stays within the stack.
    Stack,
    Admin,
    /// `skep apply`, on behalf of any token.
    Apply,
    /// Clients send it back with their updates, so it is no mistake.
    Skep,
    /// Releases up to 0.3.0, for workloads of Kubernetes. It has no effect on any other service.
    EarlierRelease,
}

/// Whether a label's value may have a password, so that only admins see it.
pub fn is_confidential(key: &str) -> bool {
    crate::model::protection::COMMAND_LABELS.contains(&key)
        || find(key).is_some_and(|setting| setting.key == crate::labels::ROUTE_REQUEST_HEADERS_LABEL)
}

/// Whether `listed`, the value of an object's [`CONFIDENTIAL_LABEL`](crate::labels::CONFIDENTIAL_LABEL), has the key.
pub fn is_listed_as_confidential(key: &str, listed: &str) -> bool {
    listed.split(',').any(|own| own.trim() == key)
}

/// The row of a key. An option of a named route has the row of that option.
pub fn find(key: &str) -> Option<&'static Setting> {
    let exact = |key: &str| TABLE.iter().find(|setting| setting.key == key);
    if let Some(rest) = option_in(key, ROUTE_LABEL) {
        return match rest.split_once('.') {
            Some((_, name)) => option(ROUTE_LABEL, name),
            None => option(ROUTE_LABEL, rest).or_else(|| exact(NAMED_ROUTE_LABEL)),
        };
    }
    if !(is_reserved(key) || key.starts_with("x-")) {
        return None;
    }
    exact(key).or_else(|| TABLE.iter().find(|setting| setting.prefix().is_some_and(|prefix| key.starts_with(prefix))))
}

/// Whether a key begins with one of [`PREFIXES`].
pub fn is_reserved(key: &str) -> bool {
    PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// The settings `FAMILY.OPTION`, each with its option.
pub fn options(family: &str) -> impl Iterator<Item = (&'static str, &'static Setting)> + Clone {
    let all = TABLE.iter().filter_map(move |setting| Some((option_in(setting.key, family)?, setting)));
    all.filter(|(_, setting)| setting.prefix().is_none())
}

pub fn option(family: &str, name: &str) -> Option<&'static Setting> {
    TABLE.iter().find(|setting| option_in(setting.key, family) == Some(name)).filter(|found| found.prefix().is_none())
}

/// The options of a family, as a list for messages.
pub fn option_names(family: &str) -> String {
    options(family).map(|(name, _)| name).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error("{name:?} is no option of {family}; these exist: {}", option_names(.family))]
    UnknownOption { name: String, family: String },
    #[error("the label {key} is {kind}, not {text:?}")]
    Invalid { key: String, kind: &'static Type, text: String },
    #[error("the label {key} is not supported")]
    Unsupported { key: String },
}

/// Reads the stored value of the label `FAMILY.NAME`.
///
/// # Errors
/// [`SettingError`].
pub fn read_option<'a>(family: &str, name: &str, text: &'a str) -> Result<(&'static str, Value<'a>), SettingError> {
    let unknown = || SettingError::UnknownOption { name: name.to_owned(), family: family.to_owned() };
    let setting = option(family, name).ok_or_else(unknown)?;
    Ok((setting.key, setting.read(text)?))
}

/// Reads the stored value of a label, or else its default.
///
/// # Errors
/// [`SettingError`].
pub fn read<'a>(labels: &'a Labels, key: &str) -> Result<Option<Value<'a>>, SettingError> {
    let Some(setting) = find(key) else { return Ok(None) };
    let text = labels.get(key).map(String::as_str).or(Some(setting.default).filter(|text| !text.is_empty()));
    text.map(|text| setting.read(text)).transpose()
}

/// Rewrites the values that people have typed to their stored form. Any other value stays, whether valid or not.
pub fn normalise(labels: &mut Labels, object: Object) {
    for (key, value) in labels {
        let setting = find(key).filter(|setting| setting.objects.contains(&object));
        if let Some(stored) = setting.and_then(|setting| setting.kind.normalised(value)) {
            *value = stored;
        }
    }
}

/// [`normalise`] for a service and its volumes.
pub fn normalise_service(spec: &mut ServiceSpec) {
    normalise(&mut spec.annotations.labels, Object::Service);
    let mounts = spec.task.containers.iter_mut().flat_map(|container| &mut container.mounts);
    mounts.flat_map(|mount| &mut mount.volume).for_each(|volume| normalise(&mut volume.labels, Object::Volume));
}

/// Checks the types of a service's labels. Those that it has had `before` stay accepted.
///
/// # Errors
/// [`SettingError`].
pub fn check_values(labels: &Labels, before: Option<&Labels>) -> Result<(), SettingError> {
    let new = labels.iter().filter(|(key, value)| before.is_none_or(|before| before.get(*key) != Some(*value)));
    for (key, value) in new {
        if let Some(setting) = find(key).filter(|setting| setting.objects.contains(&Object::Service)) {
            setting.kind.parse(value).ok_or_else(|| setting.invalid(key, value))?;
        }
    }
    Ok(())
}

fn option_in<'a>(key: &'a str, family: &str) -> Option<&'a str> {
    key.strip_prefix(family)?.strip_prefix('.')
}

impl Setting {
    /// Reads a stored value.
    ///
    /// # Errors
    /// [`SettingError`].
    pub fn read<'a>(&'static self, text: &'a str) -> Result<Value<'a>, SettingError> {
        self.kind.parse(text).ok_or_else(|| self.invalid(self.key, text))
    }

    pub fn is_for_users(&self) -> bool {
        matches!(self.writer, Writer::Stack | Writer::Admin)
    }

    pub fn is_for_limited_tokens(&self) -> bool {
        matches!(self.writer, Writer::Stack | Writer::Apply)
    }

    /// The keys of an `x-` key's mapping, each with the label that it sets.
    pub fn fields(&self) -> Vec<(&'static str, &'static Setting)> {
        let Type::Mapping { family, renamed, .. } = self.kind else { return Vec::new() };
        let own = renamed.iter().filter_map(|(name, key)| Some((*name, find(key)?)));
        own.chain(options(family).filter(|(_, setting)| renamed.iter().all(|(_, key)| *key != setting.key))).collect()
    }

    /// Where it belongs, as a phrase.
    pub fn home(&self) -> String {
        self.objects.iter().map(|object| object.phrase()).collect::<Vec<_>>().join(", or ")
    }

    /// The fixed beginning of a key that stands for many.
    fn prefix(&self) -> Option<&'static str> {
        self.key.find(|c: char| c.is_ascii_uppercase()).map(|end| &self.key[..end])
    }

    fn invalid(&'static self, key: &str, text: &str) -> SettingError {
        SettingError::Invalid { key: key.to_owned(), kind: &self.kind, text: text.to_owned() }
    }
}

impl Object {
    /// What a key in this place is.
    pub fn phrase(self) -> &'static str {
        match self {
            Self::Service => "a label of the service (deploy.labels in Compose, a workload's annotation in Kubernetes)",
            Self::Container => "a label of the container",
            Self::Volume => "a label of the volume",
            Self::Network => "a label of the network",
            Self::SecretOrConfig => "a label of the secret or config",
            Self::Node => "a label of the node",
            Self::Engine => "a label of the daemon",
            Self::Workload => "an annotation of the workload",
            Self::PodTemplate => "an annotation of the pod template",
            Self::Claim => "an annotation of the PersistentVolumeClaim",
            Self::Ingress => "an annotation of the Ingress",
            Self::KubernetesService => "an annotation of the Service",
            Self::ConfigMapOrSecret => "an annotation of the ConfigMap or Secret",
            Self::Binding => "an annotation of the RoleBinding or ClusterRoleBinding",
            Self::OtherAnnotation => "an annotation",
            Self::KubernetesLabel => "a label in Kubernetes",
            Self::ComposeService => "a key of the service, beside image",
            Self::ComposeDeploy => "a key under deploy",
            Self::ComposeOther => "a key of a Compose file",
        }
    }

    /// What a message calls a key in this place.
    fn noun(self) -> &'static str {
        match self {
            Self::Container => "container label",
            Self::Volume => "volume label",
            Self::Service
            | Self::Network
            | Self::SecretOrConfig
            | Self::Node
            | Self::Engine
            | Self::KubernetesLabel => "label",
            Self::Workload
            | Self::PodTemplate
            | Self::Claim
            | Self::Ingress
            | Self::KubernetesService
            | Self::ConfigMapOrSecret
            | Self::Binding
            | Self::OtherAnnotation => "annotation",
            Self::ComposeService | Self::ComposeDeploy | Self::ComposeOther => "key",
        }
    }
}
