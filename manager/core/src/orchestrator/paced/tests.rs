//! The expected pods are those of kube-controller-manager 1.34, except where the manual lists a difference.

use std::time::Duration;

use skep_proto::labels::OBJECT_LABEL;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::{Members, Order, PAUSED, Pace};
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::service::{UpdateConfig, UpdateOrder, UpdateState};
use skep_proto::model::status::TaskPhase;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Availability, NodeState, ServiceId, ServiceMode, ServiceSpec, Task, TaskState, TaskStatus};

use crate::orchestrator::revision;
use crate::reconcile::Env;
use crate::store::{Change, Group};
use crate::world::World;

const DEPLOYMENT: Pace = Pace {
    surge: Amount::Percent(25),
    unavailable: Amount::Percent(25),
    min_ready: Duration::ZERO,
    deadline: Some(Duration::from_secs(600)),
    waits_out_failures: true,
};
const ONE_BY_ONE: Pace = Pace { surge: Amount::Pods(0), unavailable: Amount::Pods(1), deadline: None, ..DEPLOYMENT };

/// A workload whose images are letters. Pods of capital ones become ready by themselves.
struct Workload {
    world: World,
    id: ServiceId,
}

impl Workload {
    fn with(mode: ServiceMode, change: impl FnOnce(&mut ServiceSpec)) -> Self {
        let mut world = World::new().nodes(2);
        world.add_node("m1", |node| {
            node.manager = Some(ManagerMembership { raft_id: 1, address: "192.0.2.1:2377".parse().unwrap() });
            node.description.cluster_version = CLUSTER_VERSION;
        });
        world.agents_run = false;
        let id = world.add_service("web", mode, |spec| {
            spec.task.containers[0].image = "A".into();
            change(spec);
        });
        let mut this = Self { world, id };
        this.after(10);
        this
    }

    fn of(mode: ServiceMode, order: Order) -> Self {
        Self::with(mode, |spec| {
            spec.annotations.labels.insert(OBJECT_LABEL.into(), "Deployment shop/web".into());
            spec.order = Some(order);
        })
    }

    fn deployment(replicas: u64, pace: Pace) -> Self {
        Self::of(ServiceMode::Replicated { replicas }, Order { pace: Some(pace), ..Order::default() })
    }

    fn stateful_set(partition: Option<u32>) -> Self {
        let order = Order { members: Some(Members::Ordered), partition, pace: Some(ONE_BY_ONE), ..Order::default() };
        Self::of(ServiceMode::Replicated { replicas: 3 }, order)
    }

    fn change(&mut self, change: impl FnOnce(&mut ServiceSpec)) -> String {
        self.world.update_service(self.id, |service| {
            service.update_status = None;
            change(&mut service.spec);
        });
        self.after(0)
    }

    fn release(&mut self, image: &str) -> String {
        self.change(|spec| spec.task.containers[0].image = image.into())
    }

    fn pods(&self) -> Vec<Task> {
        let mut all = self.world.tasks(self.id);
        all.retain(|task| task.desired <= TaskState::Running);
        all.sort_by_key(|task| (task.spec.containers[0].image.clone(), task.slot));
        all
    }

    /// The images of the pods after that many seconds.
    fn after(&mut self, seconds: u64) -> String {
        self.world.pass(Duration::from_secs(seconds));
        loop {
            let state = self.world.view();
            let mut reports = self.world.agent_reports();
            if reports.is_empty() {
                return self.pods().iter().map(|task| task.spec.containers[0].image.as_str()).collect();
            }
            for report in &mut reports {
                let Change::Status { task, state: TaskState::Running, .. } = report.changes[0] else { continue };
                let task = state.task(state.row(task).unwrap().id).unwrap();
                let is_good = task.spec.containers[0].image.starts_with(char::is_uppercase);
                *report = Group::of(self.report(&task, is_good));
            }
            self.world.propose(reports);
            self.world.settle();
        }
    }

    fn report(&self, task: &Task, is_ready: bool) -> Change {
        let pod = Some(if is_ready { TaskPhase::Ready } else { TaskPhase::Unready }.into());
        let reached = if is_ready || task.status.state == TaskState::Running || !task.spec.restarts_in_place {
            TaskState::Running
        } else {
            TaskState::Failed
        };
        let state = self.world.view();
        state
            .report_status(
                state.reference(task.id).unwrap(),
                &TaskStatus { pod, ..TaskStatus::new(reached, self.world.now) },
            )
            .unwrap()
    }

