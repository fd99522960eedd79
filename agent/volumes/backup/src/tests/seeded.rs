//! Backups, removals and prunes at the same time, in a bucket that repeats, delays and omits names.
//!
//! A seed decides the jobs, their faults and their turns. Names of files and the order of one job's threads still vary.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use parking_lot::{Condvar, Mutex};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::bucket::{Bucket, Call, Content};
use super::*;

const ROUNDS: usize = 10;
/// Backups of the lineage that retention keeps.
const KEPT: usize = 2;

struct Trial {
    bucket: Bucket,
    rng: StdRng,
    sequence: u64,
    /// Reported as saved, and neither removed nor expired.
    promised: Vec<(Backup, Content)>,
    /// The sequences of the lineage that were begun.
    scheduled: Vec<u64>,
}

/// Lets one job at a time make requests: the first of the queue.
struct Turns {
    queue: Mutex<(Vec<usize>, StdRng)>,
    changed: Condvar,
}

/// Leaves the queue, also in a panic.
struct Running<'a>(&'a Turns, usize);

#[test]
fn a_backup_that_was_reported_as_saved_can_be_restored() {
    let seeds = std::env::var("SKEP_SEEDS").unwrap_or("0..8".into());
    let (first, end) = seeds.split_once("..").expect("SKEP_SEEDS is like 0..100");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        println!("SKEP_SEEDS={seed}..{} cargo test -p skep-backup --lib seeded", seed + 1);
        let bucket = Bucket::new();
        let rng = StdRng::seed_from_u64(seed);
        let mut trial = Trial { bucket, rng, sequence: 0, promised: Vec::new(), scheduled: Vec::new() };
        (0..ROUNDS).for_each(|_| trial.round());
        trial.finish();
    }
}

impl Trial {
    fn round(&mut self) {
        let count = *[1, 2, 2, 3].choose(&mut self.rng).unwrap();
        let queue = Mutex::new(((0..count).collect(), StdRng::from_rng(&mut self.rng)));
        let turns = Arc::new(Turns { queue, changed: Condvar::new() });
        let jobs: Vec<_> = (0..count).map(|number| (self.client(&turns, number), self.job())).collect();
        let outcomes = std::thread::scope(|scope| {
            let threads: Vec<_> = jobs
                .iter()
                .enumerate()
                .map(|(number, (client, (job, _)))| {
                    let running = Running(&turns, number);
                    scope.spawn(move || {
                        let _running = running;
                        client.run(job.clone())
                    })
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
        });
        for ((_, (job, content)), outcome) in jobs.into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome::Saved(backup) | Outcome::SavedOnly(backup, _)) => self.promised.push((backup, content)),
                Ok(_) | Err(Error::Connection { .. }) => {}
                Err(error) => assert!(count > 1, "{job:?} has failed alone: {error}"),
            }
        }
        let has_expired = |backup: &Backup| {
            !backup.lineage.is_empty()
                && self.scheduled.iter().filter(|later| **later > backup.sequence).count() >= KEPT
        };
        let exists =
            |backup: &Backup| self.bucket.names(Kind::Snapshot).iter().any(|name| name.id.to_string() == backup.id);
        self.promised.retain(|(backup, _)| exists(backup) || !has_expired(backup));
        self.check();
        self.bucket.pass(SignedDuration::from_hours(*[1, 25].choose(&mut self.rng).unwrap()));
    }

    fn client(&mut self, turns: &Arc<Turns>, number: usize) -> Bucket {
        let turns = turns.clone();
        let requests_left = Mutex::new(self.rng.random_range(0..400));
        let dies_in_prune = self.rng.random_bool(0.3);
        let client = self.bucket.before(move |call| {
            turns.wait(number, call);
            let mut left = requests_left.lock();
            *left -= 1;
            if dies_in_prune && matches!(call, Call::Remove(Name { kind: Kind::Index, id }) if id != Id::default()) {
                *left = 1.min(*left);
            }
            if *left < 0 { Err(Error::Connection { cause: "killed".into() }) } else { Ok(()) }
        });
        // A name is missing from one of the job's listings at most.
        let listing = Mutex::new((StdRng::from_rng(&mut self.rng), BTreeSet::new()));
        let mut client = client.listing(move |name| {
            let (rng, omitted) = &mut *listing.lock();
            if rng.random_bool(0.15) && omitted.insert(name) { 0 } else { rng.random_range(1..3) }
        });
        client.lag = *[0, 0, 3, 30].choose(&mut self.rng).unwrap();
        client.skew = SignedDuration::from_mins(self.rng.random_range(-14..15));
        client
    }

    fn job(&mut self) -> (Job, Content) {
        let keep = Retention { last: KEPT as u32, ..Retention::default() };
        match self.rng.random_range(0..7) {
            0 => return (Job::Forget { keep, lineage: "own".into() }, Content::new()),
            1..5 if !self.promised.is_empty() => {
                let (backup, _) = self.promised.remove(self.rng.random_range(0..self.promised.len()));
                return (Job::Remove(removal(&backup)), Content::new());
            }
            _ => self.sequence += 1,
        }
        // Few contents, so that a backup needs what a removed one had.
        let content =
            (0..3).map(|name| (name.to_string(), noise(self.rng.random_range(0..4), 2000))).collect::<Content>();
        content
            .iter()
            .for_each(|(name, bytes)| _ = self.bucket.world.write(&format!("{}/{name}", self.sequence), bytes));
        let folder = self.bucket.world.at(&format!("source/{}", self.sequence));
        let mut save = Save { folder, keep, ..self.bucket.world.request(self.sequence) };
        if self.rng.random() {
            self.scheduled.push(self.sequence)
        } else {
            save.lineage.clear()
        }
        (Job::Save(save), content)
    }

    fn check(&self) {
        for (backup, content) in &self.promised {
            assert_eq!(self.bucket.content(backup).map(|found| found == *content), Ok(true), "{backup:?}");
        }
    }

    /// Without faults, prunes leave a valid repository, and removals an empty one.
    fn finish(self) {
        let bucket = &self.bucket;
        for _ in 0..2 {
            bucket.pass(GRACE * 2);
            bucket.prune().unwrap();
        }
        self.check();
        restic::check(&bucket.session());
        for (backup, _) in Snapshots::load(&bucket.session()).unwrap().backups() {
            bucket.run(Job::Remove(removal(&backup))).unwrap();
        }
        assert_eq!([Kind::Pack, Kind::Lock].map(|kind| bucket.names(kind).len()), [0, 0]);
    }
}

impl Turns {
    fn wait(&self, job: usize, call: Call) {
        // Mostly between a job's decision and the change that follows from it.
        let chance = match call {
            Call::Put(Name { kind: Kind::Index | Kind::Snapshot, .. })
            | Call::Remove(Name { kind: Kind::Pack, .. }) => 0.6,
            Call::Get(_) | Call::Put(_) | Call::List(_) | Call::Remove(_) => 0.02,
        };
        let mut queue = self.queue.lock();
        self.changed.wait_while(&mut queue, |(jobs, _)| jobs[0] != job);
        if queue.1.random_bool(chance) {
            queue.0.rotate_left(1);
            self.changed.notify_all();
            self.changed.wait_while(&mut queue, |(jobs, _)| jobs[0] != job);
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.queue.lock().0.retain(|job| *job != self.1);
        self.0.changed.notify_all();
    }
}
