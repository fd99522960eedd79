//! Distribution of new connections over tasks. When a task is added or removed, only elements of maps change, and no
//! rule.
//!
//! The tasks behind an address or port are numbered from 0 without gaps, and a map contains each task under its number.
//! A rule draws a random number and looks it up. The kernel draws below a constant, so there are rules for a fixed list
//! of sizes, and each address uses the rules of its size:
//!
//! ```text
//! vips:        10.0.1.200 -> goto balance-10          changes when the size does
//! backends:    10.0.1.200 . 0 -> 10.0.1.10            changes with each task
//!              ...
//!              10.0.1.200 . 8 -> 10.0.1.18
//! balance-10:  five times: dnat to backends[destination . random below 10]
//!              then below 8, then 0
//! ```
//!
//! The sizes are 1 to 8, then four in each power of two. If no task has the drawn number, the next rule draws again.
//! The rule before the last one draws below a number that always has tasks. The share of each task therefore differs
//! from the average by at most a thousandth.
//!
//! Elements without a verdict are the only thing that the kernel changes without checking all rules of the table. A
//! packet that is between rule and map lookup during such a change finds the old task, or the new one, or none and
//! draws again. The last rule is for packets that several changes overtook.
//!
//! A change of the size also changes the chain. A packet that entered a base chain before the change still sees the old
//! rules, in which the new chain has no rules or the old one has lost its own, and is not translated. Each base chain
//! is therefore followed by a second one: the kernel (`nf_nat_inet_fn`) continues there if the first one translated
//! nothing, and the packet finds the new rules. Without the second chain, 22 of 7.8 million packets were refused while
//! a size changed 2,000 times (test `kernel::balance`).

use std::collections::BTreeSet;

/// Sizes up to this one exist without gaps.
const EXACT: u32 = 8;
/// Number of draws below a size that may exceed the number of tasks. At most a fifth of the draws find no task.
const TRIES: usize = 5;

/// The smallest existing size for `count` tasks.
pub fn size(count: usize) -> u32 {
    let count = u32::try_from(count).expect("tasks are counted in 32 bits");
    if count <= EXACT {
        return count.max(1);
    }
    let power = count.next_power_of_two();
    let quarter = power / 8;
    (5..=8).map(|quarters| quarters * quarter).find(|size| *size >= count).unwrap_or(power)
}

/// The next smaller size. Every address with size `size` has more tasks than that.
fn smaller(size: u32) -> u32 {
    match size {
        0..=1 => 1,
        2..=EXACT => size - 1,
        _ => {
            let quarter = size.next_power_of_two() / 8;
            size - quarter
        }
    }
}

/// The upper bounds of the random numbers that the rules of a size draw, in order.
pub fn thresholds(size: u32) -> Vec<u32> {
    let tries = if size <= EXACT { 1 } else { TRIES };
    let mut thresholds = vec![size; tries];
    thresholds.extend([smaller(size), 1]);
    thresholds
}

/// Orders the wanted items with as few differences to `before` as possible: remaining items keep their numbers, new
/// ones fill the gaps, and the remaining gaps are filled from the end.
pub fn arrange<T: Ord + Copy>(before: &[T], wanted: &BTreeSet<T>) -> Vec<T> {
    let mut new = {
        let stay: BTreeSet<&T> = before.iter().filter(|one| wanted.contains(*one)).collect();
        wanted.iter().filter(|one| !stay.contains(one)).copied().collect::<Vec<_>>().into_iter()
    };
    let mut seen = BTreeSet::new();
    // A damaged record may contain duplicates, which count once.
    let stays = |one: &T, seen: &mut BTreeSet<T>| wanted.contains(one) && seen.insert(*one);
    let mut slots: Vec<Option<T>> =
        before.iter().map(|one| if stays(one, &mut seen) { Some(*one) } else { new.next() }).collect();
    slots.extend(new.map(Some));
    let mut order = Vec::with_capacity(wanted.len());
    let mut from = 0;
    while from < slots.len() {
        match slots[from] {
            Some(one) => {
                order.push(one);
                from += 1;
            }
            None => drop(slots.swap_remove(from)),
        }
    }
    order
}

