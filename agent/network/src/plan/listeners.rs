//! The ports of the node's own programs. The routing mesh translates addresses before a socket sees the packet, so it
//! would take their clients.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use skep_proto::model::service::{Protocol, addresses_overlap};

use super::ingress::{Ingress, ListenPort, Published};

/// Linux's default range for sockets that ask for no port (`ip_local_port_range`).
const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;

#[derive(Debug, Default)]
pub struct Listeners {
    open: BTreeSet<ListenPort>,
    /// Those that the last regular check found; `None` before the first.
    checked: Option<BTreeSet<ListenPort>>,
    /// Those that the check before found too.
    lasting: BTreeSet<ListenPort>,
}

impl Listeners {
    /// Records the sockets that are open now. Only regular checks tell how long they last.
    pub fn observe(&mut self, open: BTreeSet<ListenPort>, is_regular: bool) {
        if is_regular || self.checked.is_none() {
            self.lasting = &open & self.checked.as_ref().unwrap_or(&open);
            self.checked = Some(open.clone());
        }
        self.open = open;
    }

    /// Those whose clients the published ports would take.
    pub fn contested(&self, published: impl Iterator<Item = ListenPort>) -> BTreeSet<ListenPort> {
        // The socket of a UDP client looks like a server's, but is soon closed.
        let is_server = |own: &ListenPort| {
            own.protocol == Protocol::Tcp || !EPHEMERAL.contains(&own.number) || self.lasting.contains(own)
        };
        published.flat_map(|port| overlapping(&self.open, port)).filter(is_server).collect()
    }

    /// Those worth an entry in the managers' log: they last, and have a number that was not drawn at random.
    pub fn stable(&self) -> impl Iterator<Item = ListenPort> {
        self.lasting.iter().copied().filter(|port| !EPHEMERAL.contains(&port.number))
    }
}

pub fn overlapping(listeners: &BTreeSet<ListenPort>, port: ListenPort) -> impl Iterator<Item = ListenPort> {
    let from = listeners.range(ListenPort::on_all_addresses(port.protocol, port.number)..);
    let same = from.take_while(move |own| own.protocol == port.protocol && own.number == port.number);
    same.copied().filter(move |own| addresses_overlap(own.address, port.address))
}

/// The published ports without the addresses on which programs listen.
pub fn spare(mut ingress: Ingress, listeners: &BTreeSet<ListenPort>) -> Ingress {
    for port in ingress.keys().copied().collect::<Vec<_>>() {
        let own: Vec<_> = overlapping(listeners, port).collect();
        if own.iter().any(|own| own.address.is_none() || *own == port) {
            ingress.remove(&port);
        } else {
            let nobody = || Arc::new(Published { target: port.number, tasks: Vec::new(), twins: Vec::new() });
            ingress.extend(own.into_iter().map(|own| (own, nobody())));
        }
    }
    ingress
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(number: u16, address: &str) -> ListenPort {
        ListenPort { protocol: Protocol::Tcp, number, address: address.parse().ok() }
    }

    #[test]
    fn a_program_keeps_the_addresses_on_which_it_listens_and_no_others() {
        let tasks = Arc::new(Published { target: 1, tasks: vec![[10, 0, 0, 1].into()], twins: Vec::new() });
        let published = [tcp(22, ""), tcp(25, "127.0.0.1"), tcp(53, ""), tcp(80, "192.0.2.1"), tcp(81, "::1")];
        let own = [tcp(22, ""), tcp(25, ""), tcp(53, "127.0.0.53"), tcp(80, "127.0.0.1"), tcp(81, "::1")];
        let left = spare(published.into_iter().map(|port| (port, Arc::clone(&tasks))).collect(), &own.into());
        assert_eq!(
            left.iter().map(|(port, to)| (*port, to.tasks.len())).collect::<Vec<_>>(),
            [(tcp(53, ""), 1), (tcp(53, "127.0.0.53"), 0), (tcp(80, "192.0.2.1"), 1)]
        );
    }

    #[test]
    fn a_server_is_spared_at_once_and_reported_when_it_lasts() {
        let mut listeners = Listeners::default();
        let ssh = tcp(22, "");
        let drawn = ListenPort::on_all_addresses(Protocol::Udp, 50_000);
        let mut check = |open: &[ListenPort]| {
            listeners.observe(open.iter().copied().collect(), true);
            (
                listeners.contested([ssh, drawn].into_iter()).into_iter().collect::<Vec<_>>(),
                listeners.stable().collect::<Vec<_>>(),
            )
        };
        assert_eq!(check(&[]), (vec![], vec![]));
        assert_eq!(check(&[ssh, drawn]), (vec![ssh], vec![]));
        assert_eq!(check(&[ssh, drawn]), (vec![ssh, drawn], vec![ssh]));
        assert_eq!(check(&[]), (vec![], vec![]));
    }
}
