use std::time::Duration;

use skep_backend::state::Rollout;
use skep_operations::listeners::DeadRoute;
use skep_proto::model::NodeId;
use skep_proto::model::service::{UpdateState, UpdateStatus};
use skep_proto::model::stack::release::Cause;
use skep_proto::model::survey::FoundContainer;

use super::*;
use crate::fake::{Fake, STACK};

/// The image `crashes` is in a loop from the next [`pass`] on, `waits` has no node, and `db:2` runs.
fn cluster(first: &str) -> Fake {
    let mut fake = Fake::default();
    let unready = Rollout { wanted: 1, ..Rollout::default() };
    let runs = Rollout { ready: 1, has_started: true, ..unready };
    fake.rollouts = [("crashes", unready), ("waits", unready), ("db:1", runs), ("db:2", runs)].into();
    apply(&mut fake, first);
    pass(&mut fake, 100);
    fake
}

/// `services` is like `web=x:1 db=db:1`. Those with an image `db` share a volume.
fn apply(fake: &mut Fake, services: &str) -> crate::Answer {
    let service = |text: &str| {
        let (name, image) = text.split_once('=').unwrap();
        let volume = if image.starts_with("db") { "'data:/d'" } else { "" };
        format!("{name}: {{image: '{image}', restart: always, volumes: [{volume}]}}")
    };
    let answer = fake.apply(&format!(
        "services: {{{}}}\nvolumes: {{data: }}",
        Vec::from_iter(services.split(' ').map(service)).join(", ")
    ));
    assert_eq!((&answer.refusals[..], &answer.plan.drift[..]), (&[][..], &[][..]));
    answer
}

fn pass(fake: &mut Fake, seconds: u64) {
    fake.now = fake.now.after(Duration::from_secs(seconds));
    fake.rollouts.get_mut("crashes").unwrap().looping_at = Some(fake.now);
    fake.settle();
    fake.now = fake.now.after(Duration::from_secs(1));
}

fn running(fake: &Fake) -> String {
    let all = fake.services.iter().map(|(name, one)| format!("{}={}", &name[5..], one.spec.task.containers[0].image));
    Vec::from_iter(all).join(" ")
}

fn states(fake: &Fake) -> Vec<&'static str> {
    fake.history().revisions.iter().map(|revision| revision.state.as_ref().unwrap().word()).collect()
}

fn failure(fake: &Fake) -> Failure {
    StoredRelease::all(fake, STACK).pop().unwrap().release.state.failure().unwrap().clone()
}

#[test]
fn a_crash_loop_undoes_the_release_and_the_same_files_try_all_of_it_again() {
    let mut fake = cluster("old=x:1 web=x:1");
    for _ in 0..2 {
        apply(&mut fake, "web=x:2 worker=crashes");
        assert_eq!((&*running(&fake), states(&fake)), ("web=x:2 worker=crashes", vec!["applied", "in progress"]));
        pass(&mut fake, 10);
        assert_eq!((&*running(&fake), states(&fake)), ("old=x:1 web=x:1", vec!["applied", "failed, undone"]));
    }
    assert_eq!(
        failure(&fake).outcome(STACK),
        ["back at the earlier version: demo_old, demo_web", "removed again: demo_worker"]
    );
    apply(&mut fake, "web=x:3");
    fake.roll_back(None);
    assert_eq!(running(&fake), "old=x:1 web=x:1", "a rollback skips the failed revision");
    assert_eq!(fake.documents(&Kind::Undo.prefix()), []);
}

#[test]
fn a_database_that_runs_is_not_downgraded() {
    for (failing, expected, kept) in [
        ("db=db:2 web=crashes", "db=db:2 web=x:1", "demo_db"),
        ("pg=db:2 web=crashes", "pg=db:2 web=x:1", "demo_pg"),
        ("cache=x:1 db=db:2 web=crashes", "cache=x:1 db=db:2 web=x:1", "demo_cachedemo_db"),
        ("new=crashes web=db:1", "web=db:1", "demo_web"),
        ("pg=db:1 web=crashes", "pg=db:1 web=x:1", "demo_pg"),
    ] {
        let mut fake = cluster("db=db:1 web=x:1");
        apply(&mut fake, failing);
        pass(&mut fake, 10);
        assert_eq!((&*running(&fake), &*String::from_iter(failure(&fake).undo.kept)), (expected, kept));
    }
}

