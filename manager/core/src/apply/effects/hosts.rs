//! Which route gets the requests for a host and a path.

use std::collections::BTreeMap;

use skep_proto::model::route::Route;

use super::Services;

/// The routes of a stack, by host.
pub(super) struct Hosts<'a>(BTreeMap<&'a String, Vec<&'a Route>>);

impl<'a> Hosts<'a> {
    pub fn of(services: &Services<'a>) -> Self {
        let mut hosts = BTreeMap::<_, Vec<_>>::new();
        for route in services.values().flat_map(|spec| spec.routes()) {
            hosts.entry(&route.host).or_default().push(route);
        }
        Self(hosts)
    }

    pub fn routes(&self, host: &String) -> impl Iterator<Item = &'a Route> {
        self.0.get(host).into_iter().flatten().copied()
    }

    /// Whether the route gets the requests for a path, and no longer route of its host does.
    pub fn serves(&self, route: &Route, path: &str) -> bool {
        let is_longer = |other: &Route| other.path.len() > route.path.len() && covers(other, path);
        covers(route, path) && !self.routes(&route.host).any(is_longer)
    }
}

pub(super) fn covers(route: &Route, path: &str) -> bool {
    let rest = path.strip_prefix(&route.path);
    rest.is_some_and(|rest| rest.is_empty() || (!route.is_exact && rest.starts_with('/')))
}
