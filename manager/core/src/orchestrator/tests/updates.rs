//! Rolling updates, and what follows their failures.

use super::*;

#[test]
fn an_update_changes_one_task_at_a_time_and_never_runs_two_in_a_slot() {
    let mut world = World::new().nodes(3);
    let id = replicated(&mut world, 4, |_| {});
    world.settle();
    change_args(&mut world, id, "new");
    let version = world.service(id).unwrap().spec_version;
    let mut least = 4;
    for _ in 0..200 {
        let mut groups = world.plans().groups;
        groups.extend(world.agent_reports());
        if groups.is_empty() {
            break;
        }
        world.propose(groups);
        least = least.min(world.running(id).len());
        let mut slots: Vec<u32> = world.running(id).iter().map(|t| t.slot).collect();
        slots.dedup();
        assert_eq!(slots.len(), world.running(id).len(), "one running task a slot");
    }
    assert!(least >= 3, "{least}");
    assert!(world.running(id).iter().all(|t| t.spec_version == version));
    world.pass(Duration::from_secs(5));
    assert_eq!(world.service(id).unwrap().update_status.as_ref().unwrap().state, UpdateState::Completed);
}

#[test]
fn a_start_first_update_never_has_fewer_than_wanted() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { order: UpdateOrder::StartFirst, parallelism: 2, ..UpdateConfig::default() };
    let id = replicated(&mut world, 4, |s| s.update = Some(config));
    world.settle();
    change_args(&mut world, id, "new");
    for _ in 0..200 {
        let mut groups = world.plans().groups;
        groups.extend(world.agent_reports());
        if groups.is_empty() {
            break;
        }
        world.propose(groups);
        assert!(world.running(id).len() >= 4);
    }
    world.pass(Duration::from_secs(6));
    assert_eq!(world.running(id).len(), 4);
    assert_eq!(world.service(id).unwrap().update_status.as_ref().unwrap().state, UpdateState::Completed);
}

#[test]
fn an_update_that_fails_is_paused() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { failure_action: FailureAction::Pause, ..UpdateConfig::default() };
    let id = replicated(&mut world, 4, |s| s.update = Some(config));
    world.settle();
    change_args(&mut world, id, "broken");
    let version = world.service(id).unwrap().spec_version;
    for _ in 0..50 {
        let groups = world.plans().groups;
        world.propose(groups);
        let broken: Vec<_> = world
            .tasks(id)
            .into_iter()
            .filter(|t| t.spec_version == version && t.status.state == TaskState::Assigned)
            .collect();
        for task in broken {
            world.end(&task, TaskState::Rejected, "No such image: image");
        }
        let reports: Vec<_> = world.agent_reports();
        world.propose(reports);
    }
    let service = world.service(id).unwrap();
    assert_eq!(service.update_status.as_ref().unwrap().state, UpdateState::Paused);
    assert!(world.running(id).len() >= 3, "the others keep running");
}

/// Rejects every task of the present spec for 100 rounds.
fn reject_all(world: &mut World, id: ServiceId) {
    let broken = world.service(id).unwrap().spec_version;
    for _ in 0..100 {
        let groups = world.plans().groups;
        world.propose(groups);
        for task in world.tasks(id).into_iter().filter(|t| t.spec_version == broken) {
            if (TaskState::Assigned..=TaskState::Running).contains(&task.status.state) {
                world.end(&task, TaskState::Rejected, "No such image: image");
            }
        }
        let reports: Vec<_> = world.agent_reports();
        world.propose(reports);
    }
}

#[test]
fn an_update_that_fails_is_rolled_back_and_keeps_the_other_tasks() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
    let id = replicated(&mut world, 4, |s| s.update = Some(config));
    world.settle();
    let before: Vec<_> = world.running(id).iter().map(|t| t.id).collect();
    change_args(&mut world, id, "broken");
    reject_all(&mut world, id);
    world.pass(Duration::from_secs(20));
    let service = world.service(id).unwrap();
    let status = service.update_status.as_ref().unwrap();
    assert_eq!((status.state, status.message.as_str()), (UpdateState::RollbackCompleted, "rollback completed"));
    assert!(service.spec.task.containers[0].args.is_empty());
    let kept = world.running(id).iter().filter(|t| before.contains(&t.id)).count();
    assert_eq!((world.running(id).len(), kept), (4, 4));
}

