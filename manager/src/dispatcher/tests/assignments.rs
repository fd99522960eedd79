//! What a node is sent.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_session_begins_with_welcome_managers_and_a_complete_set() {
    let w = World::new().await;
    let address = "10.0.0.9:2377".parse().unwrap();
    let manager = Some(node::ManagerMembership { raft_id: 9, address });
    w.log.put_node(Node { manager, ..node(9) });
    w.log.put_network(network(3));
    w.log.put_service(service(5, &[3], None));
    w.log.add_task(task(1, 5, 1, &[3]));
    let mut agent = w.agent(1).await;
    let welcome = Welcome {
        session: 7,
        heartbeat: Duration::from_secs(2),
        index: 1,
        data_path_port: 4789,
        mesh_removed: false,
        infra: None,
    };
    assert_eq!(agent.next().await, Some(ManagerMessage::Welcome(welcome)));
    let peer = ManagerPeer { node: NodeId(9), address };
    assert_eq!(agent.next().await, Some(ManagerMessage::Managers(vec![peer])));
    let Some(ManagerMessage::Assignments(set)) = agent.next().await else { panic!("no set") };
    assert!(set.complete && set.index == w.log.view().index());
    let mut state = AgentState::default();
    state.apply(&set);
    assert_eq!(state.tasks.keys().copied().collect::<Vec<_>>(), [TaskId(1001)]);
    assert_eq!(state.view.peers.len(), 3);
    assert_eq!(state.view.networks.keys().copied().collect::<Vec<_>>(), [NetworkId(3)]);
    assert_eq!(state.view.services.keys().copied().collect::<Vec<_>>(), [ServiceId(5)]);
    assert_eq!(state.view.endpoints[&TaskId(1001)].name, format!("s5.1.{}", TaskId(1001)));
}

#[tokio::test(start_paused = true)]
async fn a_routing_mesh_created_by_the_operator_is_sent_to_nodes_without_tasks() {
    let w = World::new().await;
    w.log.put_network(network(3));
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    assert_eq!(state.view.ingress(), None);
    let mut mesh = network(4);
    mesh.spec.ingress = true;
    mesh.vni = Some(INGRESS_VNI);
    mesh.spec.driver.options.insert("encrypted".into(), "false".into());
    w.log.put_network(mesh);
    state.apply(&agent.set().await);
    assert!(state.view.ingress().is_some_and(|mesh| !mesh.encrypted), "{:?}", state.view.networks);
    let mut later = w.agent(2).await;
    assert!(later.set().await.changes.iter().any(|change| matches!(change, AssignmentChange::PutNetwork(_))));
    w.log.remove_network(NetworkId(4));
    state.apply(&agent.set().await);
    assert_eq!(state.view.networks.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_differences_are_sent_and_a_spec_is_sent_once() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    let mut agent = w.agent(1).await;
    agent.set().await;
    w.log.add_task(task(1, 5, 1, &[]));
    let first = agent.set().await;
    assert!(matches!(&first.changes[..], [AssignmentChange::PutSpec(_), AssignmentChange::PutTask(_)]), "{first:?}");
    w.log.add_task(task(2, 5, 1, &[]));
    let second = agent.set().await;
    assert!(matches!(&second.changes[..], [AssignmentChange::PutTask(task)] if task.id == TaskId(1002)));
    assert!(!second.complete && second.index > first.index);
    // A task on another node, without a common network, does not concern this node.
    w.log.add_task(task(3, 5, 2, &[]));
    w.log.set_desired(task_id(1), TaskState::Shutdown);
    let third = agent.set().await;
    assert!(matches!(&third.changes[..], [AssignmentChange::PutTask(task)] if task.desired == TaskState::Shutdown));
    w.log.remove_task(task_id(1));
    assert_eq!(agent.set().await.changes, [AssignmentChange::RemoveTask(TaskId(1001))]);
}

#[tokio::test(start_paused = true)]
async fn specs_do_not_accumulate_with_updates_and_a_pruned_one_is_sent_again() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    let update = |number: u64| {
        let mut updated = service(5, &[], None);
        updated.spec.task.force_update = number;
        w.log.put_service(updated);
    };
    // A task on the other node keeps the second spec in the store.
    update(2);
    w.log.add_task(task(3, 5, 2, &[]));
    let second_spec = w.log.task(task_id(3)).spec_version;
    let mut replaced = None;
    for number in (2..100).chain([2]) {
        update(number);
        let id = TaskId(u128::from(number));
        if let Some(old) = replaced.replace(id) {
            w.log.remove_task(old);
        }
        let spec_version = (number == 2).then_some(second_spec);
        w.log.add_task(NewTask { id, spec_version, ..task(2, 5, 1, &[]) });
        state.apply(&agent.set().await);
        assert!(state.tasks.contains_key(&id) && state.specs.len() < 20, "{:?}", state.specs.keys());
    }
    // The first task still has its spec, on both sides.
    w.log.set_desired(task_id(1), TaskState::Shutdown);
    let last = agent.set().await;
    assert!(matches!(&last.changes[..], [AssignmentChange::PutTask(_)]), "{last:?}");
    state.apply(&last);
}

