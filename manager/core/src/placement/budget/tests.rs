//! Expected values are those of Kubernetes' "Disruptions" and "Specifying a Disruption Budget for your Application".

use skep_proto::model::kube::budget::{Amount, Budget};
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::status::TaskPhase;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Availability, NodeId, ServiceId, ServiceSpec, Task, TaskState, TaskStatus};

use crate::orchestrator::irreplaceable::why_kept;
use crate::world::World;
use crate::world::pods::at_most_one_missing;

/// Two workloads of two pods each under one budget, all on the only node, which is then drained.
fn drained(budget: Budget, change: fn(&mut ServiceSpec)) -> (World, [ServiceId; 2]) {
    let (mut world, node, ids) = running(budget, change);
    drain(&mut world, node);
    (world, ids)
}

fn running(budget: Budget, change: fn(&mut ServiceSpec)) -> (World, NodeId, [ServiceId; 2]) {
    let mut world = World::new();
    let node = world.add_zoned_node("n1", "");
    world.update_node(node, |node| {
        let address = "10.0.0.1:2377".parse().unwrap();
        node.manager = Some(skep_proto::model::node::ManagerMembership { raft_id: 1, address });
        node.description.cluster_version = CLUSTER_VERSION;
    });
    let ids = ["shop/db-a", "shop/db-b"].map(|path| world.add_workload(path, 2, change));
    world.change_namespace("shop", |namespace| namespace.budgets.push(budget));
    world.settle();
    (world, node, ids)
}

fn drain(world: &mut World, node: NodeId) {
    world.update_node(node, |node| node.spec.availability = Availability::Drain);
    world.settle();
}

fn all(world: &World, ids: [ServiceId; 2]) -> Vec<Task> {
    ids.into_iter().flat_map(|id| world.running(id)).filter(|task| task.desired == TaskState::Running).collect()
}

fn make_unready(world: &mut World, task: &Task) {
    let state = world.view();
    let pod = Some(TaskPhase::Unready.into());
    let status = TaskStatus { pod, ..TaskStatus::new(TaskState::Running, world.now) };
    world.apply(state.report_status(state.reference(task.id).unwrap(), &status).unwrap());
}

#[test]
fn a_drain_stops_a_pod_only_when_the_one_before_it_runs_again() {
    let (mut world, ids) = drained(at_most_one_missing(), |_| {});
    let left = all(&world, ids);
    assert_eq!(left.len(), 4, "the first has no other place");
    let mut reasons: Vec<_> = left.iter().map(|task| why_kept(&world.view(), task.id).unwrap().to_string()).collect();
    reasons.sort();
    assert_eq!(reasons[0], "no suitable node (1 node not available for new tasks)");
    assert_eq!(reasons[1..], ["the disruption budget db needs 3 healthy pods and has 3"; 3]);
    world.add_zoned_node("n2", "");
    for _ in 0..100 {
        let groups = world.plans().groups.into_iter().chain(world.agent_reports()).collect();
        world.propose(groups);
        assert!(all(&world, ids).len() >= 3);
    }
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["n2 n2"; 2]);
}

#[test]
fn a_budget_that_spares_nothing_holds_a_drain_until_it_is_deleted_but_no_update() {
    let (mut world, ids) = drained(Budget { max_unavailable: Some(Amount::Pods(0)), ..at_most_one_missing() }, |_| {});
    world.add_zoned_node("n2", "");
    world.update_service(ids[0], |service| service.spec.task.containers[0].image = "next".into());
    world.pass(std::time::Duration::from_secs(60));
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["n2 n2", "n1 n1"]);
    world.change_namespace("shop", |namespace| namespace.budgets.clear());
    world.settle();
    assert_eq!(world.nodes_of(ids[1]), "n2 n2");
}

#[test]
fn budgets_that_cannot_be_read_let_no_pod_go() {
    let (mut world, node, ids) = running(at_most_one_missing(), |_| {});
    world.put_document("networks.skep/shop/pods", skep_proto::model::secret::SecretData("{".into()));
    world.add_zoned_node("n2", "");
    drain(&mut world, node);
    world.settle();
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["n1 n1"; 2]);
    let why = why_kept(&world.view(), world.running(ids[0])[0].id).unwrap();
    assert!(why.to_string().contains("unreadable document networks.skep/shop/pods"));
}

#[test]
fn pods_that_are_replaced_before_they_stop_need_no_budget() {
    let start_first = |spec: &mut ServiceSpec| {
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    };
    let (mut world, ids) =
        drained(Budget { min_available: Some(Amount::Percent(100)), ..at_most_one_missing() }, start_first);
    assert_eq!(all(&world, ids).len(), 4);
    world.add_zoned_node("n2", "");
    world.settle();
    assert_eq!(ids.map(|id| world.nodes_of(id)), ["n2 n2"; 2]);
}

#[test]
fn a_pod_that_is_not_ready_goes_if_the_budget_is_met_or_its_policy_says_so() {
    for (unready, frees_unhealthy, staying) in [(1, false, 3), (2, false, 4), (2, true, 2)] {
        let (mut world, node, ids) = running(Budget { frees_unhealthy, ..at_most_one_missing() }, |_| {});
        let before = all(&world, ids);
        before[..unready].iter().for_each(|task| make_unready(&mut world, task));
        world.add_zoned_node("n2", "");
        world.agents_run = false;
        drain(&mut world, node);
        // The replacements are prepared, and do not start.
        world.propose(world.agent_reports());
        world.settle();
        let ids_of = |tasks: &[Task]| tasks.iter().map(|task| task.id).collect::<Vec<_>>();
        assert_eq!(ids_of(&all(&world, ids)), ids_of(&before[4 - staying..]));
    }
}