#[test]
fn a_new_task_that_starts_late_and_fails_at_once_fails_the_update() {
    let mut world = World::new().nodes(1);
    let id = replicated(&mut world, 2, |_| {});
    world.settle();
    change_args(&mut world, id, "slow image");
    let version = world.service(id).unwrap().spec_version;
    // The node pulls the image for a minute.
    world.agents_run = false;
    for _ in 0..6 {
        world.pass(Duration::from_secs(10));
    }
    world.agents_run = true;
    let is_new = |t: &&skep_proto::model::Task| t.spec_version == version;
    while !world.running(id).iter().any(|t| is_new(&t)) {
        let mut groups = world.plans().groups;
        groups.extend(world.agent_reports());
        world.propose(groups);
    }
    world.now = world.now.after(Duration::from_secs(1));
    let new = world.running(id).iter().find(is_new).unwrap().clone();
    world.end(&new, TaskState::Failed, "task: non-zero exit (1)");
    world.settle();
    let status = world.service(id).unwrap().update_status.clone().unwrap();
    assert_eq!(status.state, UpdateState::Paused);
    assert_eq!(status.message, format!("update paused due to failure or early termination of task {}", new.id));
}

#[test]
fn while_a_new_task_keeps_failing_no_other_is_updated() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { failure_action: FailureAction::Continue, ..UpdateConfig::default() };
    let id = replicated(&mut world, 4, |s| s.update = Some(config));
    world.settle();
    change_args(&mut world, id, "broken");
    let version = world.service(id).unwrap().spec_version;
    for _ in 0..30 {
        let mut groups = world.plans().groups;
        groups.extend(world.agent_reports());
        world.propose(groups);
        for task in world.running(id).iter().filter(|t| t.spec_version == version) {
            world.end(task, TaskState::Failed, "x");
        }
        world.now = world.now.after(Duration::from_secs(2));
        assert!(world.running(id).len() >= 3);
    }
}

#[test]
fn an_update_that_nodes_reject_stops_no_running_task() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { failure_action: FailureAction::Continue, parallelism: 0, ..UpdateConfig::default() };
    let id = replicated(&mut world, 3, |s| s.update = Some(config));
    world.settle();
    let before: Vec<_> = world.running(id).iter().map(|t| t.id).collect();
    change_args(&mut world, id, "missing image");
    let begin = world.now;
    while world.now.since(begin) < Duration::from_secs(60) {
        reject_all(&mut world, id);
        world.now = world.now.after(Duration::from_secs(1));
        assert_eq!(world.running(id).iter().map(|t| t.id).collect::<Vec<_>>(), before);
    }
    change_args(&mut world, id, "");
    world.settle();
    assert!(world.running(id).iter().all(|t| !before.contains(&t.id)), "the valid spec replaces all tasks");
    assert_eq!(world.running(id).len(), 3);
}

#[test]
fn a_rejected_task_is_replaced_after_the_delay_and_not_before() {
    let mut world = World::new().nodes(1);
    let id = replicated(&mut world, 1, |_| {});
    let mut made = BTreeSet::new();
    let begin = world.now;
    while world.now.since(begin) < Duration::from_secs(9) {
        reject_all(&mut world, id);
        made.extend(world.tasks(id).iter().map(|t| t.id));
        world.now = world.now.after(Duration::from_millis(100));
    }
    assert_eq!(made.len(), 2);
    // A new spec is tried at once.
    change_args(&mut world, id, "right");
    world.settle();
    assert_eq!(world.running(id).len(), 1);
}

#[test]
fn a_start_first_update_that_waited_for_a_node_keeps_the_old_task_until_the_new_one_runs() {
    let mut world = World::new();
    let node = world.add_node("only", |_| {});
    let update = UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() };
    let id = replicated(&mut world, 1, |s| s.update = Some(update));
    world.settle();
    world.update_node(node, |node| node.spec.availability = Availability::Pause);
    change_args(&mut world, id, "new");
    world.settle();
    world.agents_run = false;
    world.update_node(node, |node| node.spec.availability = Availability::Active);
    world.settle();
    let states: Vec<_> = world.tasks(id).iter().map(|task| (task.status.state, task.desired)).collect();
    assert!(states.contains(&(TaskState::Running, TaskState::Running)), "{states:?}");
    assert!(states.contains(&(TaskState::Assigned, TaskState::Running)), "{states:?}");
}