    fn set_ready(&mut self, pod: usize, is_ready: bool) -> String {
        self.world.apply(self.report(&self.pods()[pod], is_ready));
        self.after(0)
    }

    fn delete(&mut self, pod: usize) -> String {
        let mut env = Env { now: self.world.now, rng: &mut rand::rng() };
        let group = revision::stop_task(&self.world.view(), self.pods()[pod].id, &mut env);
        self.world.propose(group.into_iter().collect::<Vec<_>>());
        self.after(0)
    }

    fn crash(&mut self, pod: usize) -> String {
        self.world.end(&self.pods()[pod], TaskState::Failed, "exit 1");
        self.after(10)
    }

    fn drain(&mut self, pod: usize) -> String {
        self.world.update_node(self.pods()[pod].node.unwrap(), |node| node.spec.availability = Availability::Drain);
        self.after(0)
    }

    fn state(&self) -> Option<UpdateState> {
        self.world.service(self.id)?.update_status.as_ref().map(|status| status.state)
    }
}

#[test]
fn a_rollout_continues_when_a_crashed_pod_becomes_ready() {
    let mut web = Workload::deployment(3, DEPLOYMENT);
    assert_eq!([web.release("b"), web.crash(3), web.set_ready(3, true)], ["AAAb", "AAAb", "AAbb"]);
    assert_eq!((web.release("C"), web.state()), ("CCC".into(), Some(UpdateState::Completed)));
}

#[test]
fn old_pods_return_with_their_own_spec() {
    let mut web = Workload::deployment(4, DEPLOYMENT);
    assert_eq!(web.release("b"), "AAAbb");
    for pod in 0..5 {
        assert_eq!([web.delete(pod), web.crash(pod)], ["AAAbb"; 2], "pod {pod}");
    }
    assert_eq!(web.drain(0), "AAAbb");
    web.world.update_node(web.pods()[0].node.unwrap(), |node| node.state = NodeState::Down);
    assert_eq!(web.after(0), "AAAbb");
    assert_eq!(web.world.spread(web.id).into_values().collect::<Vec<_>>(), [5]);
}

#[test]
fn a_held_rollout_is_scaled_and_undone_without_losing_its_good_pods() {
    let mut web = Workload::deployment(2, DEPLOYMENT);
    let first = web.pods()[0].id;
    assert_eq!([web.release("b"), web.release("c")], ["AAb", "AAc"]);
    assert_eq!(web.change(|spec| spec.mode = ServiceMode::Replicated { replicas: 3 }), "AAAc");
    assert_eq!((web.release("A"), web.pods()[0].id), ("AAA".into(), first));
}

#[test]
fn a_new_pod_counts_after_it_has_stayed_ready() {
    let mut web = Workload::deployment(2, Pace { min_ready: Duration::from_secs(60), ..DEPLOYMENT });
    assert_eq!([web.release("B"), web.after(50), web.set_ready(2, false), web.set_ready(2, true)], ["AAB"; 4]);
    assert_eq!([web.after(59), web.after(1), web.after(60)], ["AAB", "ABB", "BB"]);
}

#[test]
fn the_deadline_reports_a_rollout_and_does_not_end_it() {
    let mut web = Workload::deployment(1, DEPLOYMENT);
    assert_eq!([web.release("b"), web.after(300), web.crash(1), web.after(289)], ["Ab"; 4]);
    assert_eq!(web.state(), Some(UpdateState::Updating));
    assert_eq!((web.after(1), web.state()), ("Ab".into(), Some(UpdateState::Paused)));
    assert_eq!((web.set_ready(1, true), web.state()), ("b".into(), Some(UpdateState::Completed)));
}

#[test]
fn a_paused_deployment_takes_no_step() {
    let mut web = Workload::deployment(2, DEPLOYMENT);
    web.release("b");
    web.change(|spec| spec.order.as_mut().unwrap().partition = Some(PAUSED));
    assert_eq!([web.set_ready(2, true), web.delete(0), web.after(700)], ["AAb"; 3]);
}

