//! The machines of a scenario. Each runs the real agent's workers, which get their assignments straight from the state.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_agent::executor::Cause;
use skep_agent::executor::files::Files;
use skep_agent::reports::Reports;
use skep_agent::state::OpenedState;
use skep_agent::state::assignment_set::AssignmentSet;
use skep_agent::state::desired::Desired;
use skep_agent::task::Tasks;
use skep_agent::task::worker::Deps;
use skep_core::assignments::{TaskFacts, derive, stored};
use skep_core::store::{Group, State};
use skep_operations::Surveys;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::node::{ManagerMembership, WireGuard};
use skep_proto::model::session::{AssignmentChange, Assignments, StatusReport};
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::model::task::Platform;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{ContainerSpec, NodeId, NodeRole, NodeState};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::containers::Engine;
use crate::disks::Disk;
use crate::program::Programs;

/// Three missed heartbeats and a probe (`docs/reference/faults.md`).
const UNTIL_DOWN: Duration = Duration::from_millis(7500);

pub struct Machines {
    pub all: Vec<Machine>,
    pub programs: Arc<Mutex<Programs>>,
}

pub struct Machine {
    pub name: String,
    pub id: NodeId,
    pub engine: Arc<Engine>,
    pub disk: Mutex<Disk>,
    cluster: Arc<Cluster>,
    power: Mutex<Power>,
}

/// What runs for a machine ends when this is replaced.
struct Power {
    is_on: bool,
    _tasks: JoinSet<()>,
}

impl Machines {
    /// Those whose name begins with `m` are managers.
    pub fn start(names: &[&str], cluster: &Arc<Cluster>) -> Self {
        let programs = Arc::<Mutex<Programs>>::default();
        let machine = |(name, number): (&&str, u8)| {
            let id = join(name, number, cluster);
            let engine = Engine::new(id, Arc::clone(cluster), Arc::clone(&programs));
            let power = Mutex::new(Power { is_on: false, _tasks: JoinSet::new() });
            Machine {
                name: (*name).to_owned(),
                id,
                engine,
                disk: Mutex::default(),
                cluster: Arc::clone(cluster),
                power,
            }
        };
        let all: Vec<_> = names.iter().zip(1..).map(machine).collect();
        all.iter().for_each(Machine::boot);
        Self { all, programs }
    }

    pub fn named(&self, name: &str) -> anyhow::Result<&Machine> {
        self.all.iter().find(|one| one.name == name).ok_or_else(|| anyhow::anyhow!("no node is named {name}"))
    }
}

fn join(name: &str, number: u8, cluster: &Cluster) -> NodeId {
    let address = IpAddr::from([192, 0, 2, number]);
    let plugins = [("Network", "overlay"), ("Network", "bridge"), ("Volume", "local"), ("Log", "json-file")];
    cluster.change(|world| {
        world.add_node(name, |node| {
            if name.starts_with('m') {
                node.spec.role = NodeRole::Manager;
                node.manager = Some(ManagerMembership { raft_id: number.into(), address: (address, 2377).into() });
            }
            node.address = Some(address);
            let own = &mut node.description;
            own.platform = Platform { architecture: "x86_64".into(), os: "linux".into() };
            own.plugins = plugins.map(|(kind, name)| (kind.to_owned(), name.to_owned())).into();
            own.wireguard = Some(WireGuard { port: 51820, key: [number; 32], next: None });
            own.data_path = vec![address];
            own.cluster_version = CLUSTER_VERSION;
        })
    })
}

impl Machine {
    pub fn is_on(&self) -> bool {
        self.power.lock().is_on
    }

    pub fn boot(&self) {
        let OpenedState { state, loaded, writer } = skep_agent::state::forgotten();
        let reports = Arc::new(Reports::new(state.clone(), []));
        let desired =
            Arc::new(Desired::new(AssignmentSet::from(&loaded), state, Arc::clone(&reports), Files::default()));
        let cluster = Arc::clone(&self.cluster);
        let executor = self.engine.clone();
        let clock = Arc::new(move || cluster.now());
        let deps = Arc::new(Deps { node: self.id, executor, clock, reports, desired });
        let mut tasks = JoinSet::new();
        tasks.spawn(writer.run());
        tasks.spawn(Tasks::new(Arc::clone(&deps), []).run(CancellationToken::new()));
        tasks.spawn(keep_session(Arc::clone(&self.cluster), deps));
        *self.power.lock() = Power { is_on: true, _tasks: tasks };
        set_state(&self.cluster, self.id, NodeState::Ready, "");
    }