#[test]
fn an_update_uses_the_room_that_the_old_task_leaves() {
    let host_port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(8080),
        mode: PublishMode::Host,
        address: None,
    };
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut world = World::new().nodes(1);
        let id = replicated(&mut world, 1, |s| {
            s.update = Some(UpdateConfig { order, ..UpdateConfig::default() });
            s.endpoint = Some(EndpointSpec { ports: vec![host_port.clone()], ..EndpointSpec::default() });
        });
        world.settle();
        change_args(&mut world, id, "new");
        world.settle();
        let version = world.service(id).unwrap().spec_version;
        assert_eq!(world.running(id).iter().map(|t| t.spec_version).collect::<Vec<_>>(), [version], "{order:?}");
    }
    // The tasks reserve all memory of both nodes, and a node may have one task.
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 2, |s| {
        s.task.resources.reservations = Some(Reservations { memory: 6 << 30, ..Reservations::default() });
        s.task.placement.max_replicas = 1;
    });
    world.settle();
    change_args(&mut world, id, "new");
    world.settle();
    let version = world.service(id).unwrap().spec_version;
    assert!(world.running(id).iter().all(|t| t.spec_version == version));
    assert_eq!(world.spread(id).into_values().collect::<Vec<_>>(), [1, 1]);
}

#[test]
fn an_undone_update_keeps_tasks_that_still_run() {
    let mut world = World::new().nodes(2);
    let id = replicated(&mut world, 2, |_| {});
    world.settle();
    let before: Vec<_> = world.running(id).iter().map(|t| t.id).collect();
    change_args(&mut world, id, "slow image");
    world.agents_run = false;
    world.settle();
    assert_eq!(world.tasks(id).len(), 3, "one new task is being prepared");
    world.update_service(id, |s| s.spec = s.previous.as_ref().unwrap().spec.clone());
    world.agents_run = true;
    world.settle();
    assert_eq!(world.running(id).iter().map(|t| t.id).collect::<Vec<_>>(), before);
}

#[test]
fn a_start_first_update_that_keeps_failing_respects_the_restart_delay() {
    let mut world = World::new().nodes(2);
    let failure_action = FailureAction::Continue;
    let config = UpdateConfig { order: UpdateOrder::StartFirst, failure_action, ..UpdateConfig::default() };
    let id = replicated(&mut world, 1, |s| s.update = Some(config));
    world.settle();
    change_args(&mut world, id, "broken");
    let version = world.service(id).unwrap().spec_version;
    let mut failures = 0;
    let begin = world.now;
    while world.now.since(begin) < Duration::from_secs(21) {
        let mut groups = world.plans().groups;
        groups.extend(world.agent_reports());
        world.propose(groups);
        for task in world.running(id).iter().filter(|t| t.spec_version == version) {
            world.end(task, TaskState::Failed, "x");
            failures += 1;
        }
        world.now = world.now.after(Duration::from_millis(100));
        assert!(world.running(id).iter().any(|t| t.spec_version != version), "the old task keeps running");
    }
    assert!((4..=5).contains(&failures), "{failures} attempts in 21 s with a delay of 5 s");
}

#[test]
fn the_delay_between_two_groups_of_an_update_is_observed() {
    let mut world = World::new().nodes(3);
    let config = UpdateConfig { delay: Duration::from_secs(30), parallelism: 2, ..UpdateConfig::default() };
    let id = replicated(&mut world, 4, |s| s.update = Some(config));
    world.settle();
    change_args(&mut world, id, "new");
    let version = world.service(id).unwrap().spec_version;
    let new = |world: &World| world.running(id).iter().filter(|t| t.spec_version == version).count();
    world.settle();
    assert_eq!(new(&world), 2);
    world.pass(Duration::from_secs(29));
    assert_eq!(new(&world), 2);
    world.pass(Duration::from_secs(2));
    assert_eq!(new(&world), 4);
}
