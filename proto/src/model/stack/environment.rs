//! Which project a stack is an environment of, and the things that the stacks of one project could share.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::labels::CONTAINER_NAME_LABEL;
use crate::model::container::Mount;
use crate::model::mount_source::is_system_path;
use crate::model::{FileKind, ServiceSpec};
use crate::path::{below, clean_absolute};

/// The networks that every node has by itself.
const BUILT_IN_NETWORKS: [&str; 3] = ["host", "bridge", "none"];

/// The default is that of a stack which is no environment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EnvironmentRecord {
    /// The stack of the project's production. The environment's stack is `PRODUCTION-ENVIRONMENT`.
    pub production: String,
    /// The [names](Resource::name) that the environment's own Compose file gives. It shares these on purpose.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub chosen: BTreeSet<String>,
}

/// Something outside a service that the service uses, however a file has spelt it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource {
    pub kind: ResourceKind,
    pub name: String,
    /// The server of a share, where its name does not include it.
    server: String,
    pub is_read_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceKind {
    Network,
    Volume,
    /// The device of a volume with options, such as an NFS export.
    Share,
    Path,
    Secret,
    Host,
    ContainerName,
}

impl ResourceKind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Volume => "volume",
            Self::Share => "share",
            Self::Path => "path",
            Self::Secret => "secret",
            Self::Host => "host",
            Self::ContainerName => "container name",
        }
    }
}

impl Resource {
    /// The spec must have the names of its networks, and not their ids.
    pub fn of_service(spec: &ServiceSpec) -> Vec<Self> {
        let mut all: Vec<Self> = spec.mounts().filter_map(Self::of_mount).collect();
        if spec.task.shared_network().is_none() {
            let networks = spec.task.networks.iter().map(|network| network.target.as_str());
            let networks = networks.filter(|name| !BUILT_IN_NETWORKS.contains(name));
            all.extend(networks.map(|name| Self::new(ResourceKind::Network, name)));
        }
        let secrets = spec.files().filter(|(kind, _)| *kind == FileKind::Secret);
        all.extend(secrets.map(|(_, name)| Self::new(ResourceKind::Secret, name)));
        let hosts = spec.routes().iter().map(|route| route.host.as_str()).filter(|host| !host.is_empty());
        all.extend(hosts.map(|host| Self::new(ResourceKind::Host, host)));
        if let Some(name) = spec.annotations.labels.get(CONTAINER_NAME_LABEL) {
            all.push(Self::new(ResourceKind::ContainerName, name));
        }
        all
    }

    /// Whether a user of this one would reach a user of `other`, or its data. Storage that both only read is no way.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        if self.kind != other.kind || (self.is_read_only && other.is_read_only) {
            return false;
        }
        if self.kind == ResourceKind::Path {
            let contains =
                |outer: &Self, inner: &Self| !outer.is_read_only && below(&outer.name, &inner.name).is_some();
            return contains(self, other) || contains(other, self);
        }
        self.name == other.name && self.server == other.server
    }

    fn new(kind: ResourceKind, name: &str) -> Self {
        Self { kind, name: name.to_owned(), server: String::new(), is_read_only: false }
    }

    fn of_mount(mount: &Mount) -> Option<Self> {
        let resource = if let Some(path) = mount.host_path() {
            if is_system_path(path, false) {
                return None;
            }
            Self::new(ResourceKind::Path, &clean_absolute(path))
        } else if let Some(volume) = mount.local_volume() {
            Self::new(ResourceKind::Volume, volume)
        } else {
            let options = &mount.volume.as_ref()?.driver.as_ref()?.options;
            let device = options.get("device").filter(|device| device.contains('/'))?;
            let server = options.get("o").and_then(|all| all.split(',').find_map(|one| one.strip_prefix("addr=")));
            Self { server: server.unwrap_or_default().to_owned(), ..Self::new(ResourceKind::Share, device) }
        };
        Some(Self { is_read_only: mount.read_only, ..resource })
    }
}
