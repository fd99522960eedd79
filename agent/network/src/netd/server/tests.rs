use std::fs;
use std::path::Path;

use super::*;
use crate::dns::patch::{NamePatch, ZonePatch, ZonesPatch};
use crate::dns::server::ADDRESS;
use crate::dns::upstream::NodeServers;
use crate::dns::zone::{Zone, ZoneKey};
use crate::netd::SandboxDns;
use crate::netd::zone_snapshot::{Update, ZoneSnapshot};
use crate::spec::DnsPorts;

fn id(text: &str) -> SandboxId {
    SandboxId::new(text).unwrap()
}

async fn start(dir: &Path, start: InitialState) -> NetdServer {
    let forwarder = Arc::new(Forwarder::new(NodeServers::new("/nonexistent".into()), 53));
    NetdServer::start(Records::new(dir.into()), start, forwarder, TaskTracker::new()).await.unwrap()
}

fn key() -> ZoneKey {
    ZoneKey::Bridge("back".into())
}

fn revision(number: u64) -> Revision {
    Revision { by: 1, number }
}

fn zones() -> ZoneSnapshot {
    let mut zone = Zone::new("back");
    zone.add("web", ADDRESS);
    ZoneSnapshot { zones: Zones::from([(key(), zone)]), revision: Some(revision(1)) }
}

/// A patch that declares a name.
fn update(base: u64, next: u64, name: &str) -> Request {
    let known = NamePatch { known: true, ..NamePatch::default() };
    let names = BTreeMap::from([(name.to_owned(), known)]);
    let zone = ZonePatch::Update { network: "back".into(), names, pointers: BTreeMap::new() };
    let patch = ZonesPatch(BTreeMap::from([(key(), zone)]));
    Request::PatchZones(Update { base: revision(base), next: revision(next), patch })
}

/// The zones that a process would start with, and the number of names in them.
fn on_disk(dir: &Path) -> (ZoneSnapshot, usize) {
    let snapshot = Records::new(dir.into()).load().zones;
    let names = snapshot.zones.get(&key()).map_or(0, |zone| zone.names().count());
    (snapshot, names)
}

#[tokio::test]
async fn a_restart_begins_with_the_records_except_for_sandboxes_that_no_longer_exist() {
    let folder = tempfile::tempdir().unwrap();
    let gone = SandboxDns {
        id: id("a"),
        netns: folder.path().join("none"),
        zones: vec![ZoneKey::Bridge("back".into())],
        servers: vec![[9, 9, 9, 9].into()],
    };
    let served = Served { dns: gone, ports: DnsPorts { udp: 40_000, tcp: 40_001 } };
    let records = Records::new(folder.path().into());
    records.write_zones(&zones()).unwrap();
    records.write_sandboxes(std::slice::from_ref(&served)).unwrap();
    let loaded = records.load();
    assert_eq!((&loaded.zones, &loaded.sandboxes), (&zones(), &vec![served]));
    let server = start(folder.path(), loaded).await;
    assert_eq!(server.served(), []);
    assert_eq!(records.load().sandboxes, []);
}

#[tokio::test]
async fn a_damaged_record_counts_as_missing() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("zones"), b"rubbish").unwrap();
    assert!(Records::new(folder.path().into()).load().zones.zones.is_empty());
}

#[tokio::test]
async fn replaced_zones_are_on_disk_when_the_call_is_answered() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
    assert_eq!(Records::new(folder.path().into()).load().zones, zones());
}