/// The numbers at which `after` differs from `before`, with the new item.
pub fn changed_positions<'a, T: PartialEq>(
    before: &'a [T],
    after: &'a [T],
) -> impl Iterator<Item = (u32, Option<&'a T>)> {
    let numbers = 0..before.len().max(after.len());
    let differs = numbers.filter(move |number| before.get(*number) != after.get(*number));
    differs.map(move |number| (index(number), after.get(number)))
}

/// A position as a map key.
pub fn index(position: usize) -> u32 {
    u32::try_from(position).expect("tasks are counted in 32 bits")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The share of each of `count` tasks in new connections.
    fn shares(count: usize) -> Vec<f64> {
        let mut shares = vec![0.0; count];
        let mut left = 1.0;
        for below in thresholds(size(count)) {
            let there = count.min(below as usize);
            let each = left / f64::from(below);
            shares[..there].iter_mut().for_each(|share| *share += each);
            left -= each * there as f64;
        }
        assert!(left < 1e-9, "{left} of {count} tasks' connections reach no task");
        shares
    }

    #[test]
    fn shares_differ_by_at_most_a_thousandth_and_are_exact_for_small_numbers() {
        for count in (1..=2100).chain([4097, 12_289, 16_384, 49_153, 65_536]) {
            let bound = if count <= 8 { 1e-9 } else { 0.001 };
            for share in shares(count) {
                let off = share * count as f64 - 1.0;
                assert!(off.abs() < bound, "one of {count} is off by {off}");
            }
        }
    }

    #[test]
    fn there_are_few_sizes_and_each_one_is_its_own_size() {
        assert_eq!(
            [0, 1, 2, 7, 8, 9, 10, 11, 13, 17, 21, 25, 33].map(size),
            [1, 1, 2, 7, 8, 10, 10, 12, 14, 20, 24, 28, 40]
        );
        let all: BTreeSet<u32> = (1..=10_000).map(size).collect();
        assert_eq!(all.len(), 8 + 4 * 10 + 1);
        for (before, next) in all.iter().zip(all.iter().skip(1)) {
            assert_eq!(smaller(*next), *before);
        }
        assert!(all.iter().all(|one| size(*one as usize) == *one));
    }

    #[test]
    fn a_removed_item_is_replaced_by_a_new_one_or_by_the_last_one() {
        assert_eq!(arrange(&[1, 2, 3, 4], &[1, 3, 4].into()), [1, 4, 3]);
        assert_eq!(arrange(&[1, 2, 3, 4], &[1, 3, 4, 9].into()), [1, 9, 3, 4]);
        assert_eq!(arrange(&[1, 2, 3, 4], &[3, 9].into()), [9, 3]);
        assert_eq!(arrange(&[2, 1], &[1, 2, 3].into()), [2, 1, 3]);
        assert_eq!(arrange(&[5, 5, 1, 5], &[1, 5].into()), [5, 1]);
        let moved: Vec<_> = changed_positions(&[1, 2, 3, 4], &[1, 4, 3]).collect();
        assert_eq!(moved, [(1, Some(&4)), (3, None)]);
    }

    proptest! {
        #[test]
        fn an_order_is_complete_and_moves_as_few_items_as_possible(
            before in proptest::collection::btree_set(0u8..40, 0..40), wanted in proptest::collection::btree_set(0u8..40, 0..40),
        ) {
            let first: Vec<u8> = before.iter().rev().copied().collect();
            let order = arrange(&first, &wanted);
            prop_assert_eq!(order.len(), wanted.len());
            prop_assert_eq!(&order.iter().copied().collect::<BTreeSet<_>>(), &wanted);
            // Each new item changes one element. Without a new item, each gap changes one element and the end another
            // one.
            let come = wanted.difference(&before).count();
            let gone = before.difference(&wanted).count();
            prop_assert!(changed_positions(&first, &order).count() <= come.max(gone) + gone.saturating_sub(come));
        }
    }
}
