//! The rules by which each cluster version applies entries. They are frozen.
//!
//! A log is replayed at each start, and later entries name the versions that earlier ones have given to objects. So an
//! entry must for ever have the effect that it had when it was written. `manager/tests/replay.rs` checks that on the
//! logs of all releases.

use skep_proto::model::same_tasks::Comparison;
use skep_proto::model::version::CLUSTER_VERSION;

use super::State;

#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// A status may add an error text to a state that is already recorded.
    pub records_late_errors: bool,
    /// A restarted task continues its pod.
    pub continues_pods: bool,
    /// Labels that are routes claim their hosts, ports and secrets.
    pub has_routes: bool,
    /// Indexes of nodes that have addresses are reused before others are assigned.
    pub reuses_node_indexes: bool,
    /// The status of a running pod follows its containers.
    pub records_pod_statuses: bool,
    /// A pod's time of change is the time at which it became ready.
    pub dates_readiness: bool,
    /// A scheduled job has the time of its last success.
    pub records_last_success: bool,
    /// Which changes of a spec replace its tasks.
    pub specs: Comparison,
}

impl Rules {
    const fn of(version: u32) -> Self {
        Self {
            records_late_errors: version >= 1,
            continues_pods: version >= 3,
            has_routes: version >= 8,
            reuses_node_indexes: version >= 9,
            records_pod_statuses: version >= 9,
            dates_readiness: version >= 16,
            records_last_success: version >= 16,
            specs: Comparison {
                ignores_aliases: version >= 2,
                compares_mesh_link: version >= 4,
                ignores_protection: version >= 7,
                routes_need_link: version >= 8,
                ignores_mount_order: version >= 17,
            },
        }
    }
}

impl State {
    /// The lowest version that all managers support; `None` until the first manager has a record.
    pub fn cluster_version(&self) -> Option<u32> {
        self.managers().map(|node| node.description.cluster_version).min()
    }

    pub(super) fn rules(&self) -> Rules {
        Rules::of(self.cluster_version().unwrap_or(CLUSTER_VERSION))
    }
}
