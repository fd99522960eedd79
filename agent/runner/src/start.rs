//! Starting and stopping a container.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use skep_engine::containers::{ContainerError, ContainerFile, EtcContents, StartOptions};
use skep_io::task::boxed;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::Container;

use super::etc::{self, NodeEtc};
use super::links::Linked;
use super::{Connection, Owner, RunError, Runner, mounts};

/// A start of a container that exists. All else is in its configuration.
#[derive(Debug, Clone)]
pub struct Start {
    pub container: ContainerId,
    pub connection: Connection,
    /// The addresses that `host-gateway` stands for in the lines that the operator adds to `/etc/hosts`.
    pub gateways: Vec<IpAddr>,
    /// Files that exist in memory only, while the container runs: secrets and configs.
    pub files: Vec<ContainerFile>,
    /// The container has run before, and its owner restarts it: see [`StartOptions::again`].
    pub again: bool,
    /// A running container whose System V and POSIX objects this one shares.
    pub ipc_of: Option<ContainerId>,
    /// Containers on the default bridge that this one has links to.
    pub linked: Vec<Linked>,
}

impl Start {
    pub fn new(container: ContainerId, connection: Connection) -> Self {
        Self {
            container,
            connection,
            gateways: Vec::new(),
            files: Vec::new(),
            again: false,
            ipc_of: None,
            linked: Vec::new(),
        }
    }
}

impl Runner {
    /// Mounts the volumes, writes the files under `/etc` and starts the process. `Ok(false)`: the container runs
    /// already.
    ///
    /// # Cancel safety
    /// A process that is being started continues to start. `guard`, which has at least the owner's lock, is held until
    /// then.
    pub async fn start(&self, guard: impl Send + 'static, start: Start) -> Result<bool, RunError> {
        let container = self.containers.inspect(start.container)?;
        let volumes = self.share_leased_volumes(&container).await?;
        self.mount_volumes(&container).await?;
        let etc = self.etc(&container, &start).await?;
        let Start { container: id, connection, files, again, ipc_of, linked, .. } = start;
        let linked_env = linked.iter().flat_map(|linked| linked.variables(&container.config.name)).collect();
        let with = StartOptions { network: connection.mode(), etc: Some(etc), files, again, ipc_of, linked_env };
        let containers = self.containers.clone();
        let started = skep_io::task::spawn(async move {
            let started = containers.start(id, with).await;
            drop((guard, volumes));
            started
        });
        Ok(started.await.map_err(|_| RunError::Stopping)??)
    }

    /// Mounts the container's volumes, and records where its mounts have their sources now.
    pub async fn mount_volumes(&self, container: &Container) -> Result<(), RunError> {
        let sources = mounts::remount(&self.volumes, &container.config.spec, &container.mounts).await?;
        // The record of a running container describes what it has mounted.
        if !sources.is_empty() && container.state.pid == 0 {
            self.containers.set_mount_sources(container.config.id, &sources)?;
        }
        Ok(())
    }

    async fn etc(&self, container: &Container, start: &Start) -> Result<EtcContents, RunError> {
        let spec = &container.config.spec;
        let hostname = &container.process.hostname;
        let mut extra = etc::with_gateway(&spec.hosts, &start.gateways);
        extra.extend(start.linked.iter().flat_map(Linked::hosts));
        let extra = &extra;
        let dns = spec.dns.clone().unwrap_or_default();
        let contents = match &start.connection {
            Connection::Sandbox(sandbox) => etc::of_sandbox(hostname, &etc::own_names(container), extra, sandbox),
            Connection::Host => etc::of_host(hostname, extra, &dns, &NodeEtc::read().await),
            Connection::None => etc::of_nothing(hostname, extra, &dns, &NodeEtc::read().await),
            // It has the same names, too.
            Connection::Container(other) => {
                let files = self.containers.inspect(*other)?.etc;
                EtcContents {
                    hostname: format!("{hostname}\n"),
                    hosts: read(&files.hosts).await?,
                    resolv_conf: read(&files.resolv_conf).await?,
                }
            }
        };
        Ok(if etc::disables_ipv6(spec) { etc::without_ipv6(contents) } else { contents })
    }

    /// Stops a container: stop signal, grace, SIGKILL. A start in progress ends first. `Ok(false)`: it did not run.
    #[boxed]
    pub async fn stop(
        &self,
        id: ContainerId,
        signal: Option<i32>,
        grace: Option<Duration>,
    ) -> Result<bool, ContainerError> {
        let owner = Owner::of(&self.containers.inspect(id)?.config);
        drop(self.lock(owner).await);
        self.containers.stop(id, signal, grace).await
    }
}

async fn read(path: &Path) -> Result<String, RunError> {
    tokio::fs::read_to_string(path).await.map_err(|source| RunError::Read { path: path.to_owned(), source })
}
