//! Changes the networks or names of a sandbox while its processes run.
//!
//! Old links are removed before new ones are created. The record never lists a link that does not exist: a link that a
//! crash leaves behind is removed at the next start.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::error::{NetworkError, Step};
use crate::kernel::conntrack::{self, Selection};
use crate::kernel::persisted::PersistedSandbox;
use crate::kernel::sandbox::lifecycle::{NETWORK_TIMEOUT, is_missing_network};
use crate::kernel::sandbox::{self, LiveSandbox};
use crate::kernel::state::Record;
use crate::kernel::{BusyGuard, Inner, blocking};
use crate::spec::{Sandbox, SandboxLink, SandboxSpec};

impl Inner {
    pub(crate) async fn reshape_sandbox(self: Arc<Self>, spec: SandboxSpec) -> Result<Sandbox, NetworkError> {
        let id = spec.id.clone();
        let _busy = BusyGuard::new(&self, &id);
        let live = self.live.of(&id).lock_owned().await;
        let known = if live.is_some() { self.state().records.get(&id).cloned() } else { None };
        let Some(record) = known else { return Err(NetworkError::UnknownSandbox { id: id.to_string() }) };
        let same = SandboxSpec {
            overlays: spec.overlays.clone(),
            bridges: spec.bridges.clone(),
            mesh: spec.mesh,
            links: spec.links.clone(),
            link_options: spec.link_options.clone(),
            extras: spec.extras.clone(),
            ..record.spec.clone()
        };
        if same != spec {
            return Err(NetworkError::Differs { id: id.to_string() });
        }
        if record.spec == spec {
            return Ok(record.sandbox(&self.config));
        }
        let until = Instant::now() + NETWORK_TIMEOUT;
        let mut live = live;
        let mut record = record;
        let result = loop {
            if let Err(error) = self.wait_for_networks(&spec, until).await {
                break Err(error);
            }
            let inner = self.clone();
            let wanted = spec.clone();
            let reshaped;
            (live, reshaped) = blocking(move || {
                let result = inner.reshape_live(&mut live, record, wanted);
                Ok::<_, NetworkError>((live, result))
            })
            .await?;
            match self.state().records.get(&id).cloned() {
                Some(left) if reshaped.as_ref().is_err_and(|error| is_missing_network(error, until)) => record = left,
                Some(_) | None => break reshaped,
            }
        };
        if let Some(live) = live.as_mut() {
            live.is_registered = false;
            // After a failure, the next view tries again.
            if let Err(error) = self.register_sandbox(&id, live).await {
                tracing::warn!(%error, sandbox.id = %id, "cannot update a sandbox's networks in the name server");
            }
        }
        drop(live);
        self.publish_zones().await;
        result.map(|record| record.sandbox(&self.config))
    }

    fn reshape_live(
        &self,
        live: &mut OwnedMutexGuard<Option<LiveSandbox>>,
        record: Record,
        spec: SandboxSpec,
    ) -> Result<Record, NetworkError> {
        let unknown = || NetworkError::UnknownSandbox { id: spec.id.to_string() };
        let live = live.as_mut().ok_or_else(unknown)?;
        let left = self.state().without(&record, &spec);
        let gone: Vec<SandboxLink> = record.links.iter().filter(|link| !left.links.contains(link)).cloned().collect();
        if !gone.is_empty() {
            // The record is written first: a leftover link is removed at the next start, but a missing link would not
            // be created again.
            self.write(&left, live)?;
            sandbox::remove_links(self, &record, &gone)?;
            sandbox::set_default_routes(&live.netns, &left)?;
        }
        self.state().records.insert(left.spec.id.clone(), left.clone());

        let wanted = {
            let mut state = self.state();
            let links = state.plan_links(&spec, &left.links);
            links.map(|links| {
                let wanted = Record { spec, links, ..left.clone() };
                state.records.insert(wanted.spec.id.clone(), wanted.clone());
                wanted
            })
        };
        let made = wanted.and_then(|wanted| self.add(live, &left, wanted));
        let now = made.as_ref().unwrap_or(&left);
        let rules = live.load_rules(self, now).and_then(|()| self.load_node_rules());
        let selection =
            Selection { gone: gone.iter().flat_map(SandboxLink::addresses).collect(), ..Selection::default() };
        let deleted = conntrack::delete_connections(&self.netns, &selection).step("cut connections to a sandbox");
        let record = made?;
        rules.and(deleted).map(|()| record)
    }

    /// Creates the links that `wanted` has in addition to `left`, or none of them.
    fn add(&self, live: &LiveSandbox, left: &Record, wanted: Record) -> Result<Record, NetworkError> {
        let new = &wanted.links[left.links.len()..];
        let made = sandbox::add_links(self, &live.netns, &wanted, new).and_then(|()| self.write(&wanted, live));
        let Err(error) = made else { return Ok(wanted) };
        if let Err(error) = sandbox::remove_links(self, &wanted, new) {
            tracing::warn!(%error, sandbox.id = %wanted.spec.id, "cannot remove the links of a sandbox after a \
                     failure");
        }
        self.state().records.insert(left.spec.id.clone(), left.clone());
        Err(error)
    }

    fn write(&self, record: &Record, live: &LiveSandbox) -> Result<(), NetworkError> {
        let kept = PersistedSandbox { record: record.clone(), dns: live.dns };
        kept.write(&self.record_path(&record.spec.id))
    }
}
