//! Problems of a node that only the leader can see: its clock, and a second host with its identity. Pure.

use std::net::IpAddr;
use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::doctor::Check;
use skep_proto::model::node::NodeProblem;

/// Name of the check that finds a copy of a node.
pub const IDENTITY: &str = "identity";
/// The difference of clocks for a warning. A smaller one may be the delay of a heartbeat.
const WARNING_SKEW: Duration = Duration::from_secs(10);
const FAILURE_SKEW: Duration = Duration::from_secs(60);

/// `sent` is the node's clock in a heartbeat that was received at `now`; `copy` is the address of a refused host.
pub fn problems(sent: Timestamp, now: Timestamp, copy: Option<IpAddr>) -> Vec<NodeProblem> {
    let copy = copy.map(|address| {
        Check::failed(
            IDENTITY,
            format!("the host at {address} has a copy of this node's disk, and is refused"),
            "on that host run `skep swarm leave --force`, then join it as a new node",
        )
    });
    clock(sent, now).into_iter().chain(copy).filter_map(NodeProblem::of).collect()
}

fn clock(sent: Timestamp, now: Timestamp) -> Option<Check> {
    let (skew, direction) = if sent > now { (sent.since(now), "ahead of") } else { (now.since(sent), "behind") };
    let seen = format!("its clock is {} s {direction} the leader's", skew.as_secs());
    let advice = "synchronise the clocks (timedatectl set-ntp true): certificates and schedules depend on them";
    match skew {
        _ if sent == Timestamp(0) || skew < WARNING_SKEW => None,
        _ if skew < FAILURE_SKEW => Some(Check::warning("clock", seen, advice)),
        _ => Some(Check::failed("clock", seen, advice)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_judged_by_its_distance_in_both_directions() {
        let judged = |sent| problems(Timestamp(sent), Timestamp(100_000), None).pop().map(|p| (p.failed, p.seen));
        assert_eq!((judged(95_000), judged(0)), (None, None));
        assert_eq!(judged(80_000), Some((false, "its clock is 20 s behind the leader's".into())));
        assert_eq!(judged(160_000), Some((true, "its clock is 60 s ahead of the leader's".into())));
    }
}