#[test]
fn no_member_is_stopped_while_another_is_unready() {
    let mut db = Workload::stateful_set(None);
    assert_eq!([db.set_ready(0, false), db.release("b"), db.set_ready(0, true)], ["AAA", "AAA", "AAb"]);
    assert_eq!([db.delete(0), db.crash(1), db.drain(0), db.release("C")], ["AAb", "AAb", "AAb", "CCC"]);
}

#[test]
fn a_deleted_member_gets_the_new_spec_only_if_it_was_unready_and_above_the_partition() {
    let mut db = Workload::stateful_set(Some(1));
    assert_eq!([db.set_ready(1, false), db.release("B"), db.delete(1)], ["AAA", "AAA", "ABB"]);
    assert_eq!([db.delete(0), db.set_ready(0, false), db.delete(0)], ["ABB"; 3]);
}

#[test]
fn daemons_that_are_deleted_or_unready_are_replaced_at_once() {
    let mut agent = Workload::of(ServiceMode::Global, Order { pace: Some(ONE_BY_ONE), ..Order::default() });
    assert_eq!([agent.release("b"), agent.delete(0), agent.set_ready(0, false)], ["AAb", "Abb", "bbb"]);
}

#[test]
fn a_node_without_a_daemon_counts_as_unavailable() {
    let mut agent = Workload::of(ServiceMode::Global, Order { pace: Some(ONE_BY_ONE), ..Order::default() });
    assert_eq!(agent.release("b"), "AAb");
    // The only pod that holds the rollout back goes, while a node that lacks one comes.
    let broken = agent.pods()[2].node.unwrap();
    let spare = agent.world.add_node("n3", |node| node.spec.availability = Availability::Drain);
    let state = agent.world.view();
    let set = |id, availability| {
        let mut node = (**state.nodes().get(id).unwrap()).clone();
        node.spec.availability = availability;
        Change::update(&node)
    };
    agent.world.propose(vec![vec![set(broken, Availability::Drain), set(spare, Availability::Active)].into()]);
    assert_eq!([agent.after(0), agent.delete(2)], ["AAb"; 2]);
}

#[test]
fn an_applied_service_keeps_its_spec_through_a_drain_while_its_update_is_paused() {
    let mut web = Workload::with(ServiceMode::Replicated { replicas: 3 }, |spec| {
        spec.task.restarts_in_place = true;
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    assert_eq!((web.release("b"), web.state()), ("AAAb".into(), Some(UpdateState::Paused)));
    let node = web.pods()[2].node;
    assert_eq!(web.drain(2), "AAAb");
    assert_ne!(web.pods()[2].node, node);
}

#[test]
fn a_release_overtakes_one_whose_next_member_is_being_prepared() {
    let mut db = Workload::stateful_set(None);
    assert_eq!(db.release("b"), "AAb");
    db.world.apply(db.report(&db.pods()[2], true));
    db.world.settle();
    assert_eq!(db.release("C"), "CCC");
}

#[test]
fn a_member_stays_if_another_fails_while_its_successor_is_being_prepared() {
    let mut db = Workload::stateful_set(None);
    db.world.update_service(db.id, |service| service.spec.task.containers[0].image = "B".into());
    db.world.settle();
    assert_eq!([db.set_ready(0, false), db.set_ready(0, true)], ["AAA", "BBB"]);
}

#[test]
fn the_surge_of_daemons_counts_nodes_with_two_pods() {
    let pace = Pace { surge: Amount::Pods(1), unavailable: Amount::Pods(0), ..ONE_BY_ONE };
    let mut agent = Workload::of(ServiceMode::Global, Order { pace: Some(pace), ..Order::default() });
    agent.set_ready(0, false);
    assert_eq!([agent.release("b"), agent.release("c"), agent.release("D")], ["AAbb", "AAcc", "DDD"]);
}

#[test]
fn a_stateful_set_shrinks_while_the_members_that_stay_are_ready() {
    let shrink = |db: &mut Workload| db.change(|spec| spec.mode = ServiceMode::Replicated { replicas: 1 });
    let mut db = Workload::stateful_set(None);
    db.set_ready(1, false);
    assert_eq!(shrink(&mut db), "A");

    let mut db = Workload::stateful_set(None);
    db.set_ready(0, false);
    assert_eq!(shrink(&mut db), "AAA");
    // Nothing replaces this member, since it is about to leave.
    db.crash(1);
    assert_eq!(db.set_ready(0, true), "A");
}