#[tokio::test(start_paused = true)]
async fn a_reused_position_removes_the_former_task() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], None));
    w.log.add_task(task(1, 5, 1, &[]));
    let mut agent = w.agent(1).await;
    agent.set().await;
    let position = w.log.task(task_id(1)).handle;
    w.log.remove_task(task_id(1));
    w.log.add_task(NewTask { id: TaskId(77), ..task(1, 5, 1, &[]) });
    assert_eq!(w.log.task(TaskId(77)).handle, position);
    let set = agent.set().await;
    assert!(
        matches!(&set.changes[..], [AssignmentChange::RemoveTask(TaskId(1001)), AssignmentChange::PutTask(task)] if task.id == TaskId(77)),
        "{set:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn endpoints_are_sent_from_the_first_task_on_a_network_to_the_last() {
    let w = World::new().await;
    w.log.put_network(network(3));
    w.log.put_service(service(5, &[3], None));
    w.log.put_service(service(6, &[3], None));
    w.log.add_task(NewTask { state: TaskState::Running, ..task(1, 5, 2, &[3]) });
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    assert_eq!(state.view, NetworkView { peers: state.view.peers.clone(), ..NetworkView::default() });
    w.log.add_task(task(2, 6, 1, &[3]));
    state.apply(&agent.set().await);
    assert_eq!(state.view.endpoints.keys().copied().collect::<Vec<_>>(), [TaskId(1001), TaskId(1002)]);
    assert!(state.view.endpoints[&TaskId(1001)].serving && !state.view.endpoints[&TaskId(1002)].serving);
    // The other node's task drains, and then ends.
    w.log.set_desired(task_id(1), TaskState::Shutdown);
    state.apply(&agent.set().await);
    assert!(!state.view.endpoints[&TaskId(1001)].serving);
    w.log.set_state(task_id(1), TaskState::Shutdown);
    state.apply(&agent.set().await);
    assert_eq!(state.view.endpoints.keys().copied().collect::<Vec<_>>(), [TaskId(1002)]);
    w.log.set_state(task_id(2), TaskState::Complete);
    state.apply(&agent.set().await);
    assert_eq!((state.view.networks.len(), state.view.services.len(), state.view.endpoints.len()), (0, 0, 0));
    assert_eq!(state.tasks[&TaskId(1002)].observed, TaskState::Complete);
}

#[tokio::test(start_paused = true)]
async fn every_node_receives_published_services_and_the_endpoints_of_their_tasks() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], Some(8080)));
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    assert_eq!(state.view.services[&ServiceId(5)].ports[0].published, Some(8080));
    w.log.add_task(task(1, 5, 2, &[]));
    let mesh: std::net::IpAddr = "100.64.2.5".parse().unwrap();
    w.log.set_state(task_id(1), TaskState::Running);
    w.log.set_mesh(task_id(1), mesh);
    state.apply(&agent.set().await);
    assert_eq!(state.view.endpoints[&TaskId(1001)].mesh, Some(mesh));
    w.log.remove_service(ServiceId(5));
    state.apply(&agent.set().await);
    assert_eq!((state.view.services.len(), state.view.endpoints.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn connections_from_other_nodes_continue_while_tasks_of_a_removed_service_stop() {
    let w = World::new().await;
    w.log.put_service(service(5, &[], Some(8080)));
    let mesh = Some("100.64.0.9".parse().unwrap());
    w.log.add_task(NewTask { state: TaskState::Running, mesh, ..task(1, 5, 2, &[]) });
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    assert!(state.view.endpoints[&TaskId(1001)].serving);
    w.log.put_service(Service { pending_delete: true, ..service(5, &[], Some(8080)) });
    w.log.set_desired(task_id(1), TaskState::Remove);
    while state.view.endpoints.get(&TaskId(1001)).is_some_and(|endpoint| endpoint.serving) {
        state.apply(&agent.set().await);
    }
    assert!(state.view.services.is_empty(), "the port may belong to another service by now");
    assert_eq!(state.view.endpoints[&TaskId(1001)].mesh, mesh);
    w.log.set_state(task_id(1), TaskState::Shutdown);
    state.apply(&agent.set().await);
    assert!(state.view.endpoints.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_removed_service_releases_its_name_while_its_tasks_drain() {
    let w = World::new().await;
    w.log.put_network(network(3));
    w.log.put_service(service(5, &[3], None));
    w.log.add_task(NewTask { state: TaskState::Running, ..task(1, 5, 2, &[3]) });
    w.log.put_service(service(6, &[3], None));
    w.log.add_task(task(2, 6, 1, &[3]));
    let mut agent = w.agent(1).await;
    let mut state = AgentState::default();
    state.apply(&agent.set().await);
    assert_eq!(state.view.services.len(), 2);
    w.log.put_service(Service { pending_delete: true, ..service(5, &[3], None) });
    state.apply(&agent.set().await);
    assert_eq!(state.view.services.keys().copied().collect::<Vec<_>>(), [ServiceId(6)]);
    assert!(state.view.endpoints.contains_key(&TaskId(1001)));
    w.log.set_state(task_id(1), TaskState::Shutdown);
    state.apply(&agent.set().await);
    assert!(!state.view.endpoints.contains_key(&TaskId(1001)));
}
