//! The replay window: each message counter is accepted only once (paper, section 5.4.6; the algorithm is that of RFC
//! 6479). The window is large, because whole batches of datagrams may overtake each other.

/// How far a counter may be behind the newest one.
pub const WINDOW: u64 = 8192;
/// One word more than the window, so that the newest word can be partly filled (RFC 6479, section 2).
const WORDS: usize = WINDOW as usize / 64 + 1;

#[derive(Debug)]
pub struct Replay {
    /// One more than the largest accepted counter.
    next: u64,
    words: [u64; WORDS],
}

impl Default for Replay {
    fn default() -> Replay {
        Replay { next: 0, words: [0; WORDS] }
    }
}

impl Replay {
    /// Whether the counter has not been accepted yet, and is inside the window.
    pub fn is_new(&self, number: u64) -> bool {
        if number >= self.next {
            return true;
        }
        self.next - number <= WINDOW && self.words[word(number)] & bit(number) == 0
    }

    /// Accepts the counter of an authentic message. False if [`Replay::is_new`] is false.
    pub fn mark(&mut self, number: u64) -> bool {
        if !self.is_new(number) {
            return false;
        }
        if number >= self.next {
            // The words between the newest one and that of this counter contain bits of an earlier round.
            let newest = self.next.saturating_sub(1) / 64;
            let target = number / 64;
            for step in 1..=(target - newest).min(WORDS as u64) {
                self.words[((newest + step) % WORDS as u64) as usize] = 0;
            }
            self.next = number + 1;
        }
        self.words[word(number)] |= bit(number);
        true
    }
}

fn word(number: u64) -> usize {
    (number / 64 % WORDS as u64) as usize
}

fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_counter_is_accepted_once_and_never_when_too_old() {
        let mut replay = Replay::default();
        assert!(replay.mark(0) && !replay.mark(0));
        assert!(replay.mark(WINDOW) && replay.mark(1) && !replay.mark(1));
        assert!(!replay.is_new(0));
        assert!(replay.mark(3 * WINDOW));
        assert!(!replay.is_new(2 * WINDOW) && replay.is_new(2 * WINDOW + 1));
    }

    proptest! {
            /// Compares with a set that contains all accepted counters.
            #[test]
            fn it_matches_an_unbounded_set(steps in proptest::collection::vec((0u64..20_000, any::<bool>()), 1..400)) {
                let mut replay = Replay::default();
    let mut seen = HashSet::new();
    let mut base = 0u64;
    let mut next = 0u64;
                for (offset, jump) in steps {
                    if jump {
                        base += offset / 4;
                    }
                    let number = (base + offset).saturating_sub(10_000);
                    let fresh = !seen.contains(&number) && (number >= next || next - number <= WINDOW);
                    prop_assert_eq!(replay.mark(number), fresh);
                    if fresh {
                        seen.insert(number);
                        next = next.max(number + 1);
                    }
                }
            }
        }
}
