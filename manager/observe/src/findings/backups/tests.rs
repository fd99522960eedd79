use skep_proto::model::backup::SavedBackup;
use skep_proto::model::transfer::MoveFailure;

use super::*;
use crate::findings::{Outputs, find, summary};
use crate::overview::testing::{Observed, Sample, failure, volume};

const HOUR: u64 = 3_600_000;

/// The volume `data` has been backed up daily for a month, last `age` hours ago.
fn cluster(age: u64, change: impl FnOnce(&mut BackupHistory)) -> Overview {
    let world = Sample::new(&["m1"]);
    let last = Some(SavedBackup { at: Timestamp(world.now.0 - age * HOUR), ..SavedBackup::default() });
    let scheduled_since = Timestamp(world.now.0 - 720 * HOUR);
    let mut history = BackupHistory { scheduled_since, last, ..BackupHistory::default() };
    change(&mut history);
    let mut overview = world.overview();
    overview.backup_targets.insert("far".into(), None);
    let record = volume("data", &world.nodes[0], &[("skep.backup", "0 3 * * *")]);
    overview.volumes.push(ClusterVolume { backups: Some(history), ..record }.into());
    overview
}

fn problems(overview: &Overview) -> Vec<(Outcome, String)> {
    find(overview, &Outputs::new()).into_iter().map(|finding| (finding.outcome, finding.problem)).collect()
}

#[test]
fn a_backup_is_overdue_two_hours_after_its_longest_interval() {
    assert_eq!(problems(&cluster(25, |_| ())), []);
    let overview = cluster(26, |_| ());
    let found = find(&overview, &Outputs::new());
    assert_eq!(problems(&overview), [(Outcome::Failed, "The backup of the volume data is overdue".into())]);
    assert_eq!(found[0].cause, "Its schedule is 0 3 * * *. The last successful backup is 26 hours old.");
    assert_eq!(summary(&overview, &found), "Backups or standbys need attention");
}

#[test]
fn a_schedule_that_ends_under_a_service_is_a_finding_until_it_is_declined() {
    use skep_proto::model::container::{Mount, MountKind};
    use skep_proto::model::volume::VolumeUser;

    for (labels, decided_at, has_ended) in
        [(&[][..], 1, true), (&[], 0, false), (&[("skep.backup", "never")], 1, false)]
    {
        let mut world = Sample::new(&["m1"]);
        let kind = MountKind::Volume;
        let source = "data".into();
        let target = "/v".into();
        let consistency = String::new();
        let mount =
            Mount { kind, source, target, read_only: false, consistency, bind: None, volume: None, tmpfs: None };
        world.add_service("db", 0).with(|service| service.spec.task.containers[0].mounts.push(mount));
        let backups = Some(BackupHistory { decided_at: Timestamp(decided_at), ..BackupHistory::default() });
        let users = vec![VolumeUser { service: "db".into(), slot: 1 }];
        let mut overview = world.overview();
        overview.volumes.push(ClusterVolume { backups, users, ..volume("data", &world.nodes[0], labels) }.into());
        let found = find(&overview, &Outputs::new());
        assert_eq!(found.iter().any(|finding| finding.code == Code::BackupsEnded), has_ended, "{labels:?}");
    }
}

#[test]
fn a_new_schedule_counts_from_its_beginning() {
    let began =
        |hours: u64| cluster(999, |h| h.scheduled_since = Timestamp(h.scheduled_since.0 + (720 - hours) * HOUR));
    assert_eq!(problems(&began(25)), []);
    assert_eq!(problems(&began(27)).len(), 1);
    assert_eq!(problems(&cluster(0, |history| history.last = None)).len(), 1);
}

#[test]
fn a_scheduled_backup_that_fails_is_a_failure_and_a_requested_one_a_warning() {
    let problem = "The backup of the volume data has failed: no space".to_owned();
    let with = |age, failure: MoveFailure| cluster(age, |history| history.failure = Some(failure));
    assert_eq!(problems(&with(1, failure("no space"))), [(Outcome::Failed, problem.clone())]);
    let requested = |reason| MoveFailure { attempts: 0, requested: true, ..failure(reason) };
    assert_eq!(problems(&with(1, requested("no space"))), [(Outcome::Warning, problem.clone())]);
    assert_eq!(problems(&with(30, requested("no space"))), [(Outcome::Failed, problem)]);
    assert_eq!(problems(&with(1, requested(CANCELLED))), []);
}

#[test]
fn a_failed_verification_is_a_finding_of_its_own() {
    let overview = cluster(30, |history| history.damage = "a pack is missing".into());
    let found = find(&overview, &Outputs::new());
    assert_eq!(found[1].problem, "The verification of the backups of the volume data has failed: a pack is missing");
    assert_eq!(found[1].advice[0].command, "skep volume backup verify data");
    assert_eq!([&found[0].code, &found[1].code], [&Code::BackupOverdue, &Code::BackupVerificationFailed]);
    assert_eq!(
        [found[0].key(), found[1].key()],
        ["finding-cluster:volume-data:backup", "finding-cluster:volume-data:damage"]
    );
}

#[test]
fn the_managers_state_has_the_same_findings() {
    let mut overview = cluster(1, |history| history.failure = Some(failure("wrong key")));
    let history = overview.volumes.remove(0).backups.clone().unwrap();
    let target = "far".into();
    let schedule = "@daily".into();
    overview.state_backups = Some(StateBackups { target, schedule, history, ..StateBackups::default() });
    let found = find(&overview, &Outputs::new());
    assert_eq!(found[0].problem, "The backup of the managers' state has failed: wrong key");
    assert_eq!(found[0].advice[1].command, "skep cluster backup --to far");
    assert_eq!((&found[0].code, &found[0].object), (&Code::BackupFailed, &Object::ManagerState));
}

#[test]
fn the_longest_interval_spans_nights_weekends_and_short_months() {
    let day = 24 * 60;
    for (schedule, minutes) in [
        ("* * * * *", 1),
        ("*/25 * * * *", 25),
        ("0 1,23 * * *", 22 * 60),
        ("0 9-17 * * *", 16 * 60),
        ("0 3 * * 1-5", 3 * day),
        ("@weekly", 7 * day),
        ("@monthly", 31 * day),
        ("0 0 31 * *", 61 * day),
        ("0 0 1 * 0", 7 * day),
        ("0 0 29 2 *", 1461 * day),
    ] {
        let interval = longest_interval(&Times::parse(schedule).unwrap());
        assert_eq!(interval, Some(Duration::from_secs(60 * minutes)), "{schedule}");
    }
}

#[test]
fn a_backup_without_its_dump_is_a_warning() {
    let overview = cluster(1, |history| history.last.as_mut().unwrap().warning = "db made no dump".into());
    let problem = "The last backup of the volume data has its files, but db made no dump";
    assert_eq!(problems(&overview), [(Outcome::Warning, problem.into())]);
}
