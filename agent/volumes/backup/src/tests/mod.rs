mod bucket;
mod damage;
mod fidelity;
mod hostile;
mod jobs;
mod listings;
mod locks;
mod prune;
mod restic;
mod s3;
mod s3_server;
mod seeded;
mod server;
mod space;
mod worker;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::fs::OFlags;
use skep_identity::recovery::RecoveryPassword;
use skep_mirror::Pass;
use skep_mirror::tree::{self, Attributes, Root, Shape};
use skep_proto::model::Timestamp;
use skep_proto::model::repository::{Backup, Catalog, Removal, Retention};
use tempfile::TempDir;

use crate::backups::Snapshots;
use crate::format::Id;
use crate::job::run_in;
use crate::lock::{Purpose, hold};
use crate::prune::{GRACE, Haste, Pruned};
use crate::session::{Clock, Session};
use crate::store::{Kind, Listed, Name, Patience};
use crate::{Error, Job, Outcome, Progress, Repository, Save, Stability, Storage, serve};

const PATH: &str = "volumes/db";
const LIST: Job = Job::List { latest: String::new() };
const VERIFY: Job = Job::Verify { part: 0, parts: 1 };
const NO_PAUSES: Clock = Clock { first_pause: Duration::ZERO, ..Clock::REAL };

/// A folder `source`, and a repository below `target`.
struct World {
    folder: TempDir,
    repository: Repository,
}

/// By path: the shape, the attributes, a digest of the content, and the number of names.
type Description = BTreeMap<String, (Shape, Attributes, Option<Id>, u32)>;

impl World {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("source")).unwrap();
        let storage = Storage::Folder(folder.path().join("target"));
        Self { folder, repository: Repository { storage, path: PATH.into(), key: password(1).key(PATH) } }
    }

    /// Reaches the same target through `serve`.
    fn over_socket(mut self) -> Self {
        let listener = UnixListener::bind(self.at("socket")).unwrap();
        let root = self.at("target");
        std::thread::spawn(move || {
            listener.incoming().for_each(|stream| _ = serve(&root, &|path| path == PATH, &mut stream.unwrap()));
        });
        self.repository.storage = Storage::Socket(self.at("socket"));
        self
    }

    fn at(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.at("source").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    fn run(&self, job: Job) -> Result<Outcome, Error> {
        run_in(&self.open()?, &job, &Progress::default())
    }

    fn request(&self, sequence: u64) -> Save {
        Save {
            lineage: "own".into(),
            keep: Retention::default(),
            folder: self.at("source"),
            sequence,
            at: Timestamp(1_700_000_000_123 + sequence),
            host: "cluster".into(),
            labels: [("a,b".into(), "c=\"d\"".into())].into(),
            stability: Stability::Fixed,
            dump: None,
        }
    }

    fn save(&self, sequence: u64) -> Backup {
        saved(self.run(Job::Save(self.request(sequence))))
    }

    fn restore(&self, backup: &str) -> Result<Outcome, Error> {
        self.run(Job::Restore { backup: backup.into(), into: self.at("restored") })
    }

    fn assert_restores(&self, backup: &Backup) {
        _ = fs::remove_dir_all(self.at("restored"));
        assert_eq!(self.restore(&backup.id), Ok(Outcome::Restored(backup.clone())));
        assert_eq!(describe(&self.at("restored")), describe(&self.at("source")));
    }

    fn verify(&self) -> Result<Outcome, Error> {
        self.run(VERIFY)
    }

    fn assert_valid(&self) {
        restic::check(&self.session());
        assert_eq!(self.verify(), Ok(Outcome::Done));
    }

    fn session(&self) -> Session<'_> {
        self.open().unwrap()
    }

    fn open(&self) -> Result<Session<'_>, Error> {
        let mut session = Session::open(&self.repository, Patience::JOB, Arc::default())?;
        session.clock = NO_PAUSES;
        Ok(session)
    }

    /// From the largest to the smallest.
    fn files(&self, kind: Kind) -> Vec<PathBuf> {
        let mut files = self.session().store.list(kind).unwrap();
        files.sort_by_key(|file| std::cmp::Reverse(file.size));
        files
            .iter()
            .map(|&Listed { id, .. }| self.at("target").join(PATH).join(Name { kind, id }.to_string()))
            .collect()
    }
}

#[track_caller]
fn saved(outcome: Result<Outcome, Error>) -> Backup {
    match outcome {
        Ok(Outcome::Saved(backup)) => backup,
        other => panic!("{other:?}"),
    }
}

fn listed(backups: Vec<Backup>) -> Outcome {
    Outcome::Listed(Catalog { backups, damaged: Vec::new() })
}

fn removal(backup: &Backup) -> Removal {
    Removal { id: backup.id.clone(), latest: String::new() }
}

fn prune_after(days: i32, session: &mut Session) -> Result<(), Error> {
    session.clock.offset = GRACE * days;
    let pruned = hold(session, Purpose::Delete, |lock| crate::prune::prune(session, lock, Haste::None));
    pruned.map(|pruned| assert_eq!(pruned, Pruned::Done))
}

fn password(seed: u64) -> RecoveryPassword {
    RecoveryPassword::generate(&mut StdRng::seed_from_u64(seed))
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn describe(folder: &Path) -> Description {
    let root = Root::open(folder).unwrap();
    let entries = tree::scan(&root, Pass::Last).unwrap().into_iter().filter(|entry| entry.shape != Shape::Foreign);
    let describe = |entry: tree::Entry| {
        let (handle, status) = root.open_inode(&entry.path, OFlags::RDONLY).unwrap();
        let content = (entry.shape == Shape::File).then(|| {
            let mut content = Vec::new();
            std::io::Read::read_to_end(&mut handle.file(), &mut content).unwrap();
            Id::of(&content)
        });
        (tree::shown(&entry.path), (entry.shape, handle.attributes(&status).unwrap(), content, entry.links))
    };
    entries.map(describe).collect()
}
