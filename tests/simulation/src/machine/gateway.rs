//! A machine's gateway, which invents its requests, and a certificate authority that takes its time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use skep_agent::gateway::Gateway;
use skep_backend::authority::{Account, Authority, AuthorityError, Window};
use skep_backend::gateway::ProcessError;
use skep_proto::model::certificate::{CertificateRecord, PendingOrder};
use skep_proto::model::gateway::{GatewayOrders, GatewaySettings, RoutedService};
use skep_proto::model::repository::Confidential;
use skep_proto::model::traffic::{Counts, INTERVAL, RouteUsage, Tally};
use skep_proto::model::view::NetworkView;
use skep_proto::model::{TaskId, route};
use tokio::time::{Instant, sleep_until};

use super::volumes::work;
use crate::scenario::STORM;
use crate::sys;

#[derive(Default)]
pub struct Proxy {
    orders: GatewayOrders,
    offered: BTreeSet<TaskId>,
    /// Withdrawn tasks, until their last request ends.
    busy: BTreeMap<TaskId, Instant>,
    report_at: Option<Instant>,
}

#[async_trait]
impl Gateway for Proxy {
    async fn apply(&mut self, orders: &GatewayOrders, view: &NetworkView) -> Result<(), ProcessError> {
        let routed =
            view.endpoints.values().filter(|one| one.service.is_some_and(|id| orders.services.contains_key(&id)));
        let offered: BTreeSet<_> = routed.filter(|one| one.serving || one.is_canary).map(|one| one.task).collect();
        let ends = |task: &TaskId| (*task, Instant::now() + Duration::from_millis(rand::random_range(0..4000)));
        self.busy.extend(self.offered.difference(&offered).map(ends));
        self.orders = orders.clone();
        self.offered = offered;
        Ok(())
    }

    fn busy(&self) -> Vec<TaskId> {
        self.busy.keys().copied().collect()
    }

    /// Clients send requests during the storm only.
    async fn next(&mut self) -> Option<Vec<RouteUsage>> {
        let has_clients = sys::elapsed() < STORM && !self.orders.services.is_empty();
        let report_at = has_clients.then(|| *self.report_at.get_or_insert_with(|| Instant::now() + INTERVAL));
        let Some(at) = self.busy.values().copied().chain(report_at).min() else { return std::future::pending().await };
        sleep_until(at).await;
        self.busy.retain(|_, until| *until > at);
        let is_due = self.report_at.take_if(|due| *due <= at).is_some() && has_clients;
        if !is_due {
            return Some(Vec::new());
        }
        Some(self.orders.services.values().filter_map(|service| invent(service)).collect())
    }
}

/// The load changes every 16 s, and one release in three is bad.
fn invent(service: &RoutedService) -> Option<RouteUsage> {
    let in_flight = [1, 0, 4, 2][sys::elapsed().as_secs() as usize / 16 % 4];
    let release = service.canary.map(|canary| canary.began).unwrap_or_default();
    let requests = if release.0 > 0 { 10 } else { 0 };
    (in_flight > 0).then_some(RouteUsage {
        service: service.id,
        route: route::read(&service.labels).ok()?.first()?.address(),
        counts: Counts::default(),
        span: INTERVAL,
        busy: INTERVAL * in_flight,
        in_flight,
        held: rand::random_range(0..2),
        streams: 0,
        stable: Tally { requests: 50, failures: 0 },
        canary: Tally { requests, failures: if (release.0 / 10).is_multiple_of(3) { requests / 2 } else { 0 } },
        release,
    })
}

pub struct Acme;

#[async_trait]
impl Authority for Acme {
    async fn register(&self, _: &GatewaySettings) -> Result<Confidential, AuthorityError> {
        work(2000).await;
        Ok(Confidential(r#"{"id":"account","key_pkcs8":"MIGH"}"#.into()))
    }

    async fn order(&self, _: &Account<'_>, _: &str, _: &CertificateRecord) -> Result<PendingOrder, AuthorityError> {
        work(2000).await;
        // Ed25519, whose keys and signatures have one length.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("ring has it");
        Ok(PendingOrder {
            key: Confidential(key.serialize_pem()),
            thumbprint: "account".into(),
            ..PendingOrder::default()
        })
    }

    async fn finish(&self, _: &Account<'_>, host: &str, order: &PendingOrder) -> Result<String, AuthorityError> {
        work(2000).await;
        let key = rcgen::KeyPair::from_pem(&order.key.0).expect("the leader has stored it");
        let params = rcgen::CertificateParams::new([host.to_owned()]);
        Ok(params.and_then(|params| params.self_signed(&key)).expect("the host is a name").pem())
    }

    async fn window(&self, _: &Account<'_>, _: &str) -> Result<Option<Window>, AuthorityError> {
        Ok(None)
    }

    async fn revoke(&self, _: &Account<'_>, _: &str) -> Result<(), AuthorityError> {
        unreachable!("no client of the simulation asks for a revocation")
    }

    async fn look_up(&self, _: &str) -> Vec<IpAddr> {
        Vec::new()
    }
}
