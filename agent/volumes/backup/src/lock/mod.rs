//! restic's locks: a job writes its own, then looks for one that conflicts, and gives way if there is one.
//!
//! Ages are differences between times of the store, so the clocks of the lock's holders do not matter. No lock is
//! written that could not be removed; such a job still honours the locks of others.

mod file;

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Instant;

use jiff::{SignedDuration, Timestamp};
use parking_lot::RwLock;

use self::file::{LockFile, STALE};
use crate::Error;
use crate::format::Id;
use crate::session::{SETTLING, Session};
use crate::store::{Kind, Listed, Name};

/// A lock that was not renewed for so long is lost. That is well before others take it for stale.
const TRUSTED: SignedDuration = SignedDuration::from_mins(7);
/// Uploads of a lock, while each is slow.
const WRITES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// It never waits: the holder of a lock may be the server that has just died, and a restore checks what it reads.
    Restore,
    Verify,
    Save,
    /// The only one whose lock is exclusive.
    Delete,
}

pub struct Lock<'a> {
    session: &'a Session<'a>,
    purpose: Purpose,
    own: RwLock<Option<Written>>,
}

#[derive(Clone, Copy)]
struct Written {
    id: Id,
    /// By both clocks: one may be set back, and the other stands still while the machine is suspended.
    at: (Timestamp, Instant),
}

/// Calls `work` with a lock that is renewed until it returns.
pub fn hold<T>(session: &Session, purpose: Purpose, work: impl FnOnce(&Lock) -> Result<T, Error>) -> Result<T, Error> {
    let lock = &with_patience(session, purpose, || Lock::acquire(session, purpose))?;
    thread::scope(|scope| {
        let (_working, ended) = sync_channel::<()>(0);
        scope.spawn(move || {
            while ended.recv_timeout(session.clock.renewal) == Err(RecvTimeoutError::Timeout) {
                // The next turn tries again, and `remove` notices a lock that has expired meanwhile.
                _ = lock.renew();
            }
        });
        let result = work(lock);
        // The keys may only read, or the store be full. A later job then finds the damage again.
        _ = session.record_damage();
        result
    })
}

/// Repeats `attempt` while the repository is locked: for about 3 s to delete, and else for about a minute.
fn with_patience<T>(session: &Session, purpose: Purpose, attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    for number in 0..if purpose == Purpose::Delete { 4 } else { 22 } {
        match attempt() {
            Err(Error::Locked { .. }) => session.clock.pause(number),
            result => return result,
        }
        session.failure.check()?;
    }
    attempt()
}

impl<'a> Lock<'a> {
    /// Removes a file of the repository, unless the lock was lost.
    pub fn remove(&self, name: Name) -> Result<(), Error> {
        self.session.failure.check()?;
        self.own.read().map_or(Ok(()), |own| self.confirm(own))?;
        self.session.store.remove(name)?;
        self.session.seen().files.remove(&name);
        Ok(())
    }

    pub fn is_written(&self) -> bool {
        self.own.read().is_some()
    }

    /// Until no lock conflicts with this one.
    pub fn wait_for_others(&self) -> Result<(), Error> {
        with_patience(self.session, self.purpose, || self.check_others()).map(drop)
    }

    /// Fails if another lock conflicts. Returns whether the store lists this one, so that others see it.
    pub fn check_others(&self) -> Result<bool, Error> {
        let session = self.session;
        let own = self.own.read();
        let (others, store_time) = self.list_others(*own)?;
        // restic takes an empty file for an upload that broke off.
        for listed in others.values().filter(|listed| listed.size > 0) {
            let age = store_time.unwrap_or_else(|| session.clock.now()).duration_since(listed.written_at);
            // A time far ahead is from before the store's clock was set back.
            if age.abs() <= STALE {
                let file = match session.read::<LockFile>(name(listed.id)) {
                    Ok(Some(file)) => file,
                    Ok(None) => continue,
                    Err(error) if error.is_damaged() => LockFile::unknown(),
                    Err(error) => return Err(error),
                };
                if !file.is_abandoned(store_time.and(Some(age))) {
                    if file.exclusive || self.purpose == Purpose::Delete {
                        let holder = file.holder();
                        let is_by_skep = file.is_by_skep();
                        return Err(Error::Locked { repository: session.shown(), holder, is_by_skep });
                    }
                    continue;
                }
            }
            if store_time.is_some() {
                // For restic, which a stale lock stops, and for a holder that wakes up. It does not stop us.
                _ = session.store.remove(name(listed.id));
            }
        }
        Ok(store_time.is_some())
    }

