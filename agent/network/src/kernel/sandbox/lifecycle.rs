//! Creation and removal of sandboxes.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::service::Protocol;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::error::{NetworkError, Step};
use crate::kernel::conntrack::cleanup::{CleanupRequest, node_addresses};
use crate::kernel::conntrack::{self, Selection};
use crate::kernel::persisted::PersistedSandbox;
use crate::kernel::sandbox::{self, LiveSandbox, port_check};
use crate::kernel::state::{Record, State};
use crate::kernel::{BusyGuard, Inner, blocking};
use crate::plan::node::sandbox_patches;
use crate::plan::released_addresses::TaskAddresses;
use crate::record;
use crate::spec::{Sandbox, SandboxId, SandboxSpec};

/// How long a new sandbox waits until its networks are in the view.
pub(crate) const NETWORK_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a step failed because the managers removed the network in the meantime, and a new view may still arrive in
/// time. When the only container of a node is restarted, the node first receives a view without its network and then
/// one with it.
pub(crate) fn is_missing_network(error: &NetworkError, until: Instant) -> bool {
    matches!(error, NetworkError::UnknownNetwork { .. } | NetworkError::NoIndex) && Instant::now() < until
}

impl Inner {
    pub(crate) async fn create_sandbox(self: Arc<Self>, spec: SandboxSpec) -> Result<Sandbox, NetworkError> {
        let id = spec.id.clone();
        let _busy = BusyGuard::new(&self, &id);
        let live = self.live.of(&id).lock_owned().await;
        let result = self.create_in(spec, live).await;
        self.publish_zones().await;
        result
    }

    /// Creates a sandbox whose cell is locked.
    pub(crate) async fn create_in(
        self: &Arc<Self>,
        spec: SandboxSpec,
        mut live: OwnedMutexGuard<Option<LiveSandbox>>,
    ) -> Result<Sandbox, NetworkError> {
        let id = spec.id.clone();
        let known = self.state().records.get(&id).cloned();
        if let (Some(record), true) = (&known, live.is_some()) {
            return match record.spec == spec {
                true => Ok(record.sandbox(&self.config)),
                false => Err(NetworkError::Differs { id: id.to_string() }),
            };
        }
        // The record of a failed creation that could not be cleaned up. Creating the sandbox again replaces it.
        self.state().records.remove(&id);
        let until = Instant::now() + NETWORK_TIMEOUT;
        let (record, made) = loop {
            self.wait_for_networks(&spec, until).await?;
            let _permit = self.permits.acquire().await;
            let inner = self.clone();
            let wanted = spec.clone();
            let record = blocking(move || inner.reserve(wanted)).await?;
            match self.clone().make_sandbox(record.clone()).await {
                Ok(made) => break (record, made),
                Err(error) => {
                    self.undo_sandbox(record).await;
                    if !is_missing_network(&error, until) {
                        return Err(error);
                    }
                }
            }
        };
        let sandbox = record.sandbox(&self.config);
        let is_newest = made.view == self.view_number();
        *live = Some(made);
        // Views that arrived in the meantime did not wait for this sandbox.
        if !is_newest {
            let updated = self.reload_rules(&id, live).await;
            self.note_failure(updated)?;
        }
        Ok(sandbox)
    }

    pub(crate) fn reserve(&self, spec: SandboxSpec) -> Result<Record, NetworkError> {
        // In the node's namespace, to check whether a program on the node uses a port.
        let checked = self.netns.enter(|| {
            let asked = spec.host_ports.clone();
            self.state().reserve(spec, port_check::is_free).map_err(|error| match error {
                // No other sandbox has the port, so the reason from the operating system is more specific.
                NetworkError::PortTaken { address, port, protocol } => {
                    let asked = asked.iter().find(|asked| (asked.published, asked.protocol) == (Some(port), protocol));
                    let refused = asked.and_then(|asked| port_check::refusal(asked.bind, port, protocol));
                    refused.unwrap_or(NetworkError::PortTaken { address, port, protocol })
                }
                other => other,
            })
        });
        checked.step("look for free ports")?
    }

