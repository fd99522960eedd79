//! What a user would find: in the containers, in their volumes, and from outside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_core::gateway::status;

use super::project::STORED_KEY;
use crate::shell::{Output, PROJECT, Shell};

#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// One running container of each service, by the service's name in the file.
    pub containers: BTreeMap<String, Container>,
    /// Each route, by its host and path.
    pub routes: BTreeMap<String, Access>,
    /// The services that have a published port.
    pub published: BTreeSet<String>,
    /// What `skep env get` prints for the stored key. Empty without a value.
    pub stored_key: String,
    /// The content of the site's secret.
    pub secret: Option<String>,
    /// The content of the file that was sent for the site.
    pub page: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Container {
    pub image: String,
    /// Without those that are empty.
    pub variables: BTreeMap<String, String>,
    /// What its volumes hold.
    pub rows: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Open,
    Guarded,
    /// It answers nobody.
    Closed,
}

impl Observation {
    pub async fn of(shell: &Shell) -> anyhow::Result<Self> {
        let state = Arc::clone(&shell.cluster.settled.borrow());
        let prefix = format!("{PROJECT}_");
        let is_of_production = |service: &str| service.starts_with(&prefix);
        let short = |service: &str| service.trim_start_matches(&prefix).to_owned();
        let mut observation = Self::default();
        for engine in shell.machines.all.iter().map(|machine| &machine.engine) {
            for unit in engine.running().into_iter().filter(|unit| is_of_production(&unit.spec.service_name)) {
                let spec = &unit.spec.task.containers[0];
                let assignments = spec.env.iter().filter_map(|entry| entry.split_once('='));
                let with_values = assignments.filter(|(_, value)| !value.is_empty());
                let variables = with_values.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
                let container = Container { image: spec.image.clone(), variables, rows: engine.content(&unit) };
                observation.containers.insert(short(&unit.spec.service_name), container);
            }
        }
        for route in status::routes(&state, BTreeMap::new()) {
            if route.problem.is_empty() && !is_of_production(&route.service) {
                continue;
            }
            let is_served = route.problem.is_empty() && observation.containers.contains_key(&short(&route.service));
            let access = match (is_served, route.guards.is_empty()) {
                (false, _) => Access::Closed,
                (true, false) => Access::Guarded,
                (true, true) => Access::Open,
            };
            observation.routes.insert(route.route, access);
        }
        for service in state.services().values().filter(|service| !service.endpoint.ports.is_empty()) {
            let name = &service.spec.annotations.name;
            if is_of_production(name) {
                observation.published.insert(short(name));
            }
        }
        let site = format!("{prefix}web");
        observation.secret = content(shell.secrets_of(&site));
        observation.page = content(shell.sent_to(&site));
        observation.stored_key = shell.stacks.values(PROJECT).await?.variables.remove(STORED_KEY).unwrap_or_default();
        Ok(observation)
    }

    /// The container of the database, whatever its service is named.
    pub fn database(&self) -> Option<(&str, &Container)> {
        let mut all = self.containers.iter().map(|(service, container)| (service.as_str(), container));
        all.find(|(_, container)| container.image.starts_with("db:"))
    }

    /// Whether both have the same services, images, routes and files.
    pub fn differs_only_in_values(&self, other: &Self) -> bool {
        let images = |all: &Self| -> BTreeMap<String, String> {
            all.containers.iter().map(|(service, container)| (service.clone(), container.image.clone())).collect()
        };
        images(self) == images(other) && self.routes == other.routes && self.page == other.page
    }

    /// Whether the admin's pages are served on any host with this access.
    pub fn has_admin(&self, wanted: Access) -> bool {
        self.routes.iter().any(|(route, access)| route.ends_with("/admin") && *access == wanted)
    }
}

/// The text of the only file in an output. `None` if the site does not run, or has no such file.
fn content(files: anyhow::Result<Output>) -> Option<String> {
    let line = files.ok()?.pop()?;
    Some(line.split_once(": ")?.1.trim_end().to_owned())
}
