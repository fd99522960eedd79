//! The overview of a small cluster, for tests.

use std::collections::BTreeMap;

use skep_backend::control::ManagerStatus;
pub use skep_backend::state::testing::World;

use super::Overview;

pub trait Observed {
    fn overview(&self) -> Overview;
}

impl Observed for World {
    fn overview(&self) -> Overview {
        let managers = self.nodes.iter().filter_map(|n| Some((n.id, n.manager?.address)));
        let leader = self.nodes.iter().find(|n| n.manager.is_some() && !self.unreachable.contains(&n.id));
        let status = |(id, address)| {
            let reachable = !self.unreachable.contains(&id);
            (id, ManagerStatus { leader: leader.is_some_and(|n| n.id == id), reachable, lags: false, address })
        };
        Overview::new(self, &managers.map(status).collect::<BTreeMap<_, _>>())
    }
}
