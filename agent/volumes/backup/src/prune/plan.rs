//! Decides what becomes of each pack. Pure.

use jiff::{SignedDuration, Timestamp};

use crate::format::{BlobKind, MAX_BLOBS, PACK_SIZE, TREE_PACK_SIZE};

/// Between marking a pack as unused and deleting it. A job without a lock still finds it, and so does a backup that
/// was missing from the listings.
pub const GRACE: SignedDuration = SignedDuration::from_hours(24);
/// Packs are rewritten until at most one byte in so many is unused.
const TOLERATED: u64 = 20;
/// One run rewrites at most this part of the used bytes, or [`MIN_BUDGET`].
const BUDGET: u64 = 10;
const MIN_BUDGET: u64 = 256 << 20;
/// Packs below a quarter of a full one are merged when there are so many.
const MANY_SMALL: usize = 10;

#[derive(Debug, Clone, Copy)]
pub struct Usage {
    pub kind: BlobKind,
    /// Bytes of its blobs that backups need, and of the others.
    pub used: u64,
    pub unused: u64,
    pub blobs: usize,
    pub marked_at: Option<Timestamp>,
    pub written_at: Timestamp,
    /// It is younger than all snapshots, so its own may be yet to come, or not listed yet.
    pub is_after_snapshots: bool,
    pub is_damaged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Keep,
    /// Its used blobs are copied to a new pack, and it is marked.
    Repack,
    Marked(Timestamp),
    Delete,
}

pub fn plan(packs: &[Usage], now: Timestamp) -> Vec<Fate> {
    let fate = |pack: &Usage| match pack.marked_at {
        _ if pack.used > 0 => Fate::Keep,
        Some(at) if now.duration_since(at) >= GRACE => Fate::Delete,
        None if pack.is_after_snapshots && is_young(pack, now) && !pack.is_damaged => Fate::Keep,
        at => Fate::Marked(at.unwrap_or(now)),
    };
    let mut fates: Vec<_> = packs.iter().map(fate).collect();
    let mut kept: Vec<_> = packs.iter().zip(&mut fates).filter(|(pack, _)| pack.used > 0).collect();
    let used: u64 = kept.iter().map(|(pack, _)| pack.used).sum();
    let mut unused: u64 = kept.iter().map(|(pack, _)| pack.unused).sum();
    let count_small = |kind| kept.iter().filter(|(pack, _)| pack.kind == kind && is_small(pack)).count();
    let small_data = count_small(BlobKind::Data);
    let small_trees = count_small(BlobKind::Tree);
    // First those that free the most for each byte that is copied.
    kept.sort_unstable_by_key(|(pack, _)| pack.used * 1024 / (pack.used + pack.unused));
    let mut budget = MIN_BUDGET.max(used / BUDGET);
    for (pack, fate) in kept {
        let small = if pack.kind == BlobKind::Data { small_data } else { small_trees };
        let is_due = (pack.unused > 0 && unused > used / TOLERATED) || (is_small(pack) && small >= MANY_SMALL);
        if (is_due || pack.is_damaged) && pack.used <= budget {
            *fate = Fate::Repack;
            budget -= pack.used;
            unused -= pack.unused;
        }
    }
    fates
}

/// The positions of the packs that a full store may lose before their grace has ended: marked ones first, then by age.
pub fn spare(packs: &[Usage], now: Timestamp) -> Vec<usize> {
    let mut spare: Vec<_> = (0..packs.len()).filter(|at| packs[*at].used == 0 && !is_young(&packs[*at], now)).collect();
    spare.sort_by_key(|at| (packs[*at].marked_at.unwrap_or(Timestamp::MAX), packs[*at].written_at));
    spare
}

pub fn pack_size(kind: BlobKind) -> usize {
    if kind == BlobKind::Data { PACK_SIZE } else { TREE_PACK_SIZE }
}

fn is_young(pack: &Usage, now: Timestamp) -> bool {
    now.duration_since(pack.written_at) < GRACE
}

fn is_small(pack: &Usage) -> bool {
    pack.used + pack.unused < pack_size(pack.kind) as u64 / 4 && pack.blobs < MAX_BLOBS / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_000_000, 0);

    fn pack(used: u64, unused: u64) -> Usage {
        Usage {
            kind: BlobKind::Data,
            used: used << 20,
            unused: unused << 20,
            blobs: 1,
            marked_at: None,
            written_at: NOW,
            is_after_snapshots: false,
            is_damaged: false,
        }
    }

    #[test]
    fn a_young_pack_is_left_to_the_backup_that_may_still_name_it() {
        let young = Usage { is_after_snapshots: true, ..pack(0, 8) };
        let packs = [young, Usage { written_at: NOW - GRACE, ..young }];
        assert_eq!((plan(&packs, NOW), spare(&packs, NOW)), (vec![Fate::Keep, Fate::Marked(NOW)], vec![1]));
    }

    #[test]
    fn an_unused_pack_is_marked_and_deleted_after_the_grace_unless_it_is_needed_again() {
        let marked = |used, at| Usage { marked_at: Some(at), ..pack(used, 8 - used) };
        let old = NOW - GRACE;
        let recent = NOW - GRACE + SignedDuration::from_secs(1);
        let fates = plan(&[pack(0, 8), marked(0, recent), marked(0, old), marked(8, old)], NOW);
        assert_eq!(fates, [Fate::Marked(NOW), Fate::Marked(recent), Fate::Delete, Fate::Keep]);
    }

    #[test]
    fn the_emptiest_packs_are_rewritten_until_a_twentieth_is_unused() {
        let packs = [&[pack(7, 1), pack(1, 7)][..], &[pack(8, 0); 4]].concat();
        assert_eq!(plan(&packs, NOW)[..3], [Fate::Keep, Fate::Repack, Fate::Keep]);
        let repacked = plan(&[pack(4, 4); 1000], NOW).into_iter().filter(|fate| *fate == Fate::Repack);
        assert_eq!(repacked.count(), 100);
    }

    #[test]
    fn small_packs_are_merged_when_there_are_many() {
        assert_eq!(plan(&[pack(1, 0); 9], NOW), [Fate::Keep; 9]);
        assert_eq!(plan(&[pack(1, 0); 10], NOW), [Fate::Repack; 10]);
    }
}
