//! Decides how a cluster is upgraded, and what is left to do. Pure.

/// What a server has and runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeState {
    pub programs: Programs,
    pub daemon: Daemon,
    /// Its programs or its daemon are of a release that does not work beside the new one.
    pub is_outdated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Programs {
    Other,
    /// The new ones are installed.
    New,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Daemon {
    Stopped,
    /// It runs other programs than the new ones.
    Other,
    /// It runs the new programs, but is locked or does not answer yet.
    Starting,
    New,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    NodeByNode,
    /// All daemons are stopped together.
    Stopped,
    /// A stopped upgrade has begun. The cluster may not answer, so its record stands in for it.
    Continued,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Send,
    Stop,
    Replace,
    Start,
}

/// An action on several nodes at once. It ends on all of them before the next stage begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Stage {
    pub action: Action,
    /// Positions in the list of nodes.
    pub nodes: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Manager,
    Worker,
}

/// `has_record`: a server has the record of a stopped upgrade. That may be stale, if the upgrade was given up before it
/// stopped a daemon, or was finished by hand. So it counts only if the nodes show that it has begun.
pub fn method(nodes: &[NodeState], has_record: bool) -> Method {
    let has_begun = nodes.iter().any(|node| node.daemon != Daemon::Other);
    if has_record && has_begun {
        Method::Continued
    } else if nodes.iter().any(|node| node.is_outdated) {
        Method::Stopped
    } else {
        Method::NodeByNode
    }
}

/// What is left of a stopped upgrade.
///
/// Managers stop first and start last, so that no leader ever misses a worker. A daemon with the new programs stops
/// too if any other one has to, for the same reason.
pub fn stages(nodes: &[NodeState], roles: &[Role]) -> Vec<Stage> {
    let stage = |action, is_due: &dyn Fn(&NodeState, Role) -> bool| {
        let due = (0..nodes.len()).filter(|&position| is_due(&nodes[position], roles[position]));
        Stage { action, nodes: due.collect() }
    };
    let must_stop = nodes.iter().any(|node| node.programs == Programs::Other || node.daemon == Daemon::Other);
    let must_start = |node: &NodeState| must_stop || node.daemon != Daemon::New;
    let mut stages = vec![
        stage(Action::Send, &|node, _| node.programs == Programs::Other),
        stage(Action::Stop, &|_, role| must_stop && role == Role::Manager),
        stage(Action::Stop, &|_, role| must_stop && role == Role::Worker),
        stage(Action::Replace, &|node, _| node.programs == Programs::Other),
        stage(Action::Start, &|node, role| must_start(node) && role == Role::Worker),
        stage(Action::Start, &|node, role| must_start(node) && role == Role::Manager),
    ];
    stages.retain(|stage| !stage.nodes.is_empty());
    stages
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 4] = [Role::Worker, Role::Manager, Role::Worker, Role::Manager];
    const OLD: NodeState = NodeState { programs: Programs::Other, daemon: Daemon::Other, is_outdated: true };
    const RECENT: NodeState = NodeState { is_outdated: false, ..OLD };
    const NEW: NodeState = NodeState { programs: Programs::New, daemon: Daemon::New, is_outdated: false };

    /// Carries out at most `limit` actions on single nodes, and checks the rules after each.
    fn play(nodes: &mut [NodeState; 4], limit: usize) {
        let stages = stages(nodes, &ROLES);
        let steps = stages.iter().flat_map(|stage| stage.nodes.iter().map(|position| (stage.action, *position)));
        for (action, position) in steps.take(limit) {
            let runs = |node: &NodeState| node.daemon != Daemon::Stopped;
            let mut managers = nodes.iter().zip(ROLES).filter(|(_, role)| *role == Role::Manager);
            let mut workers = nodes.iter().zip(ROLES).filter(|(_, role)| *role == Role::Worker);
            match (action, ROLES[position]) {
                (Action::Send, _) => {}
                (Action::Stop, role) => {
                    assert!(role == Role::Manager || !managers.any(|(node, _)| runs(node)), "{nodes:?}");
                    nodes[position].daemon = Daemon::Stopped;
                }
                (Action::Replace, _) => {
                    assert!(!nodes.iter().any(runs), "{nodes:?}");
                    nodes[position] = NodeState { daemon: Daemon::Stopped, ..NEW };
                }
                (Action::Start, role) => {
                    assert!(nodes.iter().all(|node| node.programs == Programs::New), "{nodes:?}");
                    assert!(role == Role::Worker || workers.all(|(node, _)| runs(node)), "{nodes:?}");
                    nodes[position] = NEW;
                }
            }
        }
    }

    #[test]
    fn one_old_node_stops_the_whole_cluster() {
        assert_eq!(method(&[RECENT, RECENT], false), Method::NodeByNode);
        assert_eq!(method(&[NEW, RECENT], false), Method::NodeByNode);
        assert_eq!(method(&[RECENT, OLD], false), Method::Stopped);
        assert_eq!(method(&[NEW, OLD], false), Method::Stopped);
    }

    #[test]
    fn a_record_counts_only_when_its_upgrade_has_begun() {
        assert_eq!(method(&[OLD, OLD], true), Method::Stopped);
        assert_eq!(method(&[RECENT, RECENT], true), Method::NodeByNode);
        assert_eq!(method(&[NodeState { daemon: Daemon::Stopped, ..OLD }, OLD], true), Method::Continued);
        assert_eq!(method(&[NEW, NEW], true), Method::Continued);
    }

    #[test]
    fn managers_stop_first_and_start_last() {
        let stage = |action, nodes: &[usize]| Stage { action, nodes: nodes.to_vec() };
        let expected = [
            stage(Action::Send, &[0, 2, 3]),
            stage(Action::Stop, &[1, 3]),
            stage(Action::Stop, &[0, 2]),
            stage(Action::Replace, &[0, 2, 3]),
            stage(Action::Start, &[0, 2]),
            stage(Action::Start, &[1, 3]),
        ];
        assert_eq!(stages(&[OLD, NEW, OLD, OLD], &ROLES), expected);
    }

    #[test]
    fn a_locked_manager_is_started_again_and_nothing_is_stopped() {
        let locked = NodeState { daemon: Daemon::Starting, ..NEW };
        assert_eq!(stages(&[NEW, locked, NEW, NEW], &ROLES), [Stage { action: Action::Start, nodes: vec![1] }]);
    }

    #[test]
    fn an_upgrade_that_is_killed_twice_at_any_points_is_completed() {
        for first in 0..=16 {
            for second in 0..=16 {
                let mut nodes = [OLD; 4];
                for limit in [first, second, usize::MAX] {
                    assert_ne!(method(&nodes, true), Method::NodeByNode, "{nodes:?}");
                    play(&mut nodes, limit);
                }
                assert_eq!(nodes, [NEW; 4]);
                assert_eq!(stages(&nodes, &ROLES), []);
            }
        }
    }
}
