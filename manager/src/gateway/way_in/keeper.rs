//! Probes the gateways and writes the DNS records, on the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use parking_lot::{Mutex, MutexGuard};
use skep_backend::way_in::{DnsError, Records, WayInClient, Zone, wildcards};
use skep_proto::model::dns_provider::DnsProvider;
use skep_proto::model::document::Kind;
use skep_proto::model::gateway::{DnsSettings, GatewaySettings};
use skep_proto::model::way_in::{HostRecords, Obstacle, WayIn};
use skep_proto::model::{Clock, Timestamp};
use skep_proto::text::clip;
use tokio_util::sync::CancellationToken;

use super::gateways::{self, Candidate, Probes};
use super::records::{self, Goal};
use super::{is_active, put, read};
use crate::reconcile::{self, Reconciler, Round};
use crate::store::{self, Change, Group, Outcome, Propose, State, Store, Touched};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After a write to the store that has failed.
const RETRY: Duration = Duration::from_secs(1);

pub struct Keeper {
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
    client: Arc<dyn WayInClient>,
    clock: Clock,
    pauses: Mutex<BTreeMap<String, Pause>>,
}

/// Providers limit the rate of requests. So one is not asked about a host again, unless something has changed.
struct Pause {
    goal: Goal,
    dns: DnsSettings,
    until: Timestamp,
}

/// Its key is a host.
struct Hosts(Arc<Keeper>);

impl Keeper {
    pub fn new(store: Arc<Store>, proposer: Arc<dyn Propose>, client: Arc<dyn WayInClient>, clock: Clock) -> Arc<Self> {
        Arc::new(Self { store, proposer, client, clock, pauses: Mutex::default() })
    }

    /// Without the settings it only waits for them.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        while stop.run_until_cancelled(self.wait_until_active(true)).await.flatten().is_some() {
            self.pauses().clear();
            tokio::select! {
                () = stop.cancelled() => return,
                closed = self.wait_until_active(false) => if closed.is_none() { return },
                () = self.keep(stop.clone()) => {}
            }
        }
    }

    /// `None` if the store has closed.
    async fn wait_until_active(&self, wanted: bool) -> Option<()> {
        let (state, mut watch) = self.store.view_and_watch();
        let mut present = is_active(&state);
        drop(state);
        while present != wanted {
            present = is_active(&watch.next().await?.0);
        }
        Some(())
    }

    async fn keep(self: &Arc<Self>, stop: CancellationToken) {
        let mut probes = Probes::default();
        // The stored verdict may be old, so no record is written before the first new one.
        while !self.probe_all(&mut probes).await {
            tokio::time::sleep(PROBE_INTERVAL / 2).await;
        }
        let probing = async {
            loop {
                tokio::join!(self.probe_all(&mut probes), tokio::time::sleep(PROBE_INTERVAL));
            }
        };
        let store = Arc::clone(&self.store);
        let clock = Arc::clone(&self.clock);
        tokio::join!(probing, reconcile::drive(Hosts(Arc::clone(self)), store, clock, stop));
    }

    /// Returns whether the store has the verdict. An unreadable document is a finding, here and below.
    async fn probe_all(&self, probes: &mut Probes) -> bool {
        let state = self.store.view();
        let candidates = gateways::candidates(&state);
        let settings = state.gateway();
        let results = join_all(candidates.iter().map(|one| self.probe(one, &settings))).await;
        let Some(gateways) = probes.judge(&candidates, results) else { return false };
        let state = self.store.view();
        let Ok(stored) = read::<WayIn>(&state, &WayIn::path()) else { return false };
        stored.gateways == gateways || self.propose(put(&state, WayIn::path(), &WayIn { gateways, ..stored })).await
    }

    async fn probe(&self, candidate: &Candidate, settings: &GatewaySettings) -> Result<(), String> {
        if candidate.probed.is_empty() {
            return Err("the node has no address".into());
        }
        let probes = candidate.probed.iter().map(|address| self.client.probe(*address, settings));
        select_ok(probes).await.map(drop).map_err(|error| error.to_string())
    }

    /// Returns when to look at the host again.
    async fn advance(&self, state: &State, host: &str, now: Timestamp) -> Option<Timestamp> {
        let path = Kind::HostRecords.path("", host);
        let settings = state.gateway();
        let ttl_seconds = settings.records?.ttl_seconds;
        let dns = settings.dns.as_ref()?;
        let (Ok(stored), Ok(way_in)) = (read::<HostRecords>(state, &path), read::<WayIn>(state, &WayIn::path())) else {
            return None;
        };
        let Some(zone) = settings.records_zone(host) else { return self.forget(state, host).await };
        let is_unrouted = state.routes_of(host).is_empty();
        if is_unrouted != stored.unrouted_since.is_some() {
            state.documents().named(&path)?;
            let next = HostRecords { unrouted_since: is_unrouted.then_some(now), ..stored };
            return (!self.propose(put(state, path, &next)).await).then(|| now.after(RETRY));
        }
        let addresses = gateways::for_host(state, host, way_in.gateways.addresses);
        let goal = records::goal(&stored, addresses, ttl_seconds, now)?;
        if let Some(pause) =
            self.pauses().get(host).filter(|one| one.goal == goal && one.dns == *dns && now < one.until)
        {
            return Some(pause.until);
        }
        // The attempt may change the records, and the earlier goal may return.
        self.pauses().remove(host);
        let cluster = state.cluster()?.id.to_string();
        let failed = |error: &dyn std::fmt::Display| Obstacle::Provider {
            error: clip(&error.to_string()).to_owned(),
            since: now,
        };
        let attempt = async {
            let secret = skep_core::gateway::dns::secret(dns, state).map_err(|error| failed(&error))?;
            let provider = DnsProvider::parse(&dns.provider).map_err(|error| failed(&error))?;
            let zone = Zone { name: zone, provider, secret: &secret };
            let found = self.look_up(&zone, host).await.map_err(|error| failed(&error))?;
            if let Some(update) = records::plan(&cluster, &goal, &stored, &found)? {
                self.client.write(&zone, host, &update).await.map_err(|error| failed(&error))?;
                tracing::info!(host, addresses = ?update.addresses, former = ?found.addresses, "DNS records were set");
            }
            Ok(())
        };
        let result = attempt.await;
        if result.is_ok() && goal.addresses.is_empty() {
            return self.forget(state, host).await;
        }
        let now = (self.clock)();
        let (next, pause) = records::conclude(&stored, &goal, result, now);
        if next != stored && !self.propose(put(state, path, &next)).await {
            return Some(now.after(RETRY));
        }
        let goal = Goal { adopts: next.adopts, ..goal };
        let until = now.after(pause);
        self.pauses().insert(host.to_owned(), Pause { goal, dns: dns.clone(), until });
        Some(until)
    }

    /// A host below a foreign wildcard leads somewhere already, so it is foreign too.
    async fn look_up(&self, zone: &Zone<'_>, host: &str) -> Result<Records, DnsError> {
        let mut found = self.client.read(zone, host).await?;
        for wildcard in wildcards(host, zone.name) {
            if found == Records::default() {
                found = self.client.read(zone, &wildcard).await?;
            }
        }
        Ok(found)
    }

    async fn forget(&self, state: &State, host: &str) -> Option<Timestamp> {
        self.pauses().remove(host);
        let document = state.documents().named(&Kind::HostRecords.path("", host))?;
        (!self.propose(Change::delete(&**document)).await).then(|| (self.clock)().after(RETRY))
    }

    async fn propose(&self, change: Change) -> bool {
        match self.proposer.propose(Group::of(change)).await {
            Ok(Outcome::Applied { .. }) => return true,
            Ok(Outcome::Refused(refusal)) => tracing::debug!(%refusal, "a change of the way in was refused"),
            Err(error) => tracing::debug!(%error, "a change of the way in could not be proposed"),
        }
        false
    }

    fn pauses(&self) -> MutexGuard<'_, BTreeMap<String, Pause>> {
        self.pauses.lock()
    }
}

