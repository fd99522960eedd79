//! Limits the open streams of each session.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// Each tab has up to two.
const MAX_STREAMS: usize = 64;

#[derive(Clone, Default)]
pub struct Streams(Arc<Mutex<HashMap<String, usize>>>);

/// One open stream.
pub struct Permit {
    streams: Streams,
    session: String,
}

impl Streams {
    fn open_of_sessions(&self) -> MutexGuard<'_, HashMap<String, usize>> {
        // Changed in one step each.
        self.0.lock()
    }

    /// `None` when the session has too many.
    pub fn begin(&self, session: &str) -> Option<Permit> {
        let mut open = self.open_of_sessions();
        let count = open.entry(session.to_owned()).or_default();
        if *count >= MAX_STREAMS {
            return None;
        }
        *count += 1;
        drop(open);
        Some(Permit { streams: self.clone(), session: session.to_owned() })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.streams.open_of_sessions();
        if let Some(count) = open.get_mut(&self.session) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.session);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_has_a_limit_of_its_own() {
        let streams = Streams::default();
        let mut permits: Vec<Permit> = (0..MAX_STREAMS).map(|_| streams.begin("a").unwrap()).collect();
        assert!(streams.begin("a").is_none() && streams.begin("b").is_some());
        permits.pop();
        assert!(streams.begin("a").is_some());
        drop(permits);
        assert!(streams.open_of_sessions().is_empty());
    }
}