    fn acquire(session: &'a Session<'a>, purpose: Purpose) -> Result<Self, Error> {
        let mut lock = Self { session, purpose, own: RwLock::default() };
        lock.own = RwLock::new(match (lock.write_first(), purpose) {
            (Ok(written), _) => written,
            // Reading needs no right to write, and a full store gets room only by deleting.
            (Err(_), Purpose::Restore | Purpose::Verify) | (Err(Error::Full { .. }), Purpose::Delete) => None,
            // A bucket's policy may list all folders but that of the locks.
            (Err(Error::Denied { .. }), Purpose::Save) => None,
            (Err(error), Purpose::Save | Purpose::Delete) => return Err(error),
        });
        if purpose != Purpose::Restore {
            lock.check_others()?;
        }
        Ok(lock)
    }

    /// `None` if a shared lock could not be removed again.
    fn write_first(&self) -> Result<Option<Written>, Error> {
        let Session { store, clock, .. } = self.session;
        // Keys without the right fail for any name. A store that retains files fails only for one that exists.
        let listed = store.list(Kind::Lock)?;
        let latest = listed.iter().map(|file| file.written_at).max().unwrap_or_default().min(clock.now());
        let stale = listed.iter().filter(|file| latest.duration_since(file.written_at) > STALE);
        let removed =
            store.remove(name(stale.min_by_key(|file| file.written_at).map(|file| file.id).unwrap_or_default()));
        if self.purpose != Purpose::Delete {
            return removed.is_ok().then(|| self.write(false)).transpose();
        }
        removed?;
        // An exclusive lock that stayed would stop backups, so a shared one goes first.
        store.remove(name(self.write(false)?.id))?;
        self.write(true).map(Some)
    }

    fn write(&self, is_exclusive: bool) -> Result<Written, Error> {
        let Session { store, clock, .. } = self.session;
        for _ in 0..WRITES {
            let at = (clock.now(), Instant::now());
            let content = self.session.encode(&LockFile::new(is_exclusive, at.0))?;
            let id = Id::of(&content);
            store.put(name(id), content)?;
            if at.1.elapsed() < clock.slow_write {
                return Ok(Written { id, at });
            }
            store.remove(name(id))?;
        }
        let cause = format!("{WRITES} uploads of a lock took more than {} s each", clock.slow_write.as_secs());
        Err(Error::Unreachable { cause })
    }

    /// Waits for a listing with our own lock, since that has the earlier ones too. Also returns the store's time then.
    fn list_others(&self, own: Option<Written>) -> Result<(BTreeMap<Id, Listed>, Option<Timestamp>), Error> {
        // Two listings at least: a lock that is renewed during one may be in it under neither name.
        let mut all = self.session.list(Kind::Lock)?;
        for attempt in 0..SETTLING {
            all.extend(self.session.list(Kind::Lock)?);
            let Some(own) = own else { break };
            if let Some(listed) = all.remove(&own.id) {
                return Ok((all, listed.written_at.checked_add(own.at.1.elapsed()).ok()));
            }
            self.session.clock.pause(attempt);
        }
        Ok((all, None))
    }

    /// A shared lock that was lost is written again. An exclusive one stays lost, since a backup may have been made.
    fn renew(&self) -> Result<(), Error> {
        let mut own = self.own.write();
        let Some(old) = *own else { return Ok(()) };
        let is_exclusive = self.purpose == Purpose::Delete;
        let new = self.write(is_exclusive)?;
        let is_lost = is_exclusive && self.confirm(old).is_err();
        let (kept, dropped) = if is_lost { (old, new) } else { (new, old) };
        *own = Some(kept);
        self.session.store.remove(name(dropped.id))
    }

    fn confirm(&self, Written { id, at }: Written) -> Result<(), Error> {
        let is_held = self.session.store.get(name(id), None)?.is_some()
            && self.session.clock.now().duration_since(at.0) < TRUSTED
            && at.1.elapsed() < TRUSTED.unsigned_abs();
        if is_held { Ok(()) } else { Err(Error::LockLost { repository: self.session.shown() }) }
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        if let Some(own) = self.own.get_mut() {
            // It expires otherwise.
            _ = self.session.store.remove(name(own.id));
        }
    }
}

fn name(id: Id) -> Name {
    Name { kind: Kind::Lock, id }
}