#[test]
fn a_return_to_what_another_failed_release_has_left_is_no_manual_change() {
    let mut fake = cluster("db=db:1 web=x:1");
    for failing in ["db=db:2 web=crashes", "pg=crashes web=x:1"] {
        apply(&mut fake, failing);
        pass(&mut fake, 10);
        assert_eq!(running(&fake), "db=db:2 web=x:1");
    }
    apply(&mut fake, "db=db:1 web=x:1");
    assert_eq!(running(&fake), "db=db:1 web=x:1");
}

#[test]
fn crashes_beside_a_database_that_has_just_started_are_no_verdict() {
    let mut fake = cluster("web=x:1");
    fake.rollouts.get_mut("db:1").unwrap().ready_at = fake.now;
    apply(&mut fake, "app=crashes db=db:1 web=x:1");
    pass(&mut fake, 40);
    assert_eq!(states(&fake), ["applied", "in progress"]);
    pass(&mut fake, 40);
    assert_eq!((&*running(&fake), states(&fake)), ("db=db:1 web=x:1", vec!["applied", "failed, partly undone"]));
}

#[test]
fn in_a_stack_with_data_only_the_service_that_fails_returns() {
    let mut fake = cluster("db=db:1 old=x:1 search=x:1 web=x:1");
    apply(&mut fake, "db=db:1 old=x:1 search=crashes web=x:2");
    pass(&mut fake, 10);
    assert_eq!(running(&fake), "db=db:1 old=x:1 search=x:1 web=x:2");
    let expected = [
        "back at the earlier version: demo_search",
        "left at the new version: demo_web",
        "`skep stack rollback demo` returns all services to the earlier version, but not their data",
    ];
    assert_eq!(failure(&fake).outcome(STACK), expected);
    fake.roll_back(None);
    assert_eq!(running(&fake), "db=db:1 old=x:1 search=x:1 web=x:1");
}

#[test]
fn the_verdict_names_a_service_whose_new_version_has_not_started() {
    let mut fake = cluster("db=db:1 front=x:1 search=x:1");
    apply(&mut fake, "db=db:1 front=waits search=crashes");
    pass(&mut fake, 10);
    assert_eq!(failure(&fake).outcome(STACK)[1], "still waiting to start the new version: demo_front");
}

#[test]
fn a_service_with_data_that_has_started_returns_only_if_it_keeps_ending() {
    let unready = Rollout { wanted: 1, has_started: true, ..Rollout::default() };
    for (rollout, expected) in [
        (Rollout { may_be_converting: true, ..unready }, "db=db:2 web=x:2"),
        // Its node is lost.
        (unready, "db=db:2 web=x:2"),
        (Rollout { has_started: false, ..unready }, "db=db:1 web=x:2"),
        (Rollout { has_given_up: true, ..unready }, "db=db:1 web=x:2"),
    ] {
        let mut fake = cluster("db=db:1 web=x:1");
        fake.rollouts.insert("db:2", rollout);
        apply(&mut fake, "db=db:2 web=x:2");
        pass(&mut fake, 700);
        assert_eq!((&*running(&fake), &*failure(&fake).service), (expected, "demo_db"), "{rollout:?}");
    }
}

#[test]
fn a_service_that_waits_for_a_failed_migration_returns_before_its_own_update_has_failed() {
    let mut fake = cluster("db=db:1 web=x:1");
    let file = |migrate: &str, web: &str| {
        format!(
            "services: {{db: {{image: 'db:1', restart: always, volumes: ['data:/d']}}, \
             migrate: {{image: '{migrate}', restart: 'no'}}, \
             web: {{image: '{web}', restart: always, \
             depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}}}\nvolumes: {{data: }}"
        )
    };
    fake.apply(&file("x:1", "x:1"));
    pass(&mut fake, 100);
    fake.rollouts.get_mut("crashes").unwrap().has_given_up = true;
    fake.apply(&file("crashes", "waits"));
    pass(&mut fake, 10);
    assert!(running(&fake).ends_with("web=x:1"), "{}", running(&fake));
    assert_eq!(failure(&fake).outcome(STACK), ["back at the earlier version: demo_web"]);
}

