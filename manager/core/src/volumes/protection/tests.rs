mod copies;
mod distance;
mod failover;
mod lineage;
mod ownership;
mod reboot;
mod second_faults;
mod shutdown;
mod stacks;
mod successors;

use std::time::Duration;

use skep_key_formats::recovery::RecoveryPassword;
use skep_proto::model::backup::{BackupOrder, BackupRequest, NewTarget, SavedBackup};
use skep_proto::model::container::VolumeOptions;
use skep_proto::model::recovery::{Origin, RecoveryRequest};
use skep_proto::model::standby::{LEASE_WAIT, StandbyCopy};
use skep_proto::model::transfer::{TransferReport, TransferStage, VolumeOrders, VolumeRole};
use skep_proto::model::{Availability, Labels, NodeState, ServiceId, ServiceMode, ServiceSpec};

use super::{ProtectionError, backups, labels, last_backups, may_grant, recovery, targets};
use crate::reconcile::Env;
use crate::store::Change;
use crate::volumes::moves::tests::world;
use crate::volumes::orders;
use crate::volumes::tests::mount;
use crate::world::World;

const MINUTE: Duration = Duration::from_secs(60);
const AUTO: &str = "skep.standby=1;skep.failover=auto";

fn parse(text: &str) -> Labels {
    text.split(';').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
}

fn labelled(name: &str, labels: &str) -> impl FnOnce(&mut ServiceSpec) + use<> {
    mount(name, Some(VolumeOptions { labels: parse(labels), ..VolumeOptions::default() }))
}

/// A service on n1 with the volume `data`, and a backup target.
fn database(labels: &str) -> (World, ServiceId) {
    let mut world = world();
    world.add_target();
    let id = world.deploy("db", 1, labelled("data", labels));
    assert_eq!(world.homes(id), ["n1"]);
    (world, id)
}

impl World {
    fn add_target(&mut self) {
        let new = NewTarget { name: "far".into(), url: "s3://far".into(), ..NewTarget::default() };
        let keys = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b";
        let password = RecoveryPassword::generate(&mut rand::rng());
        let target = targets::describe(&self.view(), &new, keys, None, &password).unwrap();
        self.update_cluster(|cluster| cluster.backup_targets = vec![target]);
    }

    fn orders(&self, node: &str) -> VolumeOrders {
        orders::of_node(&self.view(), self.named(node))
    }

    fn standbys(&self) -> Vec<String> {
        let state = self.view();
        let record = self.record();
        let mut names: Vec<_> =
            record.standbys.iter().map(|s| state.nodes().get(s.node).unwrap().description.hostname.clone()).collect();
        names.sort();
        names
    }

    fn reports(&mut self, node: &str, report: TransferReport) {
        self.update_node(self.named(node), |node| node.description.transfers = vec![report]);
        self.settle();
    }

    /// The standby reports a copy of that age, made under its present order.
    fn is_fenced(&mut self, node: &str, age: Duration) {
        let order = self.orders(node).standbys.remove(0);
        let copy = Some(StandbyCopy { epoch: order.epoch, age, ..StandbyCopy::default() });
        self.reports(
            node,
            TransferReport { copy, ..TransferReport::new("data", order.fence.unwrap(), TransferStage::Fenced) },
        );
    }

    fn has_sealed(&mut self, node: &str, names: &[&str]) {
        names.iter().for_each(|name| self.create_volume(self.named(node), name));
        self.reports(node, TransferReport::new("data", self.record().epoch, TransferStage::Received));
    }

    fn recover(&mut self, request: RecoveryRequest) -> Result<(), ProtectionError> {
        let state = self.view();
        let node = (!request.node.is_empty()).then(|| &**state.nodes().get(self.named(&request.node)).unwrap());
        let group =
            recovery::request(&state, "data", &request, node, &mut Env { now: self.now, rng: &mut rand::rng() })?;
        self.propose(vec![group]);
        self.settle();
        Ok(())
    }

    fn set(&mut self, labels: &str) -> Result<(), ProtectionError> {
        self.propose(vec![labels::set(&self.view(), "data", &parse(labels), &mut rand::rng())?]);
        self.settle();
        Ok(())
    }

