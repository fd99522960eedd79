use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::secret::SecretData;
use skep_proto::model::session::{
    AssignedFile, AssignmentChange, Assignments, FileContent, FileId, ManagerPeer, Position,
};
use skep_proto::model::view::{EndpointView, OverlayNetwork, Peer};
use skep_proto::model::{NetworkId, NodeId, SecretId, ServiceId, TaskId, TaskState};

use super::assignment_set::{AssignmentSet, RefusedSet};
use super::*;
use crate::task::step::Goal;
use crate::test_support::{address, database, report, spec, task};

fn set(index: u64, complete: bool, changes: Vec<AssignmentChange>) -> Assignments {
    Assignments { index, complete, changes, ..Assignments::default() }
}

fn put(id: u128) -> AssignmentChange {
    AssignmentChange::PutTask(task(id, TaskState::Running))
}

fn put_spec() -> AssignmentChange {
    AssignmentChange::PutSpec(spec())
}

fn peer(id: u128) -> AssignmentChange {
    AssignmentChange::PutPeer(Peer {
        node: NodeId(id),
        index: 1,
        data_path: vec![address(1).ip()],
        wireguard: None,
        ipv4_only: false,
        serves_api: false,
        boot: 0,
    })
}

/// The assignments after `sets`, in memory and as another process reads them.
async fn after(sets: Vec<Assignments>) -> (AssignmentSet, AssignmentSet) {
    let database = database();
    let OpenedState { state, loaded, writer } =
        with_database(Arc::clone(&database), "memory", Workers::INLINE).unwrap();
    tokio::spawn(writer.run());
    let mut assigned = AssignmentSet::from(&loaded);
    for set in sets {
        let writes = assigned.apply(set).unwrap();
        state.write(writes).await.unwrap();
    }
    // Orders for volumes and the gateway are never stored.
    (AssignmentSet { volumes: None, gateway: None, ..assigned }, AssignmentSet::from(&load::load(&database).unwrap()))
}

#[tokio::test]
async fn a_restart_finds_the_assignments() {
    let steps = [
        set(3, true, vec![put_spec(), put(1), put(2), peer(1), peer(2)]),
        set(4, false, vec![AssignmentChange::RemoveTask(TaskId(1)), AssignmentChange::RemovePeer(NodeId(1)), put(3)]),
        set(5, true, vec![put_spec(), put(3), peer(4)]),
    ];
    for count in 0..=steps.len() {
        let (assigned, restored) = after(steps[..count].to_vec()).await;
        assert_eq!(assigned, restored, "after {count} sets");
    }
}

#[tokio::test]
async fn a_complete_set_keeps_the_endpoints_at_current_positions_and_their_nodes() {
    let endpoint = |id| {
        AssignmentChange::PutEndpoint(EndpointView {
            task: TaskId(id),
            service: Some(ServiceId(id)),
            node: NodeId(id),
            name: "web.1".into(),
            addresses: Vec::new(),
            mesh: None,
            serving: true,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        })
    };
    let at = |id, digest| Position { service: ServiceId(id), digest };
    let first = set(3, true, vec![peer(1), peer(2), endpoint(1), endpoint(2)]);
    let first = Assignments { positions: vec![at(1, 11), at(2, 22)], ..first };
    let resumed = |kept| Assignments { kept: vec![kept], ..set(4, true, vec![peer(3)]) };
    let (mut assigned, restored) = after(vec![first, resumed(at(1, 11))]).await;
    assert_eq!(assigned.view.endpoints.keys().copied().collect::<Vec<_>>(), [TaskId(1)]);
    assert_eq!(assigned.view.peers.keys().copied().collect::<Vec<_>>(), [NodeId(1), NodeId(3)]);
    assert_eq!(assigned.positions, [(ServiceId(1), 11)].into());
    assert_eq!(assigned.view, restored.view);
    for lacking in [at(1, 12), at(2, 22)] {
        assert_eq!(assigned.apply(resumed(lacking)), Err(RefusedSet::Part));
    }
}

