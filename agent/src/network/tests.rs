//! The whole agent with a network that is slow, on a paused clock.

use skep_proto::model::service::EndpointMode;
use skep_proto::model::session::{AssignmentChange, Assignments, ManagerMessage};
use skep_proto::model::view::{EndpointView, Peer, ServiceView};
use skep_proto::model::{NodeId, TaskId, TaskState};
use tokio::sync::watch;
use tokio::time::sleep;

use super::*;
use crate::session::tests::World;
use crate::test_support::{NODE, address, spec, task};

struct Slow {
    pass: Duration,
    views: watch::Sender<Vec<Arc<NetworkView>>>,
}

#[async_trait]
impl Network for Slow {
    async fn apply(&self, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        sleep(self.pass).await;
        self.views.send_modify(|views| views.push(view));
        Ok(())
    }
}

impl Slow {
    fn last(&self) -> Arc<NetworkView> {
        self.views.borrow().last().cloned().unwrap_or_default()
    }
}

/// With a running task.
async fn world(pass: Duration) -> (World, Arc<Slow>) {
    let network = Arc::new(Slow { pass, views: watch::Sender::default() });
    let world = World::with_network(Duration::from_millis(10), Arc::clone(&network) as _);
    world.managers.assign(task(1, TaskState::Running));
    world.eventually("running", |w| w.managers.observed(1) == Some(TaskState::Running)).await;
    (world, network)
}

fn send(world: &World, changes: impl IntoIterator<Item = AssignmentChange>) {
    world.managers.change(|inner| {
        let set = Assignments { index: inner.index, changes: changes.into_iter().collect(), ..Assignments::default() };
        inner.broadcast.push(ManagerMessage::Assignments(set));
    });
}

fn endpoint(serving: bool) -> AssignmentChange {
    AssignmentChange::PutEndpoint(view_of_task(serving))
}

fn view_of_task(serving: bool) -> EndpointView {
    EndpointView {
        task: TaskId(1),
        service: Some(spec().key.service),
        node: NODE,
        name: "web.1".into(),
        addresses: Vec::new(),
        mesh: Some(address(9).ip()),
        serving,
        is_canary: false,
        is_starting: false,
        spec_version: 0,
    }
}

fn peer(index: u16) -> AssignmentChange {
    let node = NodeId(index.into());
    let data_path = vec![address(1).ip()];
    AssignmentChange::PutPeer(Peer {
        node,
        index,
        data_path,
        wireguard: None,
        ipv4_only: false,
        serves_api: false,
        boot: 0,
    })
}

/// How long a task continues to run after it got its stop together with `change`, in whole seconds.
async fn seconds_until_stopped(pass: u64, before: EndpointView, change: AssignmentChange) -> u64 {
    let (world, network) = world(Duration::from_secs(pass)).await;
    let service = ServiceView {
        id: spec().key.service,
        name: "web".into(),
        mode: EndpointMode::Vip,
        virtual_ips: Vec::new(),
        aliases: Default::default(),
        ports: Vec::new(),
        redirects: Vec::new(),
    };
    send(&world, [AssignmentChange::PutService(service), AssignmentChange::PutEndpoint(before)]);
    world.eventually("routed", |_| !network.last().endpoints.is_empty()).await;
    let began = Instant::now();
    send(&world, [change]);
    world.managers.desire(1, TaskState::Shutdown);
    world.eventually("stopped", |w| !w.node.is_running(1)).await;
    began.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_withdrawal_on_its_own_node_but_not_for_ever() {
    assert_eq!(seconds_until_stopped(2, view_of_task(true), endpoint(false)).await, 2);
    let starting = EndpointView { is_starting: true, ..view_of_task(false) };
    assert_eq!(seconds_until_stopped(2, starting, endpoint(false)).await, 2);
    assert_eq!(seconds_until_stopped(30, view_of_task(true), endpoint(false)).await, 5);
    let removed = AssignmentChange::RemoveService(spec().key.service);
    assert_eq!(
        seconds_until_stopped(2, view_of_task(true), removed).await,
        0,
        "no other task would get the connections"
    );
}

#[tokio::test(start_paused = true)]
async fn new_peers_of_a_large_cluster_are_collected_but_nothing_else_is() {
    let pass = Duration::from_millis(100);
    let (world, network) = world(pass).await;
    let applies_at_once = async |changes: Vec<AssignmentChange>| {
        let before = network.views.borrow().len();
        send(&world, changes);
        sleep(pass * 2).await;
        network.views.borrow().len() > before
    };
    sleep(pass * 2).await;
    assert!(applies_at_once(vec![peer(1)]).await, "few peers");
    assert!(applies_at_once((2..=200).map(peer).collect()).await);
    assert!(!applies_at_once(vec![peer(201)]).await);
    assert!(applies_at_once(vec![peer(202), endpoint(true)]).await);
    assert!(applies_at_once(vec![peer(203), peer(204), AssignmentChange::RemovePeer(NodeId(1))]).await);
    assert!(!applies_at_once(vec![peer(205)]).await);
    sleep(pass * PEERS_PAUSE_FACTOR).await;
    assert!(network.last().peers.contains_key(&NodeId(205)));
}