    pub fn lose_power(&self) {
        let cluster = Arc::clone(&self.cluster);
        let id = self.id;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            tokio::time::sleep(UNTIL_DOWN).await;
            set_state(&cluster, id, NodeState::Down, "heartbeat failure");
        });
        *self.power.lock() = Power { is_on: false, _tasks: tasks };
        self.engine.end_all(None, 255, Cause::Reboot);
    }
}

fn set_state(cluster: &Cluster, id: NodeId, state: NodeState, message: &str) {
    cluster.change(|world| {
        world.update_node(id, |node| {
            node.state = state;
            node.message = message.into();
        })
    });
}

async fn keep_session(cluster: Arc<Cluster>, agent: Arc<Deps>) {
    let mut settled = cluster.settled.subscribe();
    let mut sent = Vec::new();
    loop {
        tokio::select! {
            biased;
            batch = agent.reports.next() => record(&cluster, &batch),
            Ok(()) = settled.changed() => {
                let state = Arc::clone(&settled.borrow_and_update());
                let changes = assignments(&state, agent.node);
                if changes != sent {
                    sent.clone_from(&changes);
                    let set = Assignments { index: state.index(), complete: true, changes, ..Assignments::default() };
                    let revision = agent.desired.apply(set).await.expect("the agent takes a complete set");
                    agent.desired.applied_to_network(revision, &agent.desired.view());
                }
            }
        }
    }
}

fn record(cluster: &Cluster, batch: &[StatusReport]) {
    cluster.change(|world| {
        let state = world.view();
        let changes =
            batch.iter().filter_map(|report| state.report_status(state.reference(report.task)?, &report.status));
        let groups: Vec<_> = changes.map(Group::of).collect();
        if !groups.is_empty() {
            world.propose(groups);
        }
    });
}

/// The node's tasks, and the endpoints by which its workers judge other tasks. There is no network, and the
/// [disks](crate::disks) read their orders themselves.
fn assignments(state: &State, node: NodeId) -> Vec<AssignmentChange> {
    let mut changes = vec![AssignmentChange::SetVolumes(Box::default())];
    let own = TaskFacts::on_node(state, node);
    for task in own.iter().filter_map(|task| derive::assigned(state, task, node)) {
        changes.extend(stored::spec(state, task.spec).map(AssignmentChange::PutSpec));
        changes.push(AssignmentChange::PutTask(task));
    }
    if own.is_empty() {
        return changes;
    }
    for service in state.services().values() {
        changes.push(AssignmentChange::PutService(derive::service_view(service, &[].into())));
        for task in TaskFacts::of_service(state, service.id) {
            let Some(mut endpoint) = derive::endpoint(state, &task, false) else { continue };
            endpoint.serving &= state.is_ready(task.handle);
            changes.push(AssignmentChange::PutEndpoint(endpoint));
        }
    }
    changes
}

#[async_trait]
impl Surveys for Machines {
    async fn survey(&self, nodes: Vec<NodeId>, query: &SurveyQuery) -> BTreeMap<NodeId, Survey> {
        let asked = self.all.iter().filter(|one| nodes.contains(&one.id) && one.is_on());
        asked
            .map(|one| {
                (
                    one.id,
                    Survey {
                        listening: one.engine.listening(),
                        answered: one.engine.answered(&query.pages),
                        ..Survey::default()
                    },
                )
            })
            .collect()
    }

    async fn image_volumes(&self, reference: &str, _: Option<RegistryAuth>) -> Option<Vec<String>> {
        let program = self.programs.lock().of(&ContainerSpec { image: reference.into(), ..ContainerSpec::default() });
        (!program.is_missing).then_some(program.volumes)
    }
}
