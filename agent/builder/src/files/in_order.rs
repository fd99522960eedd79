//! A fingerprint of values of which some are computed in parallel.

use std::collections::VecDeque;
use std::io;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use super::digest::Fingerprint;

/// About as many as a disk can feed.
const MAX_THREADS: usize = 4;

/// Adds values in the order of the calls, however long each takes to compute.
pub struct InOrder<'scope, 'env> {
    made: Fingerprint,
    scope: &'scope Scope<'scope, 'env>,
    pending: VecDeque<Pending<'scope>>,
}

struct Pending<'scope> {
    thread: ScopedJoinHandle<'scope, io::Result<String>>,
    /// The values between this thread's and the next one's.
    following: Vec<Vec<u8>>,
}

impl<'scope, 'env> InOrder<'scope, 'env> {
    pub fn new(made: Fingerprint, scope: &'scope Scope<'scope, 'env>) -> Self {
        Self { made, scope, pending: VecDeque::new() }
    }

    pub fn add(&mut self, value: &[u8]) {
        match self.pending.back_mut() {
            Some(last) => last.following.push(value.to_vec()),
            None => self.made.add(value),
        }
    }

    /// Adds the value that `compute` returns on another thread.
    pub fn spawn(&mut self, compute: impl FnOnce() -> io::Result<String> + Send + 'scope) -> io::Result<()> {
        self.collect_while(|pending| pending.len() >= MAX_THREADS)?;
        let thread = Builder::new().spawn_scoped(self.scope, compute)?;
        self.pending.push_back(Pending { thread, following: Vec::new() });
        Ok(())
    }

    /// Frees the values that no longer wait for a thread.
    pub fn collect_finished(&mut self) -> io::Result<()> {
        self.collect_while(|pending| pending.front().is_some_and(|first| first.thread.is_finished()))
    }

    pub fn finish(mut self) -> io::Result<String> {
        self.collect_while(|pending| !pending.is_empty())?;
        Ok(self.made.finish())
    }

    fn collect_while(&mut self, is_due: impl Fn(&VecDeque<Pending<'scope>>) -> bool) -> io::Result<()> {
        while is_due(&self.pending)
            && let Some(Pending { thread, following }) = self.pending.pop_front()
        {
            self.made.add(thread.join().expect("computing a digest does not panic")?.as_bytes());
            for value in following {
                self.made.add(&value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_value_keeps_its_place() {
        let (release, released) = std::sync::mpsc::channel();
        let found = std::thread::scope(|scope| {
            let mut made = InOrder::new(Fingerprint::new("test"), scope);
            made.spawn(move || Ok(released.recv().unwrap())).unwrap();
            made.add(b"b");
            made.spawn(|| Ok("c".into())).unwrap();
            made.collect_finished().unwrap();
            made.add(b"d");
            release.send("a".to_owned()).unwrap();
            made.finish().unwrap()
        });
        assert_eq!(found, Fingerprint::new("test").and("a").and("b").and("c").and("d").finish());
    }

    #[test]
    fn an_error_of_a_thread_is_returned() {
        std::thread::scope(|scope| {
            let mut made = InOrder::new(Fingerprint::new("test"), scope);
            made.spawn(|| Err(io::Error::other("unreadable"))).unwrap();
            assert_eq!(made.finish().unwrap_err().to_string(), "unreadable");
        });
    }
}