    fn backup_order(&self) -> Option<BackupOrder> {
        self.orders("n1").backups.pop()
    }

    fn ends_backup(&mut self, error: Option<&str>) {
        let sequence = self.backup_order().unwrap().sequence;
        let backup = Some(SavedBackup { sequence, at: self.now, target: "far".into(), ..SavedBackup::default() });
        let done = TransferReport { backup, ..TransferReport::new("data", sequence, TransferStage::Done) };
        self.reports("n1", error.map_or(done, |error| TransferReport::failed("data", sequence, error)));
    }
}

#[test]
fn a_volume_without_labels_causes_no_order() {
    let (world, _) = database("");
    assert_eq!(["n1", "n2", "n3"].map(|node| world.orders(node)), [(); 3].map(|()| VolumeOrders::default()));
}

#[test]
fn a_change_of_the_labels_alone_replaces_no_task() {
    let mut world = world();
    let id = world.deploy("db", 1, mount("data", None));
    let before = world.running(id)[0].id;
    for (labels, standbys) in [("skep.standby=2", 2), ("skep.standby=1", 1), ("", 0)] {
        world.update_service(id, |service| {
            service.spec.task.containers[0].mounts.clear();
            labelled("data", labels)(&mut service.spec);
        });
        world.pass(MINUTE);
        assert_eq!((world.running(id)[0].id, world.standbys().len()), (before, standbys), "{labels}");
        // None is dropped before another one has a copy.
        if let Some(order) = world.orders("n2").standbys.pop() {
            world.reports("n2", TransferReport::new("data", order.epoch, TransferStage::CaughtUp));
        }
    }
}

#[test]
fn a_standby_takes_over_only_after_its_own_grants_and_the_leaders_have_run_out() {
    let (mut world, id) = database(AUTO);
    assert!(world.standbys() == ["n2"] && world.orders("n1").primaries[0].is_leased);
    world.lease_wait = LEASE_WAIT;
    world.set_state("n1", NodeState::Down);
    world.pass(MINUTE);
    assert!(!world.orders("n2").standbys[0].is_promoted, "the standby has not reported");
    world.is_fenced("n2", MINUTE);
    assert!(!world.orders("n2").standbys[0].is_promoted, "the leader's grant is still in use");
    world.lease_wait = Duration::ZERO;
    world.settle();
    assert!(world.orders("n2").standbys[0].is_promoted && world.running(id).is_empty());
    world.has_sealed("n2", &["data"]);
    assert_eq!((world.homes(id), world.standbys()), (vec!["n2".into()], vec!["n3".into()]));
    assert_eq!(world.orders("n1").volumes[0].role, VolumeRole::SetAside);
}

#[test]
fn the_leader_grants_only_to_the_owner_and_not_during_a_failover() {
    let (mut world, _) = database(AUTO);
    let grants = |world: &World, node| may_grant(&world.view(), world.named(node), &["data".into()]);
    assert!(grants(&world, "n1") && !grants(&world, "n2"));
    world.set_state("n1", NodeState::Down);
    assert!(!grants(&world, "n1"));
}

#[test]
fn an_owner_that_returns_in_time_keeps_its_volume_and_its_task() {
    let (mut world, id) = database(AUTO);
    let before = (world.running(id)[0].id, world.record().standbys);
    world.set_state("n1", NodeState::Down);
    assert!(world.orders("n2").standbys[0].fence.is_some());
    world.set_state("n1", NodeState::Ready);
    assert_eq!((world.running(id)[0].id, world.record().standbys), before);
    assert_eq!((world.orders("n2").standbys[0].fence, world.record().recovery_failure), (None, None));
}

#[test]
fn an_old_copy_takes_over_only_if_an_operator_accepts_the_loss() {
    let (mut world, _) = database(AUTO);
    world.set_state("n1", NodeState::Down);
    world.is_fenced("n2", 6 * MINUTE);
    world.pass(120 * MINUTE);
    assert!(world.record().recovery.is_none(), "it is not tried again");
    assert!(world.record().recovery_failure.unwrap().reason.contains("--accept-loss"));
    world.recover(RecoveryRequest { accept_loss: true, ..RecoveryRequest::default() }).unwrap();
    world.is_fenced("n2", 200 * MINUTE);
    assert!(world.orders("n2").standbys[0].is_promoted);
}