#[tokio::test]
async fn a_patch_is_on_disk_when_it_is_answered_and_one_of_other_zones_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    assert_eq!(server.ask(update(1, 2, "a")).await, Reply::OtherZones);
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
    let whole = fs::read(folder.path().join("zones")).unwrap();
    assert_eq!(server.ask(update(1, 2, "a")).await, Reply::Done);
    // Sent again by a client that did not receive the reply.
    assert_eq!(server.ask(update(1, 2, "a")).await, Reply::Done);
    assert_eq!(server.ask(update(1, 3, "b")).await, Reply::OtherZones);
    assert_eq!(server.ask(update(2, 3, "b")).await, Reply::Done);
    assert_eq!(on_disk(folder.path()), (server.snapshot(), 3));
    assert_eq!(fs::read(folder.path().join("zones")).unwrap(), whole, "a patch does not rewrite all zones");

    // The next process continues from there, even if the last update was truncated.
    let journal = folder.path().join("zones.journal");
    let bytes = fs::read(&journal).unwrap();
    fs::write(&journal, &bytes[..bytes.len() - 1]).unwrap();
    let mut next = start(folder.path(), Records::new(folder.path().into()).load()).await;
    assert_eq!(next.ask(update(3, 4, "c")).await, Reply::OtherZones);
    assert_eq!(next.ask(update(2, 5, "c")).await, Reply::Done);
    assert_eq!(on_disk(folder.path()).1, 3);
    assert_eq!(on_disk(folder.path()).0.revision, Some(revision(5)));

    // A client that has just started sends all zones; only the revision is new.
    let whole = fs::read(folder.path().join("zones")).unwrap();
    let snapshot = ZoneSnapshot { revision: Some(revision(9)), ..next.snapshot() };
    assert_eq!(next.ask(Request::PutZones(snapshot.clone())).await, Reply::Done);
    assert_eq!(on_disk(folder.path()).0, snapshot);
    assert_eq!(fs::read(folder.path().join("zones")).unwrap(), whole);
}

#[tokio::test]
async fn zones_are_written_in_full_when_the_journal_is_full_and_stay_bounded() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
    let long = "x".repeat(10_000);
    for number in 1..100 {
        assert_eq!(server.ask(update(number, number + 1, &format!("{long}{}", number % 10))).await, Reply::Done);
        assert!(fs::metadata(folder.path().join("zones.journal")).unwrap().len() <= 256 << 10);
    }
    assert_eq!(on_disk(folder.path()), (server.snapshot(), 11));
}

#[tokio::test]
async fn changes_that_cannot_be_written_are_served_and_written_later() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
    // A folder with the record's temporary name makes every write fail.
    let journal = folder.path().join("zones.journal");
    let record = folder.path().join("zones.new");
    server.journal = None;
    fs::create_dir(&record).unwrap();
    assert_eq!(server.ask(update(1, 2, "a")).await, Reply::Done);
    assert_eq!((on_disk(folder.path()).1, server.snapshot().revision), (1, Some(revision(2))));
    fs::remove_dir(&record).unwrap();
    assert_eq!(server.ask(update(2, 3, "b")).await, Reply::Done);
    assert_eq!(on_disk(folder.path()), (server.snapshot(), 3));
    assert!(journal.exists());
}

#[tokio::test]
async fn changes_before_and_after_a_failed_handover_are_on_disk() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
    assert_eq!(server.ask(update(1, 2, "a")).await, Reply::Done);
    let (answer, frozen) = oneshot::channel();
    server.execute(Command::Freeze { answer }).await;
    let Reply::HandoverAll { zones, .. } = frozen.await.unwrap().unwrap().reply else { panic!() };
    assert_eq!(zones, server.snapshot());
    // The successor starts its own journal and dies.
    fs::remove_file(folder.path().join("zones.journal")).unwrap();
    drop(start(folder.path(), InitialState { zones, ..InitialState::default() }).await);
    server.execute(Command::Thaw).await;
    assert_eq!(server.ask(update(2, 3, "b")).await, Reply::Done);
    assert_eq!(on_disk(folder.path()), (server.snapshot(), 3));
}

#[tokio::test]
async fn changes_are_refused_during_a_handover_and_accepted_after_it_failed() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = start(folder.path(), InitialState::default()).await;
    let (answer, frozen) = oneshot::channel();
    server.execute(Command::Freeze { answer }).await;
    assert!(frozen.await.unwrap().is_some());
    assert!(matches!(server.ask(Request::PutZones(zones())).await, Reply::Refused { retry: true, .. }));
    let (answer, second) = oneshot::channel();
    server.execute(Command::Freeze { answer }).await;
    assert!(second.await.unwrap().is_none());
    server.execute(Command::Thaw).await;
    assert_eq!(server.ask(Request::PutZones(zones())).await, Reply::Done);
}
