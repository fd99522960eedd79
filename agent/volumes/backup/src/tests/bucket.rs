//! A bucket in memory, with the faults of real ones.

use std::ops::Range;

use bytes::Bytes;
use jiff::SignedDuration;
use parking_lot::{Mutex, MutexGuard};

use super::*;
use crate::format::{BlobKind, Index, TreeReader};
use crate::store::Store;

#[derive(Clone)]
pub struct Bucket {
    pub world: Arc<World>,
    state: Arc<Mutex<State>>,
    /// The rest belongs to one client.
    before: Arc<dyn Fn(Call) -> Result<(), Error> + Send + Sync>,
    times_listed: Arc<dyn Fn(Name) -> usize + Send + Sync>,
    /// A listing lacks the changes of so many last requests.
    pub lag: u64,
    /// Of the client's clock.
    pub skew: SignedDuration,
}

#[derive(Default)]
pub struct State {
    pub files: BTreeMap<Name, Bytes>,
    /// Bytes from which it takes no further file.
    pub quota: Option<usize>,
    pub passed: SignedDuration,
    requests: u64,
    /// With the requests during which each existed.
    history: BTreeMap<Name, (Listed, Range<u64>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Get(Name),
    Put(Name),
    List(Kind),
    Remove(Name),
}

/// The content of files, by their names.
pub type Content = BTreeMap<String, Vec<u8>>;

impl Bucket {
    pub fn new() -> Self {
        let world = Arc::new(World::new());
        let state = Arc::default();
        let skew = SignedDuration::ZERO;
        let this = Self { world, state, before: Arc::new(|_| Ok(())), times_listed: Arc::new(|_| 1), lag: 0, skew };
        this.session().create().unwrap();
        this
    }

    /// A client whose requests pass this function first.
    pub fn before(&self, before: impl Fn(Call) -> Result<(), Error> + Send + Sync + 'static) -> Self {
        Self { before: Arc::new(before), ..self.clone() }
    }

    /// A client before whose first write of this kind another one acts.
    pub fn before_writing(&self, kind: Kind, act: impl Fn(&Self) + Send + Sync + 'static) -> Self {
        let other = self.clone();
        let once = std::sync::Once::new();
        self.before(move |call| {
            if matches!(call, Call::Put(name) if name.kind == kind) {
                once.call_once(|| act(&other));
            }
            Ok(())
        })
    }

    pub fn denying(&self, is_denied: impl Fn(Call) -> bool + Send + Sync + 'static) -> Self {
        self.before(
            move |call| if is_denied(call) { Err(Error::Denied { answer: "AccessDenied".into() }) } else { Ok(()) },
        )
    }

    /// A client whose listings have each file so many times.
    pub fn listing(&self, times: impl Fn(Name) -> usize + Send + Sync + 'static) -> Self {
        Self { times_listed: Arc::new(times), ..self.clone() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn pass(&self, time: SignedDuration) {
        let mut state = self.state();
        state.passed += time;
        state.requests += 1000;
    }

    pub fn names(&self, kind: Kind) -> Vec<Name> {
        self.state().files.keys().copied().filter(|name| name.kind == kind).collect()
    }

    pub fn size(&self) -> usize {
        self.state().files.values().map(Bytes::len).sum()
    }

    pub fn session(&self) -> Session<'_> {
        self.open().unwrap()
    }

    pub fn run(&self, job: Job) -> Result<Outcome, Error> {
        run_in(&self.open()?, &job, &Progress::default())
    }

    /// Makes a backup of one file of 20 KB, which `seed` fills.
    pub fn save(&self, sequence: u64, seed: u64, keep: &str) -> Result<Outcome, Error> {
        self.world.write("file", noise(seed, 20_000));
        self.run(Job::Save(Save { keep: keep.parse().unwrap(), ..self.world.request(sequence) }))
    }

    pub fn prune(&self) -> Result<Outcome, Error> {
        self.run(Job::Forget { keep: Retention::default(), lineage: "none".into() })
    }

    /// What a restore would write.
    pub fn content(&self, backup: &Backup) -> Result<Content, Error> {
        let session = self.open()?;
        let mut pending = vec![crate::backups::find(&session, &backup.id)?.1];
        let index = Index::load(&session)?;
        let mut reader = TreeReader::new(&session, &index);
        let mut content = Content::new();
        while let Some(tree) = pending.pop() {
            let mut cursor = reader.open(tree)?;
            while let Some((name, node)) = cursor.next(&session)? {
                pending.extend(node.subtree);
                for id in node.content.into_iter().flatten() {
                    content
                        .entry(String::from_utf8_lossy(&name).into())
                        .or_default()
                        .extend(reader.blob(BlobKind::Data, id)?);
                }
            }
        }
        Ok(content)
    }

    #[track_caller]
    pub fn assert_has(&self, backup: &Backup, seed: u64) {
        assert!(self.content(backup).unwrap()["file"] == noise(seed, 20_000));
    }

    fn open(&self) -> Result<Session<'_>, Error> {
        let mut session = Session::over(Arc::new(self.clone()), &self.world.repository, Arc::default())?;
        session.clock = Clock { offset: self.state().passed + self.skew, ..NO_PAUSES };
        Ok(session)
    }

    fn begin(&self, call: Call) -> Result<MutexGuard<'_, State>, Error> {
        (self.before)(call)?;
        let mut state = self.state();
        state.requests += 1;
        Ok(state)
    }
}

impl Store for Bucket {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let cut = |file: &Bytes| file.slice(file.len().min(start as usize)..file.len().min(end as usize));
        Ok(self.begin(Call::Get(name))?.files.get(&name).map(cut))
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        let size = self.size();
        let state = &mut *self.begin(Call::Put(name))?;
        if state.quota.is_some_and(|quota| size >= quota) {
            return Err(Error::Full { path: "bucket".into() });
        }
        let listed =
            Listed { id: name.id, size: content.len() as u64, written_at: jiff::Timestamp::now() + state.passed };
        state.history.insert(name, (listed, state.requests..u64::MAX));
        state.files.insert(name, content);
        Ok(())
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        let state = self.begin(Call::List(kind))?;
        let then = state.requests.saturating_sub(self.lag);
        let files = state.history.iter().filter(|(name, (_, life))| name.kind == kind && life.contains(&then));
        Ok(files.flat_map(|(name, (listed, _))| std::iter::repeat_n(*listed, (self.times_listed)(*name))).collect())
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        let state = &mut *self.begin(Call::Remove(name))?;
        if state.files.remove(&name).is_some() {
            state.history.get_mut(&name).unwrap().1.end = state.requests;
        }
        Ok(())
    }
}