fn changes() -> impl Strategy<Value = Vec<AssignmentChange>> {
    let network = |id| {
        AssignmentChange::PutNetwork(OverlayNetwork {
            id: NetworkId(id),
            name: "web".into(),
            vni: 4097,
            subnets: Vec::new(),
            internal: false,
            encrypted: false,
            mtu: None,
            port: 0,
        })
    };
    let change = prop_oneof![
        (0..4u128).prop_map(put),
        (0..4u128).prop_map(|id| AssignmentChange::RemoveTask(TaskId(id))),
        (0..4u128).prop_map(peer),
        (0..4u128).prop_map(|id| AssignmentChange::RemovePeer(NodeId(id))),
        (0..4u128).prop_map(network),
        (0..4u128).prop_map(|id| AssignmentChange::RemoveNetwork(NetworkId(id))),
    ];
    prop::collection::vec(change, 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn disk_and_memory_agree_after_every_change(
        sets in prop::collection::vec((any::<bool>(), changes()), 1..6),
        forgotten in 0..4u128,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let database = database();
            let OpenedState { state, loaded, writer } =
                with_database(Arc::clone(&database), "memory", Workers::INLINE).unwrap();
            tokio::spawn(writer.run());
            let mut assigned = AssignmentSet::from(&loaded);
            for (index, (complete, changes)) in (1..).zip(sets) {
                let changes = std::iter::once(put_spec()).chain(changes).collect();
                state.write(assigned.apply(set(index, complete, changes)).unwrap()).await.unwrap();
                state.write(assigned.forget(TaskId(forgotten))).await.unwrap();
                state.write(assigned.drop_unused_specs()).await.unwrap();
                assigned.volumes = None;
assigned.gateway = None;
                prop_assert_eq!(&assigned, &AssignmentSet::from(&load::load(&database).unwrap()));
            }
            Ok(())
        })?;
    }
}

#[tokio::test]
async fn a_complete_message_replaces_everything_but_tasks_stay_until_they_are_removed() {
    let (mut assigned, _) = after(vec![
        set(3, true, vec![put_spec(), put(1), put(2), peer(1)]),
        set(4, true, vec![put_spec(), put(2), peer(2)]),
    ])
    .await;
    let gone: BTreeMap<_, _> = assigned.tasks.iter().map(|(id, task)| (id.0, task.gone)).collect();
    assert_eq!(gone, [(1, true), (2, false)].into());
    assert_eq!(assigned.view.peers.keys().collect::<Vec<_>>(), [&NodeId(2)]);
    assert!(assigned.forget(TaskId(2)).is_empty());
    assert!(!assigned.forget(TaskId(1)).is_empty());
    assert_eq!(assigned.tasks.keys().collect::<Vec<_>>(), [&TaskId(2)]);
}

#[test]
fn a_refused_message_changes_nothing() {
    let mut assigned = AssignmentSet::default();
    assigned.apply(set(5, true, vec![put_spec(), put(1)])).unwrap();
    let before = assigned.clone();
    assert_eq!(assigned.apply(set(4, true, vec![])), Err(RefusedSet::Behind { found: 4, seen: 5 }));
    let mut stranger = task(2, TaskState::Running);
    stranger.spec.version = 9;
    let refused = assigned.apply(set(6, true, vec![AssignmentChange::PutTask(stranger)]));
    assert_eq!(refused, Err(RefusedSet::UnknownSpec { task: TaskId(2) }));
    assigned.incomplete = true;
    assert_eq!(assigned.apply(set(6, false, vec![put(3)])), Err(RefusedSet::Part));
    assigned.incomplete = false;
    assert_eq!(assigned, before);
}

#[test]
fn an_unused_spec_is_dropped_at_the_next_session() {
    let mut assigned = AssignmentSet::default();
    assigned.apply(set(5, true, vec![put_spec()])).unwrap();
    assigned.apply(set(6, false, vec![put(1)])).unwrap();
    assert!(assigned.drop_unused_specs().is_empty());
    assigned.apply(set(7, false, vec![AssignmentChange::RemoveTask(TaskId(1))])).unwrap();
    assigned.forget(TaskId(1));
    assert_eq!(assigned.drop_unused_specs(), [Write::delete_spec(spec().key)]);
}

#[tokio::test]
async fn pruning_drops_unused_specs_and_keeps_those_of_tasks_that_are_being_removed() {
    let mut unused = (*spec()).clone();
    unused.key.version += 1;
    let first = set(5, true, vec![put_spec(), put(1), AssignmentChange::PutSpec(Arc::new(unused))]);
    let second = set(6, false, vec![AssignmentChange::RemoveTask(TaskId(1))]);
    assert_eq!(after(vec![first.clone(), second.clone()]).await.0.specs.len(), 2);
    let (assigned, restored) = after(vec![first, Assignments { prune_specs: true, ..second }]).await;
    assert_eq!(assigned.specs, [(spec().key, spec())].into());
    assert_eq!(assigned, restored);
}

