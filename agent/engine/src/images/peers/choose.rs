//! Which part is requested next, and from which node.

use rand::Rng;
use rand::seq::IndexedRandom;

use super::parts::PartSet;

/// Requests to one node at a time: while one is answered, the next one is under way.
const PER_NODE: usize = 2;

/// A node that may send parts of a blob.
#[derive(Debug)]
pub struct Candidate<'a> {
    pub parts: &'a PartSet,
    /// Requests that it has not answered yet.
    pub running: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartChoice {
    /// The position among the candidates.
    pub node: usize,
    pub part: usize,
}

/// Chooses a node, by its position in `candidates`, and the part to request from it. `None` while no node with a part of
/// `wanted` is free.
///
/// Of the parts of a node, that which the fewest other nodes have comes first, and chance decides among equals. So nodes
/// that fetch the same image at the same time get different parts, and then have something for each other: the node that
/// built the image sends it little more than once.
pub fn choose(wanted: &[usize], candidates: &[Candidate<'_>], rng: &mut impl Rng) -> Option<PartChoice> {
    let mut free: Vec<usize> = (0..candidates.len()).filter(|at| candidates[*at].running < PER_NODE).collect();
    free.sort_by_key(|at| (candidates[*at].running, candidates[*at].parts.len()));
    let holders = |part: usize| candidates.iter().filter(|candidate| candidate.parts.contains(part)).count();
    for at in free {
        let mut rarest = usize::MAX;
        let mut best = Vec::new();
        for part in wanted.iter().copied().filter(|part| candidates[at].parts.contains(*part)) {
            let count = holders(part);
            if count < rarest {
                rarest = count;
                best = Vec::new();
            }
            if count == rarest {
                best.push(part);
            }
        }
        if let Some(part) = best.choose(rng) {
            return Some(PartChoice { node: at, part: *part });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn set(parts: &[usize]) -> PartSet {
        let mut set = PartSet::none(10);
        parts.iter().for_each(|part| set.insert(*part));
        set
    }

    #[test]
    fn what_the_fewest_nodes_have_comes_first() {
        let mut rng = StdRng::seed_from_u64(1);
        let whole = PartSet::all(10);
        let some = set(&[0, 1, 2]);
        let candidates =
            |first, second| [Candidate { parts: &whole, running: first }, Candidate { parts: &some, running: second }];
        assert_eq!(choose(&[0, 1, 5], &candidates(0, 2), &mut rng), Some(PartChoice { node: 0, part: 5 }));
        assert_eq!(
            choose(&[0, 5], &candidates(0, 0), &mut rng),
            Some(PartChoice { node: 1, part: 0 }),
            "from the node that has less"
        );
        assert_eq!(choose(&[5], &candidates(2, 0), &mut rng), None, "a busy node is not asked");
        assert_eq!(choose(&[], &candidates(0, 0), &mut rng), None);
    }

    /// Rounds in which each node sends as many parts as its line carries.
    #[test]
    fn the_first_node_sends_little_more_than_one_copy_to_many_others() {
        const PARTS: usize = 75;
        const NODES: usize = 9;
        const PER_ROUND: usize = 4;
        let mut rng = StdRng::seed_from_u64(7);
        let mut have = vec![PartSet::none(PARTS); NODES];
        have[0] = PartSet::all(PARTS);
        let mut sent = vec![0; NODES];
        let mut rounds = 0;
        while !have.iter().all(PartSet::is_all) {
            rounds += 1;
            assert!(rounds < 200, "it does not end");
            let known = have.clone();
            let mut line = [PER_ROUND; NODES];
            for _ in 0..PER_ROUND {
                for (node, here) in have.iter_mut().enumerate().skip(1) {
                    let wanted: Vec<usize> = here.missing().collect();
                    let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
                    let busy = |other: usize| if line[other] == 0 { PER_NODE } else { 0 };
                    let candidates: Vec<_> =
                        others.iter().map(|o| Candidate { parts: &known[*o], running: busy(*o) }).collect();
                    if let Some(PartChoice { node: at, part }) = choose(&wanted, &candidates, &mut rng) {
                        line[others[at]] -= 1;
                        sent[others[at]] += 1;
                        here.insert(part);
                    }
                }
            }
        }
        assert!(sent[0] < 2 * PARTS, "{sent:?}");
        // One after the other, the first node would need this many rounds.
        assert!(rounds * 4 < (NODES - 1) * PARTS / PER_ROUND, "{rounds}");
    }
}
