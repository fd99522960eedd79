//! Chooses the ports of the node that lead to a sandbox.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};

use super::{DYNAMIC_PORTS, State};
use crate::error::NetworkError;
use crate::plan::ingress::ListenPort;
use crate::spec::{HostPort, SandboxSpec};

impl State {
    /// The ports of `spec`, each with its number.
    pub(super) fn reserve_ports(
        &self,
        spec: &SandboxSpec,
        is_free: impl Fn(&HostPort) -> bool,
    ) -> Result<Vec<HostPort>, NetworkError> {
        let mut taken: HashMap<_, Vec<HostPort>> = HashMap::new();
        for port in self.records.values().flat_map(|record| &record.host_ports) {
            taken.entry((port.protocol, port.published)).or_default().push(*port);
        }
        let range = |at: usize| match (spec.host_ports[at].published, spec.ranges.get(&at)) {
            (Some(first), last) => first..=last.copied().unwrap_or(first),
            (None, _) => DYNAMIC_PORTS,
        };
        // Those with the least choice come first, so that no other one takes their number.
        let mut order: Vec<usize> = (0..spec.host_ports.len()).collect();
        order.sort_by_key(|at| range(*at).len());
        let mut given = spec.host_ports.clone();
        let mut untried = HashMap::new();
        for at in order {
            let port = spec.host_ports[at];
            let range = range(at);
            if let (Some(IpAddr::V6(address)), false) = (port.bind, self.ipv6) {
                let reason = "this node has no IPv6";
                return Err(NetworkError::Address { address: IpAddr::V6(address), reason });
            }
            let free = |number: u16| {
                let port = HostPort { published: Some(number), ..port };
                let mut others = taken.get(&(port.protocol, port.published)).into_iter().flatten();
                let first = ListenPort::on_all_addresses(port.protocol, number);
                let from = self.last_known.ingress.range(first..).map(|(key, _)| *key);
                let mut same = from.take_while(|key| key.protocol == port.protocol && key.number == number);
                let mesh = same.any(|key| port.clashes(&HostPort { bind: key.address, ..port }));
                (!mesh && others.all(|other| !port.clashes(other)) && is_free(&port)).then_some(port)
            };
            let address = port.bind.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            let none = || match range.start() == range.end() {
                true => NetworkError::PortTaken { address, port: *range.start(), protocol: port.protocol },
                false => NetworkError::NoPortLeft { address, range: format!("{}-{}", range.start(), range.end()) },
            };
            let untried = untried.entry((port.protocol, port.bind, range.clone())).or_insert_with(|| range.clone());
            given[at] = untried.find_map(free).ok_or_else(none)?;
            taken.entry((port.protocol, given[at].published)).or_default().push(given[at]);
        }
        Ok(given)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::service::Protocol;

    use super::*;
    use crate::kernel::state::tests::{spec, state};

    fn reserve(published: impl Iterator<Item = Option<u16>>) -> Vec<Option<u16>> {
        let port = |published| HostPort { bind: None, published, target: 80, protocol: Protocol::Tcp };
        let spec = SandboxSpec { host_ports: published.map(port).collect(), ..spec(1) };
        state().reserve_ports(&spec, |_| true).unwrap().iter().map(|port| port.published).collect()
    }

    #[test]
    fn a_fixed_port_is_not_taken_by_a_chosen_one() {
        let first = *DYNAMIC_PORTS.start();
        assert_eq!(reserve([None, Some(first)].into_iter()), [Some(first + 1), Some(first)]);
    }

    #[test]
    fn all_ports_can_be_reserved() {
        assert_eq!(reserve((1..=65535).map(Some)).len(), 65535);
        assert_eq!(reserve(DYNAMIC_PORTS.map(|_| None)).last(), Some(&Some(*DYNAMIC_PORTS.end())));
    }
}
