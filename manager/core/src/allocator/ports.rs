//! Allocates the published ports of the routing mesh. A port gets the number that it requests, or else a free number.

use std::collections::BTreeSet;

use skep_proto::model::Service;
use skep_proto::model::service::{EndpointSpec, PortConfig, Protocol, PublishMode};

use super::owners::owners;
use crate::store::State;

/// Range of automatically chosen ports (swarmkit's).
pub const DYNAMIC: std::ops::RangeInclusive<u16> = 30000..=32767;

/// The error text for [`Ports::resolve`].
pub(super) fn none_free() -> String {
    format!("no published port is free between {} and {}: choose one", DYNAMIC.start(), DYNAMIC.end())
}

pub(super) struct Ports<'a> {
    state: &'a State,
    /// The ports that have an owner. They are read when the first number is chosen.
    taken: Option<BTreeSet<(Protocol, u16)>>,
}

impl<'a> Ports<'a> {
    pub(super) fn of(state: &'a State) -> Self {
        Self { state, taken: None }
    }

    /// The ports of a service with their numbers; `None` if no number is free.
    pub(super) fn resolve(&mut self, service: &Service, spec: &EndpointSpec) -> Option<Vec<PortConfig>> {
        let mut resolved = Vec::with_capacity(spec.ports.len());
        for port in &spec.ports {
            let number = match (port.mode, port.published.filter(|n| *n != 0)) {
                (_, Some(number)) => Some(number),
                // The node of each task chooses one.
                (PublishMode::Host, None) => None,
                (PublishMode::Ingress, None) => Some(self.keep_or_choose(service, port, &resolved)?),
            };
            resolved.push(PortConfig { published: number, ..port.clone() });
        }
        Some(resolved)
    }

    /// The number that the port had before, or a free one.
    fn keep_or_choose(&mut self, service: &Service, port: &PortConfig, resolved: &[PortConfig]) -> Option<u16> {
        let is_new =
            |number: &u16| !resolved.iter().any(|p| p.protocol == port.protocol && p.published == Some(*number));
        let before = service.endpoint.ports.iter().filter(|p| {
            (p.protocol, p.target, p.mode, p.address) == (port.protocol, port.target, port.mode, port.address)
        });
        if let Some(number) = before.filter_map(|p| p.published).find(|n| DYNAMIC.contains(n) && is_new(n)) {
            return Some(number);
        }
        let taken = self.taken.get_or_insert_with(|| owners(self.state).map(|(number, _)| number).collect());
        let number = DYNAMIC.clone().find(|number| !taken.contains(&(port.protocol, *number)))?;
        taken.insert((port.protocol, number));
        Some(number)
    }
}