    pub(crate) async fn make_sandbox(self: Arc<Self>, record: Record) -> Result<LiveSandbox, NetworkError> {
        let inner = self.clone();
        let wanted = record.clone();
        let netns = blocking(move || sandbox::build(&inner, &wanted)).await?;
        let ports = self.netd.put_sandbox(record.dns(&self.config)).await;
        let dns = ports.map_err(|source| NetworkError::Names { id: record.spec.id.to_string(), source })?;
        blocking(move || {
            let mut made = LiveSandbox::new(netns, dns, true);
            made.load_rules(&self, &record)?;
            self.update_node_rules(&record, true)?;
            let udp = record.host_ports.iter().filter(|port| port.protocol == Protocol::Udp);
            let selection =
                Selection { opened: udp.filter_map(|port| port.published).collect(), ..Selection::default() };
            conntrack::delete_connections(&self.netns, &selection).step("cut connections to ports that were closed")?;
            let path = self.record_path(&record.spec.id);
            PersistedSandbox { record, dns }.write(&path)?;
            Ok(made)
        })
        .await
    }

    /// Adds a sandbox to the node's rules (`exists`), or removes it from them and from the records. The cost does not
    /// depend on the number of other sandboxes, unless the tables must be loaded in full.
    fn update_node_rules(&self, record: &Record, exists: bool) -> Result<(), NetworkError> {
        let mut node = self.node.lock();
        let names = self.config.names();
        if !exists {
            // Under the lock: the next sandbox may get the same slot and address, and with them the same elements.
            self.state().records.remove(&record.spec.id);
        }
        if let Some(facts) = record.facts(&names)
            && node.patch(&self.netns, sandbox_patches(&names.table(), &facts, exists))?
        {
            return Ok(());
        }
        drop(node);
        self.load_node_rules()
    }

    /// Cleans up after a failed creation.
    pub(crate) async fn undo_sandbox(self: &Arc<Self>, record: Record) {
        let inner = self.clone();
        let id = record.spec.id.clone();
        if let Err(error) = self.netd.remove_sandbox(&id).await {
            tracing::debug!(%error, sandbox.id = %id, "cannot remove a sandbox from the name server");
        }
        let undone = blocking(move || {
            let removed = sandbox::remove(&inner, &record);
            let deleted = record::delete(&inner.record_path(&record.spec.id));
            inner.state().records.remove(&record.spec.id);
            removed.and(deleted).and(inner.load_node_rules())
        })
        .await;
        if let Err(error) = undone {
            tracing::warn!(%error, sandbox.id = %id, "cannot clean up after a failed sandbox creation");
        }
    }

    /// Waits until the view contains a sandbox's networks.
    pub(crate) async fn wait_for_networks(&self, spec: &SandboxSpec, until: Instant) -> Result<(), NetworkError> {
        self.wait_until(until, |state| state.ready_for(spec)).await
    }

    /// Waits until `check` succeeds, which is tried again after each new view. Returns its last result.
    pub(crate) async fn wait_until<T>(
        &self,
        until: Instant,
        check: impl Fn(&State) -> Result<T, NetworkError>,
    ) -> Result<T, NetworkError> {
        let mut changed = self.changed.subscribe();
        let wait = async {
            loop {
                let ready = check(&self.state());
                if ready.is_ok() || changed.changed().await.is_err() {
                    return ready;
                }
            }
        };
        match tokio::time::timeout_at(until, wait).await {
            Ok(ready) => ready,
            Err(_) => check(&self.state()),
        }
    }

    pub(crate) async fn delete_sandbox(self: Arc<Self>, id: &SandboxId) -> Result<(), NetworkError> {
        let _busy = BusyGuard::new(&self, id);
        let cell = self.live.of(id);
        let mut live = cell.lock_owned().await;
        let Some(record) = self.state().records.get(id).cloned() else { return Ok(()) };
        if let Err(error) = self.netd.remove_sandbox(id).await {
            tracing::warn!(%error, sandbox.id = %id, "cannot remove a sandbox from the name server");
        }
        let permit = self.permits.acquire().await;
        let inner = self.clone();
        blocking(move || {
            // Its open sockets would keep the namespace alive.
            *live = None;
            sandbox::remove(&inner, &record)?;
            record::delete(&inner.record_path(&record.spec.id))?;
            inner.update_node_rules(&record, false)?;
            let gone = TaskAddresses { node: node_addresses(&record).collect(), ..TaskAddresses::default() };
            inner.delete_connections_later(
                CleanupRequest { gone, ..CleanupRequest::default() },
                TaskAddresses::default(),
            );
            Ok::<_, NetworkError>(())
        })
        .await?;
        drop(permit);
        self.publish_zones().await;
        Ok(())
    }
}