#[test]
fn a_failed_one_off_undoes_nothing_unless_a_service_waits_for_it() {
    for (condition, expected, state) in [
        ("service_started", "seed=waits web=x:2", "applied, a one-off failed"),
        ("service_completed_successfully", "web=x:1", "failed"),
    ] {
        let mut fake = cluster("web=x:1");
        fake.rollouts.get_mut("waits").unwrap().has_given_up = true;
        fake.apply(&format!(
            "services: {{seed: {{image: waits, restart: 'no', deploy: {{update_config: {{failure_action: rollback}}}}}}, \
             web: {{image: 'x:2', depends_on: {{seed: {{condition: {condition}}}}}}}}}"
        ));
        pass(&mut fake, 10);
        assert_eq!(running(&fake), expected);
        assert!(states(&fake)[1].starts_with(state), "{:?}", states(&fake));
        assert_eq!(fake.history().revisions[1].failed, state == "failed", "a rollback may return to it");
    }
}

#[test]
fn a_new_service_without_restarts_is_a_one_off_unless_it_is_a_renamed_one() {
    for (command, expected) in [("seed", "new=x:2"), ("work", "worker=x:1")] {
        let mut fake = cluster("worker=x:0");
        let runs = Rollout { wanted: 1, ready: 1, has_started: true, ..Rollout::default() };
        fake.rollouts.extend([("x:1", runs), ("x:2", Rollout { ready: 0, has_given_up: true, ..runs })]);
        fake.apply("services: {worker: {image: 'x:1', command: work}}");
        pass(&mut fake, 100);
        fake.apply(&format!("services: {{new: {{image: 'x:2', command: {command}}}}}"));
        pass(&mut fake, 10);
        assert_eq!(running(&fake), expected);
    }
}

#[test]
fn a_service_in_the_network_of_a_changed_one_is_judged_with_it() {
    let file = |vpn: &str| {
        format!(
            "services: {{vpn: {{image: '{vpn}'}}, torrent: {{image: 'x:1', restart: always, network_mode: 'service:vpn'}}}}"
        )
    };
    let mut fake = cluster("vpn=x:0");
    fake.apply(&file("x:2"));
    pass(&mut fake, 100);
    fake.rollouts.insert("x:1", Rollout { wanted: 1, has_given_up: true, ..Rollout::default() });
    fake.apply(&file("x:3"));
    pass(&mut fake, 10);
    assert_eq!((&*running(&fake), &*failure(&fake).service), ("torrent=x:1 vpn=x:2", "demo_torrent"));
}

#[test]
fn a_newer_release_takes_over_and_returns_to_what_last_served() {
    let mut fake = cluster("api=x:1 web=x:1");
    apply(&mut fake, "api=x:2 web=waits");
    assert_eq!(apply(&mut fake, "api=x:2 web=waits").accepted.unwrap().release, Some(2), "the same files only watch");
    apply(&mut fake, "api=x:2 web=crashes");
    pass(&mut fake, 10);
    assert_eq!((&*running(&fake), states(&fake)), ("api=x:1 web=x:1", vec!["applied", "superseded", "failed, undone"]));
    assert!(fake.history().revisions[1].failed);
}

#[test]
fn with_data_a_newer_release_returns_no_further_than_to_what_has_worked() {
    let mut fake = cluster("api=x:1 db=db:1 web=x:1");
    apply(&mut fake, "api=x:2 db=db:1 web=waits");
    apply(&mut fake, "api=crashes db=db:1 web=x:3");
    pass(&mut fake, 10);
    assert_eq!(running(&fake), "api=x:2 db=db:1 web=x:3");
}

#[test]
fn other_files_of_the_stack_are_released_beside_it() {
    let mut fake = cluster("web=x:1");
    apply(&mut fake, "web=waits");
    fake.run(fake.request_of("other.yml", "services: {other: {image: 'x:1'}}"));
    assert_eq!(states(&fake), ["applied", "in progress", "applied"]);
    pass(&mut fake, 700);
    assert_eq!(running(&fake), "other=x:1 web=x:1");
    apply(&mut fake, "web=waits");
    assert_eq!(running(&fake), "other=x:1 web=waits");
}

#[test]
fn only_a_release_that_nothing_works_on_stalls() {
    let mut fake = cluster("web=x:1");
    fake.rollouts.get_mut("waits").unwrap().is_busy = true;
    apply(&mut fake, "web=waits");
    pass(&mut fake, 7000);
    assert_eq!(states(&fake), ["applied", "in progress"]);
    fake.rollouts.get_mut("waits").unwrap().is_busy = false;
    pass(&mut fake, 1);
    assert_eq!(failure(&fake).cause, Cause::Stalled);
}

