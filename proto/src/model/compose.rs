//! How Compose knows the containers of an applied service: by these labels and names.

use super::{Labels, ServiceSpec, TaskSpec};
use crate::labels::{CONTAINER_NAME_LABEL, RUN_OF_LABEL, STACK_LABEL};

pub const PROJECT_LABEL: &str = "com.docker.compose.project";
pub const SERVICE_LABEL: &str = "com.docker.compose.service";
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
pub const NETWORK_LABEL: &str = "com.docker.compose.network";

/// A service as Compose knows it. Only containers with Compose's life cycle have its labels and names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ComposeService<'a> {
    pub project: &'a str,
    /// Its name in the file.
    pub key: &'a str,
    container_name: Option<&'a String>,
}

impl<'a> ComposeService<'a> {
    pub fn of(spec: &'a ServiceSpec) -> Option<Self> {
        Self::of_task(&spec.annotations.name, &spec.annotations.labels, &spec.task)
    }

    /// `name` and `labels` are the service's.
    pub fn of_task(name: &'a str, labels: &'a Labels, task: &'a TaskSpec) -> Option<Self> {
        if task.restarts_in_place { Self::named(name, labels, task) } else { None }
    }

    /// How a manager shows a service with Swarm's life cycle to Compose.
    pub fn of_any_life_cycle(spec: &'a ServiceSpec) -> Option<Self> {
        Self::named(&spec.annotations.name, &spec.annotations.labels, &spec.task)
    }

    fn named(name: &'a str, labels: &'a Labels, task: &'a TaskSpec) -> Option<Self> {
        if labels.contains_key(RUN_OF_LABEL) {
            return None;
        }
        let project = labels.get(STACK_LABEL)?;
        let own = name.strip_prefix(project)?.strip_prefix('_')?;
        // A key with dots has dashes in the cluster, and stays as an alias.
        let mut aliases = task.networks.iter().flat_map(|network| &network.aliases);
        let key = aliases.find(|alias| alias.replace('.', "-") == own).map_or(own, String::as_str);
        Some(Self { project, key, container_name: labels.get(CONTAINER_NAME_LABEL) })
    }

    pub fn container_name(&self, slot: u32) -> String {
        self.container_name.cloned().unwrap_or_else(|| format!("{}-{}-{}", self.project, self.key, slot.max(1)))
    }

    /// `PROJECT-KEY-SLOT`, unless it has a `container_name`.
    pub fn numbered_name(&self, slot: u32) -> Option<String> {
        self.container_name.is_none().then(|| self.container_name(slot))
    }

    /// The slot of `PROJECT-KEY-SLOT`.
    pub fn slot_named(&self, name: &str) -> Option<u32> {
        let slot = name.rsplit_once('-')?.1.parse().ok()?;
        (self.numbered_name(slot)? == name).then_some(slot)
    }

    pub fn labels(&self, slot: u32) -> Labels {
        [
            (PROJECT_LABEL, self.project),
            (SERVICE_LABEL, self.key),
            (ONE_OFF_LABEL, "False"),
            ("com.docker.compose.container-number", &slot.max(1).to_string()),
            // Compose ignores containers without one.
            ("com.docker.compose.config-hash", "skep"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
    }
}
