use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use skep_identity::{Dialer, Stream};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::*;
use crate::rpc::fake::{MemoryNet, MemoryTunnel};
use crate::rpc::inlet::Inlet;
use crate::rpc::tests::authority;
use crate::rpc::tunnel::{Reach, connect, probe};
use crate::rpc::{CertificateRoles, Server, Services};

fn manager(number: u8) -> SocketAddr {
    ([10, 0, 0, number], 2377).into()
}

/// Drops the packets to some addresses, until it is healed.
struct Cut {
    from: Vec<SocketAddr>,
    is_healed: AtomicBool,
    others: Arc<dyn Dialer>,
}

#[async_trait]
impl Dialer for Cut {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if self.from.contains(&to) && !self.is_healed.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        self.others.dial(to).await
    }
}

/// The managers 1 and 2, and a worker whose tunnel leads to the first.
struct World {
    cut: Arc<Cut>,
    direct: Connector,
    detours: Arc<Detours>,
    _stop: DropGuard,
}

impl World {
    fn new(cut_from: &[u8], has_tunnel: bool) -> Self {
        let net = MemoryNet::default();
        let identity = authority();
        let stop = CancellationToken::new();
        let [first, _] = [1, 2].map(|number| {
            let live = identity(NodeRole::Manager);
            let inlet = Inlet::new(manager(number));
            let direct = Connector::new(live.clone(), net.dialer("10.0.0.9"));
            let service = DetourService::server(direct, inlet.clone(), |to| [manager(1), manager(2)].contains(&to));
            let server = Server::new(Services::default().with(service), live, Arc::new(CertificateRoles));
            tokio::spawn(server.run(inlet.listen(Box::new(net.listen(manager(number)))), stop.clone()));
            inlet
        });
        let from = cut_from.iter().copied().map(manager).collect();
        let cut = Arc::new(Cut { from, is_healed: AtomicBool::new(false), others: net.dialer("10.0.0.3") });
        let direct = Connector::new(identity(NodeRole::Worker), cut.clone());
        let tunnel = Arc::new(MemoryTunnel(has_tunnel.then_some(first)));
        let detours = Arc::new(Detours::new(cut.clone(), direct.clone(), tunnel));
        detours.follow(|| [1, 2].map(|number| KnownManager { address: manager(number), index: Some(1) }).into());
        Self { cut, direct, detours, _stop: stop.drop_guard() }
    }

    async fn reaches_first(&self) -> bool {
        let connector = Connector::new(self.direct.live().clone(), self.detours.clone());
        connector.connect(manager(1), Expect::Role(NodeRole::Manager)).await.is_ok()
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_is_reached_through_another_or_through_the_tunnel() {
    assert!(World::new(&[1], false).reaches_first().await);
    assert!(World::new(&[1, 2], true).reaches_first().await);
    assert!(!World::new(&[1, 2], false).reaches_first().await);
}

#[tokio::test(start_paused = true)]
async fn a_manager_passes_connections_on_to_managers_only() {
    let world = World::new(&[], false);
    let refused = call(&world.direct, manager(2), Some(([10, 0, 0, 1], 22).into())).await.unwrap_err();
    assert!(refused.to_string().contains("no manager has that address"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_detour_ends_when_the_direct_way_works_again() {
    let net = MemoryNet::default();
    let began = Instant::now();
    // Nobody accepts here, so a connection stays open without TLS.
    let inlet = Inlet::new(manager(1));
    let _manager = inlet.listen(Box::new(net.listen(manager(2))));
    let world = World::new(&[], false);
    let cut = Arc::new(Cut { from: vec![manager(1)], is_healed: AtomicBool::new(false), others: world.cut.clone() });
    let detours = Detours::new(cut.clone(), world.direct.clone(), Arc::new(MemoryTunnel(Some(inlet))));
    detours.follow(|| vec![KnownManager { address: manager(1), index: Some(1) }]);
    let mut stream = detours.dial(manager(1)).await.unwrap();
    assert!(timeout(Duration::from_secs(60), stream.read_u8()).await.is_err());
    cut.is_healed.store(true, Ordering::Relaxed);
    assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(began.elapsed() < Duration::from_secs(81));
}

#[tokio::test(start_paused = true)]
async fn a_manager_does_not_answer_for_an_address_that_it_has_left() {
    let inlet = Inlet::new(manager(7));
    let _manager = inlet.listen(Box::new(MemoryNet::default().listen(manager(7))));
    let tunnel = MemoryTunnel(Some(inlet));
    assert!(connect(&tunnel, 1, manager(7)).await.is_ok());
    assert!(connect(&tunnel, 1, manager(1)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_worker_answers_a_probe_although_it_takes_no_connection() {
    assert_eq!(probe(&MemoryTunnel(Some(Inlet::new(manager(1)))), 1).await, Reach::Daemon);
    assert_eq!(probe(&MemoryTunnel(None), 1).await, Reach::Nothing);
}
