//! Services whose slots are identities, as those of a StatefulSet: they always have the slots from 1 to their number of
//! replicas.

use std::collections::BTreeMap;

use skep_proto::model::kube::order::Members;

use super::slot::{Slot, Verdict};
use super::{Input, MustMove, must_move, paced};

/// The slots that are not empty.
type Judged<'a> = BTreeMap<u32, (Verdict, Slot<'a>)>;

/// The slots above `wanted` that are removed now, and those that wait for their turn.
pub(super) fn surplus(input: &Input<'_>, members: Members, judged: &Judged<'_>, wanted: u32) -> (Vec<u32>, Vec<u32>) {
    let mut now: Vec<u32> = judged.keys().rev().copied().take_while(|number| *number > wanted).collect();
    if members == Members::Parallel {
        return (now, Vec::new());
    }
    let highest = now.first().copied().unwrap_or(u32::MAX);
    let is_stopping = input.state.rows_of_service(input.reference).any(|(_, row)| {
        row.slot > highest
            && !row.is_dead()
            && row.node.is_some()
            && must_move(input.state, row) != Some(MustMove::Lost)
    });
    // As in Kubernetes, a member leaves only while all below it are ready.
    let may_leave = !is_stopping && judged.range(..highest).all(|(_, below)| is_ready(input, below));
    let later = now.split_off(now.len().min(usize::from(may_leave)));
    (now, later)
}

/// The empty slots that get a task now.
pub(super) fn missing(input: &Input<'_>, members: Members, judged: &Judged<'_>, wanted: u32) -> Vec<u32> {
    let empty = (1..=wanted).filter(|number| !judged.contains_key(number));
    if members == Members::Parallel {
        return empty.collect();
    }
    empty.take(1).filter(|first| judged.range(..first).all(|(_, below)| is_ready(input, below))).collect()
}

fn is_ready(input: &Input<'_>, (verdict, _): &(Verdict, Slot<'_>)) -> bool {
    matches!(verdict, Verdict::Occupied(occupant) if occupant.is_running && paced::is_available(input, occupant.newest))
}
