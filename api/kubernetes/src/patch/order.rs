//! The order of a merged list. It matters for init containers, and for variables that refer to earlier ones.
//!
//! Both functions order the positions below `all`, of which those below `known` were in the list before. `named` has
//! those that the client named, in its order and each once. The others stay near their neighbours.

use std::collections::HashSet;

/// As a strategic merge patch: another item comes first only if it was before the next named one.
pub fn of_patch(known: usize, all: usize, named: &[usize]) -> Vec<usize> {
    let is_named: HashSet<usize> = named.iter().copied().collect();
    let mut others = (0..all).filter(|at| !is_named.contains(at)).peekable();
    let mut order = Vec::new();
    for &next in named {
        order.extend(std::iter::from_fn(|| others.next_if(|other| *other < next && next < known)));
        order.push(next);
    }
    order.extend(others);
    order
}

/// As a server-side apply: other items come first up to the next named one that was in the list.
pub fn of_apply(known: usize, all: usize, named: &[usize]) -> Vec<usize> {
    let is_named: HashSet<usize> = named.iter().copied().collect();
    let mut shared = named.iter().filter(|at| **at < known).peekable();
    let mut order = Vec::new();
    let mut before = (0..known).peekable();
    for &next in named {
        let anchor = shared.peek().map(|at| **at);
        order.extend(
            std::iter::from_fn(|| before.next_if(|at| Some(*at) != anchor)).filter(|at| !is_named.contains(at)),
        );
        order.push(next);
        if shared.next_if_eq(&&next).is_some() {
            before.next();
        }
    }
    order.extend(before.chain(known..all).filter(|at| !is_named.contains(at)));
    order
}
