//! Sets of nodes, as bitmaps of their handles.

/// One bit for each node handle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bits(Vec<u64>);

impl Bits {
    /// Contains only that handle.
    pub(crate) fn one(handle: u32) -> Self {
        let mut bits = Self::default();
        bits.set(handle, true);
        bits
    }

    pub(crate) fn set(&mut self, handle: u32, is: bool) {
        let word = handle as usize / 64;
        let bit = 1u64 << (handle % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        if is {
            self.0[word] |= bit;
        } else {
            self.0[word] &= !bit;
        }
    }

    pub(crate) fn has(&self, handle: u32) -> bool {
        self.0.get(handle as usize / 64).is_some_and(|word| word & (1 << (handle % 64)) != 0)
    }

    /// Removes the handles that `filter` lacks. Returns how many were removed.
    pub(super) fn and(&mut self, filter: &Self) -> usize {
        let mut lost = 0;
        for (at, word) in self.0.iter_mut().enumerate() {
            let kept = *word & filter.0.get(at).copied().unwrap_or_default();
            lost += (*word ^ kept).count_ones() as usize;
            *word = kept;
        }
        lost
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        other.0.iter().enumerate().all(|(at, word)| word & !self.0.get(at).copied().unwrap_or_default() == 0)
    }

    /// Removes the handles that do not pass. Returns how many were removed.
    pub(crate) fn retain(&mut self, mut passes: impl FnMut(u32) -> bool) -> usize {
        let refused: Vec<u32> = self.iter().filter(|handle| !passes(*handle)).collect();
        refused.iter().for_each(|handle| self.set(*handle, false));
        refused.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        (0u32..).zip(&self.0).flat_map(|(at, word)| {
            let mut left = *word;
            std::iter::from_fn(move || {
                (left != 0).then(|| {
                    let bit = left.trailing_zeros();
                    left &= left - 1;
                    at * 64 + bit
                })
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bitmaps_are_sets(a in prop::collection::btree_set(0u32..300, 0..80), b in prop::collection::btree_set(0u32..300, 0..80)) {
            let bits = |set: &BTreeSet<u32>| {
                let mut bits = Bits::default();
                set.iter().for_each(|handle| bits.set(*handle, true));
                bits
            };
            let mut both = bits(&a);
            let lost = both.and(&bits(&b));
            let wanted: Vec<u32> = a.intersection(&b).copied().collect();
            prop_assert_eq!(lost, a.len() - wanted.len());
            prop_assert_eq!(both.is_empty(), wanted.is_empty());
            prop_assert!((0..300).all(|h| both.has(h) == wanted.contains(&h)));
            prop_assert_eq!(both.iter().collect::<Vec<_>>(), wanted);
        }
    }
}