#[tokio::test]
async fn a_confirmed_status_is_deleted_and_a_newer_one_is_kept() {
    let database = database();
    let OpenedState { state, writer, .. } = with_database(Arc::clone(&database), "memory", Workers::INLINE).unwrap();
    tokio::spawn(writer.run());
    let forget = Write::ForgetStatus { task: TaskId(1), up_to: TaskState::Running };
    state.write(vec![Write::status(&report(1, TaskState::Failed)), forget.clone()]).await.unwrap();
    assert_eq!(load::load(&database).unwrap().statuses.len(), 1);
    state.write(vec![Write::status(&report(1, TaskState::Running)), forget]).await.unwrap();
    assert!(load::load(&database).unwrap().statuses.is_empty());
}

#[tokio::test]
async fn a_file_is_read_back_and_a_later_format_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("agent.redb");
    let manager = ManagerPeer { node: NodeId(1), address: address(1) };
    let OpenedState { state, writer, .. } = open(&path, Workers::Threads).unwrap();
    let running = tokio::spawn(writer.run());
    state.write(vec![Write::manager(&manager), Write::number("index", 9)]).await.unwrap();
    drop(state);
    running.await.unwrap();

    let OpenedState { state, loaded, writer } = open(&path, Workers::Threads).unwrap();
    assert_eq!((loaded.index, loaded.managers), (9, vec![manager]));
    let running = tokio::spawn(writer.run());
    state.write(vec![Write::number("format", FORMAT + 1)]).await.unwrap();
    drop(state);
    running.await.unwrap();
    assert!(matches!(open(&path, Workers::Threads).map(|_| ()), Err(StateError::Format { found: 2, .. })));
}

#[tokio::test]
async fn after_a_damaged_row_all_assignments_are_requested() {
    let database = database();
    let damage = Write::Put { table: Table::Tasks, key: vec![1; 16], value: bytes::Bytes::from_static(b"\0garbage") };
    write::commit(&database, &[Write::number("index", 9), damage]).unwrap();
    let loaded = load::load(&database).unwrap();
    assert_eq!((loaded.index, loaded.incomplete, loaded.tasks.len()), (9, true, 0));
}

#[test]
fn secrets_and_configs_are_in_memory_and_never_written() {
    let id = FileId::Secret(SecretId(3));
    let content = FileContent { data: SecretData("hush".into()), template: false };
    let put_file = AssignmentChange::PutFile(AssignedFile { id, content: Some(content.clone()) });
    let mut with = AssignmentSet::default();
    let mut without = AssignmentSet::default();
    let plain = without.apply(set(1, true, vec![put_spec(), put(1)])).unwrap();
    assert_eq!(with.apply(set(1, true, vec![put_spec(), put(1), put_file])).unwrap(), plain);
    assert_eq!(*with.files, [(id, Some(content))].into());
    with.apply(set(2, false, vec![AssignmentChange::RemoveFile(id)])).unwrap();
    assert_eq!(with.files, without.files);
}

#[tokio::test(start_paused = true)]
async fn background_writes_wait_for_an_awaited_one_but_not_for_long() {
    let OpenedState { state, mut writer, .. } = forgotten();
    let began = Instant::now();
    state.write_later(Vec::new());
    let awaited = async {
        tokio::time::sleep(LINGER / 2).await;
        state.write(Vec::new()).await
    };
    let (count, _) = tokio::join!(async { writer.collect().await.unwrap().len() }, awaited);
    assert_eq!((count, began.elapsed()), (2, LINGER / 2));

    let began = Instant::now();
    state.write_later(Vec::new());
    assert_eq!((writer.collect().await.unwrap().len(), began.elapsed()), (1, LINGER));
}

#[test]
fn a_task_waits_for_an_unknown_one_that_still_writes_to_its_volume() {
    let data = Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    };
    for (mounts, meanwhile) in [(vec![data], Goal::Ready), (Vec::new(), Goal::Running)] {
        let mut spec = spec();
        let mut assigned = AssignmentSet::default();
        Arc::make_mut(&mut spec).task.containers[0].mounts = mounts;
        for id in [1, 2] {
            assigned.apply(set(id, true, vec![AssignmentChange::PutSpec(Arc::clone(&spec)), put(id.into())])).unwrap();
        }
        assert_eq!(assigned.goals(), [(TaskId(1), Goal::Gone), (TaskId(2), meanwhile)]);
        assigned.forget(TaskId(1));
        assert_eq!(assigned.goals(), [(TaskId(2), Goal::Running)]);
    }
}
