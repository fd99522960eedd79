//! Random failures during a random workload, both derived from one seed, and the checks that follow.
//!
//! ```text
//! seed ──► schedule (kills, cuts, disks) ──► lab ◄── workload, kubectl and builds (clients) ◄── seed
//!                                             │            └──► histories ──► linear
//!                                             └──► converge: desired = observed state, on every node; residue: nothing is left
//! ```

pub mod builds;
pub mod converge;
pub mod kubectl;
pub mod linear;
pub mod residue;
pub mod schedule;
pub mod workload;

/// A random number generator whose numbers depend on the seed only, and not on versions of libraries, so that runs can
/// be replayed. SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number generators", 2014).
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        let mut random = Self(seed);
        // Otherwise, similar seeds start with similar numbers.
        random.number();
        random
    }

    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `limit`.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.number() % limit.max(1)
    }

    /// Returns a random element.
    ///
    /// # Panics
    /// When the slice is empty.
    pub fn pick<'a, T>(&mut self, among: &'a [T]) -> &'a T {
        let index = usize::try_from(self.below(among.len() as u64)).expect("an index fits");
        &among[index]
    }
}