#[test]
fn nothing_returns_where_the_file_says_so_or_the_stack_is_being_removed() {
    let mut fake = cluster("api=x:1 web=x:1");
    fake.apply(
        "services: {api: {image: 'x:2'}, web: {image: crashes, restart: always, deploy: {update_config: {failure_action: pause}}}}",
    );
    pass(&mut fake, 10);
    assert_eq!((&*running(&fake), states(&fake)), ("api=x:2 web=crashes", vec!["applied", "failed"]));
    apply(&mut fake, "web=waits");
    fake.services.clear();
    pass(&mut fake, 1);
    assert_eq!((&*running(&fake), failure(&fake).cause), ("", Cause::Removed));
}

#[test]
fn failures_displace_neither_the_last_good_revision_nor_its_verdict() {
    let mut fake = cluster("web=x:1");
    for tag in 2..30 {
        apply(&mut fake, &format!("web=x:{tag} worker=crashes"));
        pass(&mut fake, 10);
    }
    pass(&mut fake, 4000);
    assert_eq!((states(&fake)[0], states(&fake).len(), StoredRelease::all(&fake, STACK).len()), ("applied", 10, 10));
}

#[test]
fn an_update_awaits_the_published_ports_that_accepted() {
    let spec = |ports: &str| {
        Fake::default().request(&format!("services: {{a: {{image: x, ports: [{ports}]}}}}")).wanted.services["demo_a"]
            .clone()
    };
    let (old, new) = (spec("'80:80', '443:443', '53:53/udp', '9:9'"), spec("'80:8000', '443:443', '53:53/udp', '1:1'"));
    assert_eq!(ports::awaited(&old, &new, Some(&[9, 53, 80].into())), [8000]);
    assert_eq!(ports::awaited(&old, &new, None), [0; 0]);
    assert_eq!(ports::awaited_in_network(&old, &old, Some(&[80, 81].into())), [80]);
}

#[test]
fn a_route_to_a_closed_port_is_shown_with_the_open_one() {
    let note = |route: &str, open: &[u16]| {
        let request = Fake::default().request(&format!("services: {{a: {{image: x, x-route: {route}}}}}"));
        let dead = DeadRoute::of(&request.wanted.services["demo_a"], open.iter().copied().collect());
        dead.map(|dead| format!("{dead}: {}", dead.corrections()))
    };
    assert_eq!(note("a.test", &[8080]).unwrap(), "a.test leads to port 80, where nothing listens: `-> 8080`");
    assert_eq!(note("a.test", &[]), None);
    assert_eq!(note("'a.test -> 8080'", &[8080, 9090]), None);
    assert_eq!(note("{host: a.test, redirect-to: 'https://b.test'}", &[8080]), None);
}

#[test]
fn the_progress_of_an_update_counts_the_old_tasks() {
    assert_eq!(status::with_old_tasks(0, "exited with 1"), "exited with 1");
    assert_eq!(status::with_old_tasks(1, ""), "1 old task still runs");
    assert_eq!(status::with_old_tasks(2, "exited with 1"), "2 old tasks still run; new version: exited with 1");
}

#[test]
fn a_first_release_stays_and_a_worker_that_is_never_restarted_returns() {
    let mut fake = cluster("web=x:1 worker=crashes");
    assert_eq!((&*running(&fake), states(&fake)), ("web=x:1 worker=crashes", vec!["failed"]));
    fake.rollouts.get_mut("waits").unwrap().has_given_up = true;
    for image in ["db:1", "waits"] {
        fake.apply(&format!("services: {{worker: {{image: '{image}', restart: 'no'}}}}"));
    }
    assert_eq!((&*running(&fake), failure(&fake).cause), ("worker=db:1", Cause::GaveUp));
}

#[test]
fn a_service_does_not_return_to_a_port_that_a_remaining_one_has_taken() {
    let mut fake = cluster("db=db:1");
    let file =
        |more: &str| format!("services: {{db: {{image: 'db:2', volumes: ['data:/d']{more}}}}}\nvolumes: {{data: }}");
    fake.apply(&file("}, proxy: {image: x, ports: ['80:80']"));
    fake.apply(&file(", ports: ['80:80']}, new: {image: crashes, restart: always"));
    pass(&mut fake, 10);
    assert_eq!((&*running(&fake), failure(&fake).undo.restored.len()), ("db=db:2", 0));
}