#[test]
fn a_copy_from_before_the_lease_does_not_take_over_by_itself() {
    let (mut world, _) = database("skep.standby=1");
    let copy = Some(StandbyCopy { epoch: world.record().standbys[0].epoch, age: MINUTE, ..StandbyCopy::default() });
    world.set("skep.failover=auto").unwrap();
    world.set_state("n1", NodeState::Down);
    world.reports(
        "n2",
        TransferReport { copy, ..TransferReport::new("data", world.record().epoch, TransferStage::Fenced) },
    );
    assert!(world.record().recovery_failure.unwrap().reason.contains("--node-is-off"));
}

#[test]
fn without_a_lease_the_operator_must_know_that_the_node_is_off_and_its_downtime_is_no_loss() {
    let (mut world, _) = database("skep.standby=2");
    let off = RecoveryRequest { node_is_off: true, ..RecoveryRequest::default() };
    assert!(matches!(world.recover(off.clone()), Err(ProtectionError::OwnerIsUp { .. })));
    world.set_state("n1", NodeState::Down);
    world.pass(60 * MINUTE);
    assert!(matches!(world.recover(RecoveryRequest::default()), Err(ProtectionError::MayRun { .. })));
    world.recover(off).unwrap();
    world.is_fenced("n2", 62 * MINUTE);
    world.is_fenced("n3", 61 * MINUTE);
    assert_eq!(world.record().recovery.unwrap().to, Some(world.named("n3")), "the newer copy");
}

#[test]
fn the_volumes_of_a_task_have_one_standby_and_fail_over_together() {
    let mut world = world();
    let id =
        world.deploy("db", 1, |spec| [("data", AUTO), ("log", "")].into_iter().for_each(|(n, l)| labelled(n, l)(spec)));
    assert_eq!(world.orders("n2").standbys[0].volumes, ["data", "log"]);
    world.set_state("n1", NodeState::Down);
    world.is_fenced("n2", MINUTE);
    world.has_sealed("n2", &["data"]);
    assert!(world.running(id).is_empty());
    world.has_sealed("n2", &["log"]);
    assert_eq!(world.homes(id), ["n2"]);
}

#[test]
fn a_standby_on_a_drained_node_stays_until_its_successor_has_a_copy() {
    let (mut world, _) = database("skep.standby=1");
    world.set_availability("n2", Availability::Drain);
    assert_eq!(world.standbys(), ["n2", "n3"]);
    world.reports("n3", TransferReport::new("data", world.orders("n3").standbys[0].epoch, TransferStage::CaughtUp));
    assert_eq!(world.standbys(), ["n3"]);
}

#[test]
fn a_volume_that_moves_to_its_standby_gets_another_one() {
    let (mut world, id) = database(AUTO);
    world.ask("data", "n2").unwrap();
    world.finish_moves();
    assert_eq!((world.homes(id), world.standbys()), (vec!["n2".into()], vec!["n3".into()]));
}

#[test]
fn a_scheduled_backup_runs_once_and_is_tried_three_times() {
    let (mut world, _) = database("skep.backup=@hourly;skep.backup.keep=daily=7");
    assert_eq!(world.backup_order(), None);
    // The world begins at 00:16.
    world.pass(45 * MINUTE);
    let order = world.backup_order().unwrap();
    assert_eq!((&*order.volumes[0].repository.path, order.volumes[0].keep.daily), ("volumes/data", 7));
    assert_eq!(world.orders("n2"), VolumeOrders::default(), "only the owner gets the key");
    for pause in [5, 10] {
        world.ends_backup(Some("the target is away"));
        world.pass((pause - 1) * MINUTE);
        assert_eq!(world.backup_order(), None);
        world.pass(MINUTE);
    }
    world.ends_backup(Some("the target is away"));
    world.pass(40 * MINUTE);
    assert_eq!(world.backup_order(), None);
    world.pass(5 * MINUTE);
    world.ends_backup(None);
    let history = world.record().backups.unwrap();
    assert!(history.failure.is_none() && history.last.unwrap().sequence > order.sequence);
}