impl Reconciler for Hosts {
    type Key = String;
    const BATCH: usize = 1;
    const ROUNDS: usize = 8;

    fn keys(&self, state: &State) -> Vec<String> {
        let recorded =
            state.documents().named_with_prefix(Kind::HostRecords.resource()).map(|document| document.name());
        state.routed_hosts().chain(recorded).collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// A host that has lost its routes, or whose tunnels are open again, waits for the next sweep.
    fn touched(&self, touched: &Touched, state: &State) -> Vec<String> {
        let mut hosts = Vec::new();
        for object in &touched.objects {
            let is_cut_off = object.kind == store::Kind::Node
                && state.nodes().at(object.handle).is_some_and(|node| gateways::has_closed_tunnel(node));
            if object.kind == store::Kind::Cluster || is_cut_off {
                return self.keys(state);
            } else if object.kind == store::Kind::Document
                && let Some(document) = state.documents().at(object.handle)
            {
                if Kind::of(document) == Some(Kind::WayIn) {
                    return self.keys(state);
                }
                if Kind::of(document) == Some(Kind::HostRecords) {
                    hosts.push(document.name().to_owned());
                }
            } else if object.kind == store::Kind::Service
                && let Some(service) = state.services().at(object.handle)
            {
                hosts.extend(service.routes().iter().map(|route| route.host.clone()));
            }
        }
        hosts
    }

    fn start(&mut self, state: Arc<State>, hosts: &[String], now: Timestamp) -> Round<String> {
        let keeper = Arc::clone(&self.0);
        let hosts = hosts.to_vec();
        Box::pin(async move {
            let mut again = Vec::new();
            for host in hosts {
                again.extend(keeper.advance(&state, &host, now).await.map(|at| (host, at)));
            }
            again
        })
    }
}
