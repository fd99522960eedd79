use bytes::Bytes;
use parking_lot::Mutex;
use skep_proto::model::repository::Bucket;

use super::*;
use crate::format::{DUMP, Index, TOP, TreeReader};
use crate::store::Store;

/// Calls a function before each access to a file.
struct Watched<F>(Arc<dyn Store>, F);

impl<F: Fn(Name) -> Result<(), Error> + Send + Sync> Store for Watched<F> {
    fn get(&self, name: Name, range: Option<std::ops::Range<u64>>) -> Result<Option<Bytes>, Error> {
        self.1(name).and_then(|()| self.0.get(name, range))
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        self.1(name).and_then(|()| self.0.put(name, content))
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        self.0.list(kind)
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.0.remove(name)
    }
}

fn before_each_pack(world: &World, call: impl Fn() -> Result<(), Error> + Send + Sync + 'static) -> Session<'_> {
    let mut session = world.session();
    let watch = move |name: Name| if name.kind == Kind::Pack { call() } else { Ok(()) };
    session.store = Arc::new(Watched(session.store, watch));
    session
}

#[test]
fn a_missing_repository_is_empty_and_stays_missing() {
    let world = World::new().over_socket();
    assert_eq!(world.run(LIST), Ok(listed(Vec::new())));
    assert_eq!(world.run(Job::Forget { keep: Retention::default(), lineage: "own".into() }), Ok(Outcome::Done));
    assert!(matches!(world.verify(), Err(Error::NoRepository { .. })));
    assert!(!world.at("target").join(PATH).exists());
}

#[test]
fn a_probe_ties_the_place_to_its_password() {
    let mut world = World::new().over_socket();
    assert_eq!(world.run(Job::Probe), Ok(Outcome::Done));
    assert_eq!(world.run(LIST), Ok(listed(Vec::new())));
    world.repository.key = password(2).key(PATH);
    assert!(matches!(world.run(Job::Probe), Err(Error::WrongKey { .. })));
}

#[test]
fn a_sequence_is_saved_once_and_orders_the_list() {
    let world = World::new();
    world.write("file", "12345");
    let later = world.save(10);
    let earlier = world.save(9);
    let Save { at, labels, .. } = world.request(10);
    assert_eq!(later, Backup { sequence: 10, at, files: 1, size: 5, labels, ..later.clone() });
    world.write("other", "x");
    assert_eq!(world.save(10), later);
    assert_eq!(world.run(LIST), Ok(listed(vec![earlier, later])));
}

#[test]
fn a_dump_is_stored_beside_the_folder() {
    let world = World::new();
    fs::write(world.at("output"), "select 1").unwrap();
    world.run(Job::Save(Save { dump: Some(world.at("output")), ..world.request(1) })).unwrap();
    let session = world.session();
    let (backup, tree) = Snapshots::load(&session).unwrap().backups().remove(0);
    let index = Index::load(&session).unwrap();
    let mut trees = TreeReader::new(&session, &index);
    let top = trees.open(tree).unwrap().find(&session, TOP).unwrap().unwrap().subtree.unwrap();
    let dump = trees.open(top).unwrap().find(&session, DUMP).unwrap().unwrap();
    assert_eq!(dump.content, Some(vec![Id::of(b"select 1")]));
    world.assert_restores(&backup);
}

#[test]
fn an_insertion_adds_only_the_chunks_around_it() {
    let world = World::new();
    let mut content = noise(1, 2_000_000);
    world.write("dump", &content);
    assert!(world.save(1).added > 2_000_000);
    content.insert(100_000, 7);
    world.write("dump", &content);
    let second = world.save(2);
    assert!(second.added < 400_000, "{second:?}");
    world.assert_restores(&second);
}

#[test]
fn a_file_is_skipped_only_if_it_had_settled_when_it_was_read() {
    let world = World::new();
    let skipped = |sequence| {
        let name = Name { kind: Kind::Snapshot, id: Id::parse(&world.save(sequence).id).unwrap() };
        world.session().read::<serde_json::Value>(name).unwrap().unwrap()["summary"]["files_unmodified"].clone()
    };
    // It creates the repository, which takes time.
    world.save(1);
    let started = std::time::Instant::now();
    let path = world.write("a/changes", "before");
    world.write("a/stays", "stays");
    world.save(2);
    let was_young = started.elapsed() < Duration::from_secs(2);
    // The age of a ctime cannot be set.
    std::thread::sleep(Duration::from_millis(2100));
    assert!(skipped(3) == 0 || !was_young);

    let modified = fs::metadata(&path).unwrap().modified().unwrap();
    fs::File::open(world.write("a/changes", "after!")).unwrap().set_modified(modified).unwrap();
    let is_ext4 = rustix::fs::statfs(&path).unwrap().f_type == 0xEF53;
    assert!(skipped(4) == 1 || !is_ext4);
    world.assert_restores(&world.save(4));
}

#[test]
fn a_change_during_a_backup_fails_it_unless_it_is_live() {
    let world = World::new();
    for (stability, is_changed) in [(Stability::Fixed, true), (Stability::Live, false)] {
        let path = world.write("file", format!("{stability:?}"));
        let session = before_each_pack(&world, move || fs::write(&path, "longer than before").map_err(Error::worker));
        let result = crate::save::run(&session, &Save { stability, ..world.request(1) }, &Progress::default());
        assert_eq!(result.is_err_and(|error| error.is_changed()), is_changed);
        assert_eq!(world.files(Kind::Snapshot).len(), usize::from(!is_changed));
    }
}

#[test]
fn a_failed_upload_ends_the_backup_with_its_error() {
    let world = World::new();
    world.write("file", "content");
    let full = || Error::Full { path: "disk".into() };
    let session = before_each_pack(&world, move || Err(full()));
    assert_eq!(crate::save::run(&session, &world.request(1), &Progress::default()), Err(full()));
    assert_eq!(world.run(LIST), Ok(listed(Vec::new())));
}

#[test]
fn a_restore_reads_many_blobs_with_few_requests() {
    let world = World::new();
    for number in 0..200 {
        world.write(&format!("{}/{number}", number / 4), noise(number, 2048));
    }
    let backup = world.save(1);
    let requests = Arc::new(Mutex::new(0));
    let progress = Progress::default();
    let counter = requests.clone();
    let session = before_each_pack(&world, move || {
        *counter.lock() += 1;
        Ok(())
    });
    crate::restore::restore(&session, &backup.id, &world.at("restored"), &progress).unwrap();
    assert_eq!((*requests.lock(), progress.bytes(), progress.size()), (2, 409_600, 409_600));
}

#[test]
fn forgotten_data_is_deleted_only_after_the_grace_and_foreign_snapshots_stay() {
    let world = World::new();
    // The same bytes as the tree of the empty folder.
    world.write("graph.json", "{\"nodes\":[]}\n");
    fs::create_dir(world.at("source/empty")).unwrap();
    world.save(1);
    let session = world.session();
    let tree = Snapshots::load(&session).unwrap().backups()[0].1;
    let foreign = serde_json::json!({"time": "2001-01-01T00:00:00+01:00", "tree": tree, "paths": ["/x"]});
    session.write(Kind::Snapshot, &foreign).unwrap();
    world.write("file", noise(1, 300_000));
    world.save(2);
    let forgotten = world.files(Kind::Pack).remove(0);
    world.write("file", "small");
    let last = world.save(3);

    for _ in 0..2 {
        assert_eq!(
            world.run(Job::Forget { keep: Retention { last: 1, ..Retention::default() }, lineage: "own".into() }),
            Ok(Outcome::Done)
        );
        assert!(forgotten.exists());
    }
    assert_eq!(world.run(LIST), Ok(listed(vec![last.clone()])));
    assert_eq!(world.files(Kind::Snapshot).len(), 2);
    prune_after(1, &mut world.session()).unwrap();
    assert!(!forgotten.exists());
    world.assert_restores(&last);
    world.assert_valid();
}

#[test]
fn a_bucket_without_keys_is_refused_before_any_request() {
    let mut world = World::new();
    let bucket = Bucket { name: "backups".into(), endpoint: "file:///".into(), ..Bucket::default() };
    world.repository.storage = Storage::S3(bucket);
    let message = "invalid backup target: it needs an access key without spaces, and a secret key";
    assert_eq!(world.run(Job::Probe).unwrap_err().to_string(), message);
}