/// A failed release that has stopped a container of Compose with the image `db:1`.
fn failed_takeover(services: &str) -> Fake {
    let mut fake = Fake::default();
    fake.rollouts = cluster("web=x:1").rollouts;
    let (name, service, image) = ("demo-db-1".into(), Some("db".into()), "db:1".into());
    let container = FoundContainer { name, service, image, is_running: true, ..FoundContainer::default() };
    fake.takeover.0.insert(NodeId(1), vec![container]);
    apply(&mut fake, services);
    let stops = |seconds| crate::takeover::due(&fake, fake.now.after(Duration::from_secs(seconds))).len();
    assert_eq!([0, 20].map(stops), [0, 1], "the leader repeats the stop");
    pass(&mut fake, 100);
    fake
}

#[test]
fn a_failed_takeover_is_undone_once_the_containers_of_compose_run_again() {
    let mut fake = failed_takeover("db=db:1 web=crashes");
    assert_eq!((&*running(&fake), states(&fake)), ("", vec!["failed, being undone"]));
    let mut silent = fake.clone();
    pass(&mut silent, 200);
    assert_eq!(failure(&silent).undo.error.unwrap(), "demo-db-1 did not start: run `docker compose up`");
    assert!(crate::takeover::due(&silent, silent.now).is_empty());

    let document = crate::takeover::due(&fake, fake.now).remove(0).consumes.unwrap();
    fake.documents.remove(&document.path);
    pass(&mut fake, 1);
    assert_eq!(states(&fake), ["failed, undone"]);
}

#[test]
fn compose_does_not_get_data_back_that_a_newer_version_has_opened() {
    let fake = failed_takeover("db=db:2 web=crashes");
    assert_eq!(
        (&*running(&fake), &*String::from_iter(failure(&fake).undo.stopped)),
        ("db=db:2 web=crashes", "demo-db-1")
    );
}

#[test]
fn an_undo_that_is_rolled_back_in_turn_has_failed() {
    let mut fake = cluster("api=x:1 web=x:1");
    apply(&mut fake, "api=x:2 web=crashes");
    let mut api = (*fake.services["demo_api"]).clone();
    fake.rollouts.insert("x:1", Rollout { wanted: 1, ..Rollout::default() });
    pass(&mut fake, 10);
    let state = UpdateState::RollbackCompleted;
    api.update_status = Some(UpdateStatus { state, started_at: fake.now, completed_at: None, message: String::new() });
    fake.services.insert("demo_api".into(), api.into());
    pass(&mut fake, 1);
    assert_eq!(failure(&fake).undo.error.unwrap(), "service demo_api has returned to the new version");
}

#[test]
fn an_undo_names_the_guarded_path_that_it_leaves_closed() {
    let mut fake = cluster("web=x:1");
    let routes = "[{host: a.test, path: /admin, allow: 10.0.0.0/8}, {host: b.test}]";
    fake.apply(&format!("services: {{web: {{image: 'x:1'}}, admin: {{image: crashes, x-route: {routes}}}}}"));
    pass(&mut fake, 10);
    assert_eq!(Vec::from_iter(failure(&fake).undo.closed), ["a.test/admin"]);
}

#[test]
fn a_rollback_returns_to_the_life_cycle_of_its_revision() {
    let mut fake = Fake::default();
    for file in [
        "a: {image: 'x:1'}}\nx-life-cycle: swarm",
        "a: {image: 'x:2'}}\nx-life-cycle: swarm",
        "a: {image: 'x:2'}}\nx-life-cycle: compose",
    ] {
        fake.apply(&format!("services: {{{file}"));
        fake.now = fake.now.after(Duration::from_secs(100));
        fake.settle();
    }
    assert!(fake.services["demo_a"].spec.task.restarts_in_place);
    fake.roll_back(None);
    let task = &fake.services["demo_a"].spec.task;
    let restarts =
        task.restart.clone().unwrap_or_default().condition == skep_proto::model::task::RestartCondition::OnFailure;
    assert_eq!((&*running(&fake), task.restarts_in_place, restarts), ("a=x:2", false, true));
}