#[test]
fn a_backup_fails_when_its_node_is_down_or_its_target_unknown() {
    let (mut world, _) = database("skep.backup=@hourly;skep.backup.target=typo");
    let failure = |world: &World| world.record().backups.unwrap().failure.unwrap().reason;
    world.pass(45 * MINUTE);
    assert!(failure(&world).contains("typo"));
    world.set("skep.backup.target=far").unwrap();
    world.propose(vec![backups::request(&world.view(), "data", &BackupRequest::default(), &mut rand::rng()).unwrap()]);
    world.set_state("n1", NodeState::Down);
    assert_eq!((failure(&world), world.record().backup_run), ("node n1 is down".into(), None));
}

#[test]
fn a_week_after_the_first_backup_a_part_is_verified() {
    let (mut world, _) = database("skep.backup=0 1 1 1 *");
    world.pass(45 * MINUTE);
    world.ends_backup(None);
    for part in [0, 1] {
        world.pass(7 * 24 * 60 * MINUTE);
        assert_eq!(world.backup_order().unwrap().verification.map(|v| (v.part, v.parts)), Some((part, 20)));
        world.ends_backup(None);
    }
}

fn latest() -> RecoveryRequest {
    let origin = Some(Origin { volume: "data".into(), target: "far".into(), name: String::new() });
    RecoveryRequest { origin, ..RecoveryRequest::default() }
}

#[test]
fn a_task_runs_until_the_restored_data_is_there_and_then_starts_again() {
    let (mut world, id) = database("");
    let before = world.running(id)[0].id;
    world.recover(latest()).unwrap();
    world.reports("n1", TransferReport::failed("data", world.record().epoch, "a pack is damaged"));
    assert!(world.running(id)[0].id == before && world.record().recovery_failure.is_some());

    world.recover(latest()).unwrap();
    world.reports("n1", TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.pass(MINUTE);
    assert_eq!((world.running(id), &*world.waits(id)), (vec![], "the volume data is being restored"));
    let cancel = RecoveryRequest { cancel: true, ..RecoveryRequest::default() };
    assert!(matches!(world.recover(cancel), Err(ProtectionError::TooLate(_))));
    let sealed = world.record().epoch;
    world.has_sealed("n1", &["data"]);
    assert!(world.homes(id) == ["n1"] && world.orders("n1").volumes[0].epoch > sealed);
}

#[test]
fn another_node_takes_a_restore_only_if_the_owner_is_off() {
    let (mut world, id) = database("");
    let on_n3 = RecoveryRequest { node: "n3".into(), node_is_off: true, ..latest() };
    assert!(matches!(world.recover(on_n3.clone()), Err(ProtectionError::Invalid(_))));
    world.set_state("n1", NodeState::Down);
    assert!(matches!(world.recover(latest()), Err(ProtectionError::MayRun { .. })));
    world.recover(on_n3).unwrap();
    world.reports("n3", TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.has_sealed("n3", &["data"]);
    assert_eq!((world.homes(id), world.orders("n1").volumes[0].role), (vec!["n3".into()], VolumeRole::SetAside));
}

#[test]
fn a_restore_takes_the_place_of_a_failover_that_waits_for_a_lost_standby() {
    let (mut world, id) = database(AUTO);
    let standby = world.standbys().remove(0);
    world.set_state("n1", NodeState::Down);
    world.set_state(&standby, NodeState::Down);
    world.pass(MINUTE);
    assert!(world.record().recovery.is_some());
    assert!(matches!(world.recover(latest()), Err(ProtectionError::MayRun { .. })));
    world.recover(RecoveryRequest { node_is_off: true, ..latest() }).unwrap();
    let last = if standby == "n2" { "n3" } else { "n2" };
    world.reports(last, TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.has_sealed(last, &["data"]);
    assert_eq!(world.homes(id), [last]);
}

#[test]
fn a_restore_takes_the_place_of_one_whose_node_is_off_in_the_last_phase() {
    let (mut world, id) = database("");
    world.recover(latest()).unwrap();
    world.reports("n1", TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.set_state("n1", NodeState::Down);
    assert!(world.record().recovery.unwrap().is_last);
    assert!(matches!(world.recover(latest()), Err(ProtectionError::Busy(_))));
    world.recover(RecoveryRequest { node: "n3".into(), node_is_off: true, ..latest() }).unwrap();
    world.reports("n3", TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.has_sealed("n3", &["data"]);
    assert_eq!(world.homes(id), ["n3"]);
    assert!(world.record().backups.unwrap().restored_at.0 > 0);
}

#[test]
fn a_corrected_origin_is_tried_at_once() {
    let mut world = world();
    world.add_target();
    let id = world.deploy("db", 1, labelled("data", "skep.restore-from=near/old"));
    world.pass(MINUTE);
    world.update_service(id, |service| {
        service.spec.task.containers[0].mounts.clear();
        labelled("data", "skep.restore-from=far/old")(&mut service.spec);
    });
    world.settle();
    assert_eq!(world.orders(&world.record().owner_name).restores[0].origin.target, "far");
}

/// Seeds 110186 and 210202.
#[test]
fn a_lease_does_not_outlive_the_last_standby() {
    let (mut world, _) = database(AUTO);
    let mut record = world.record();
    record.standbys.clear();
    world.apply(crate::store::Change::update(&record));
    world.set("skep.standby=0;skep.failover=manual").unwrap();
    assert!(!world.record().is_leased);
}

#[test]
fn a_new_volume_with_an_origin_never_starts_empty() {
    let mut world = world();
    let id = world.deploy("db", 1, labelled("data", "skep.restore-from=far/old"));
    assert!(world.running(id).is_empty() && world.waits(id).contains("no backup target"), "{}", world.waits(id));
    world.add_target();
    world.pass(61 * MINUTE);
    let node = world.record().owner_name;
    assert_eq!(world.orders(&node).restores[0].repository.as_ref().unwrap().path, "volumes/old");
    assert!(world.running(id).is_empty());
    world.reports(&node, TransferReport::new("data", world.record().epoch, TransferStage::CaughtUp));
    world.has_sealed(&node, &["data"]);
    assert_eq!(world.homes(id), [node]);
}

#[test]
fn managers_adopt_a_failover_that_their_backup_lacks() {
    let (mut world, id) = database(AUTO);
    let n2 = world.named("n2");
    let before = world.record().epoch;
    let report = |world: &mut World, epoch| {
        world.update_node(n2, |node| node.description.volume_epochs = [("data".into(), epoch)].into());
        world.pass(MINUTE);
    };
    world.create_volume(n2, "data");
    report(&mut world, before - 1);
    assert_eq!((world.record().epoch, world.homes(id)), (before, vec!["n1".into()]));

    let taken = world.now.0 + 1_000_000;
    report(&mut world, taken);
    assert!(world.record().epoch > taken);
    assert_eq!(world.orders("n1").volumes[0].role, VolumeRole::SetAside);
    // That order kills its containers.
    world.end(&world.running(id)[0], skep_proto::model::TaskState::Failed, "killed");
    world.pass(MINUTE);
    assert_eq!(world.homes(id), ["n2"]);
    assert!(!may_grant(&world.view(), world.named("n1"), &["data".into()]));
}

#[test]
fn a_forgotten_failover_is_not_adopted_once_the_service_has_continued_on_the_old_copy() {
    let (mut world, id) = database("");
    world.pass(MINUTE);
    let n2 = world.named("n2");
    let taken = world.now.0;
    world.pass(MINUTE);
    world.update_service(id, |service| service.spec.task.containers[0].image = "newer".into());
    world.pass(MINUTE);
    world.create_volume(n2, "data");
    world.update_node(n2, |node| node.description.volume_epochs = [("data".into(), taken)].into());
    world.pass(MINUTE);
    assert_eq!(world.homes(id), ["n1"]);
}

#[test]
fn labels_that_cannot_work_are_refused() {
    let (mut world, id) = database("");
    let check = |mode, name, labels| {
        let mut spec = ServiceSpec { mode, ..world.service(id).unwrap().spec.clone() };
        labelled(name, labels)(&mut spec);
        labels::check(&spec).err().unwrap_or_default()
    };
    let two = ServiceMode::Replicated { replicas: 2 };
    assert!(check(two, "shared", "skep.standby=1").contains("{{.Task.Slot}}"));
    assert_eq!(check(two, "own{{.Task.Slot}}", "skep.standby=1"), "");
    assert!(check(ServiceMode::Global, "each", "skep.backup=@daily").contains("global"));
    assert!(check(two, "", "skep.backup=@daily").contains("without a name"));
    assert!(check(two, "x{{.Task.Slot}}", "skep.backup=@daily;skep.backup.timezone=Mars").contains("Mars"));
    assert!(world.set("skep.failover=auto").is_err() && world.set("colour=red").is_err());
}

#[test]
fn a_retired_target_keeps_its_password_and_gets_the_new_keys_of_its_bucket() {
    let (mut world, _) = database("");
    let record = |world: &World| (**world.view().volumes().values().next().unwrap()).clone();
    let mut saved = record(&world);
    saved.backups.get_or_insert_default().last.get_or_insert_default().target = "far".into();
    world.apply(Change::update(&saved));
    let state = world.view();
    let successor = |url: &str| {
        let new = NewTarget { name: "old".into(), url: url.into(), ..NewTarget::default() };
        let keys = "AWS_ACCESS_KEY_ID=c\nAWS_SECRET_ACCESS_KEY=d";
        targets::describe(&state, &new, keys, None, &RecoveryPassword::generate(&mut rand::rng())).unwrap()
    };
    let mut old = successor("s3://far");
    let mut new = successor("s3://far/2");
    assert!(
        super::retirement::check_apart(&state, &old).is_err() && super::retirement::check_apart(&state, &new).is_ok()
    );
    world.update_cluster(|cluster| cluster.backup_targets.push(new.clone()));
    let again = super::retirement::check_successor(&world.view(), "far", "old").unwrap_err().to_string();
    assert!(again.contains("s3://far/2") && again.contains("backup-target rm old"), "{again}");
    new.name = "far".into();
    old.password = targets::find(&state, "far").unwrap().password.clone();
    world.propose(vec![super::retirement::retire(&world.view(), "far", "old").unwrap()]);
    assert_eq!(world.view().cluster().unwrap().backup_targets, [new, old]);
    let history = record(&world).backups.unwrap();
    assert_eq!([history.last.unwrap().target, history.target], ["old", "far"]);
}

#[test]
fn a_backup_that_its_target_lacks_no_longer_counts() {
    let (mut world, _) = database("");
    let mut record = world.record();
    record.backups.get_or_insert_default().last =
        Some(SavedBackup { id: "aa".into(), target: "far".into(), ..SavedBackup::default() });
    world.apply(Change::update(&record));
    let state = world.view();
    let last = last_backups::LastBackup { repository: "volumes/data".into(), id: "aa".into() };
    assert_eq!(last_backups::in_target(&state, "far"), [last]);
    assert!(last_backups::in_target(&state, "near").is_empty());
    assert!(last_backups::forget(&state, &["bb".to_owned()].into()).is_none());
    world.propose(vec![last_backups::forget(&state, &["aa".to_owned()].into()).unwrap()]);
    let history = world.record().backups.unwrap();
    assert_eq!((history.last, history.target), (None, "far".to_owned()));
}

#[test]
fn hooks_are_withheld_only_for_a_service_that_runs_elsewhere() {
    let (world, _) = database("");
    for (service, node, is_withheld) in [("db", "n1", false), ("db", "n2", true), ("gone", "n2", false)] {
        assert_eq!(super::orders::runs_only_elsewhere(&world.view(), service, world.named(node)), is_withheld);
    }
}
