//! Who owns hosts, ports and volumes, and what the holder of one stack may take.
//!
//! A holder is a token that is limited to stacks, a followed repository, or an account of a namespace. Whichever API its
//! change comes through, it is read as [`Claim`]s, which [`Owners::judge`] answers.
//!
//! | | belongs to | by the record of |
//! |---|---|---|
//! | a host | the stacks with a route or a closed path for it | services, Ingresses and closed routes |
//! | a volume | the stack that declares it, also after `stack rm` | the stack's storage |
//! | a port below [`PORTS`] | the nodes and their admins | |
//! | the protection of a volume | the admin who has set it | the stack's policy, and the volume's settings |

mod conflicts;
mod hosts;
mod volumes;

use std::ops::RangeInclusive;

use skep_proto::model::service::{PortConfig, Protocol};
use skep_proto::model::stack::rights::{Right, RightKind};
use skep_proto::model::{Labels, Node};

pub use self::conflicts::{Conflict, conflicts};
use self::hosts::Hosts;
pub use self::volumes::Copies;
use self::volumes::Volumes;
use crate::view::View;

/// Any other port may be that of a server on the nodes, whose connections it would take. Admission gives each port to
/// one service.
pub const PORTS: RangeInclusive<u16> = 30000..=32767;

/// Something that a change takes, and that may be another's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    /// Empty for all hosts.
    Host(String),
    Port(PortConfig),
    Volume(String),
    /// The labels that a volume gets. Its name may have the placeholder of the slot.
    Protection(String, Labels),
    /// A service may start on another copy of a volume, which no standby or backup then covers.
    Copies(Copies),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// What cannot be used, and why.
    pub what: String,
    /// With which an admin can approve it.
    pub right: Right,
}

/// One version of the state, as the holder of one stack meets it.
pub struct Owners<'a> {
    state: &'a View,
    stack: &'a str,
    hosts: Hosts,
    volumes: Volumes,
}

impl<'a> Owners<'a> {
    pub fn new(state: &'a View, stack: &'a str) -> Self {
        Self { state, stack, hosts: Hosts::of(state), volumes: Volumes::of(state) }
    }

    /// # Errors
    /// What only an admin may do.
    pub fn judge(&self, claim: &Claim) -> Result<(), Denial> {
        let denial = match claim {
            Claim::Host(host) => self.why_not_host(host).map(|what| (what, Right::new(RightKind::Host, host))),
            Claim::Port(port) => why_not_port(port),
            Claim::Volume(name) => self.volumes.is_foreign(name, self.stack).then(|| {
                (format!("the volume {name}, which belongs to another stack"), Right::new(RightKind::Volume, name))
            }),
            Claim::Copies(copies) => self.volumes.left_behind(copies, self.state).map(|volume| {
                let what = format!("{}: it weakens the protection of the volume {volume}", copies.cause);
                (what, Right::new(RightKind::Label, &copies.label))
            }),
            Claim::Protection(volume, labels) => {
                self.volumes.weakening(volume, labels, self.stack, self.state).map(|label| {
                    let what = format!("the label {label}: it weakens the protection of the volume {volume}");
                    (what, Right::new(RightKind::Label, label))
                })
            }
        };
        denial.map_or(Ok(()), |(what, right)| Err(Denial { what, right }))
    }

    /// A longer path, or a name below a wildcard, would take requests from another route.
    fn why_not_host(&self, host: &str) -> Option<String> {
        let is_named = |node: &Node| {
            let mut addresses = node.address.into_iter().chain(node.manager.map(|manager| manager.address.ip()));
            node.description.hostname.eq_ignore_ascii_case(host) || addresses.any(|own| host.parse() == Ok(own))
        };
        Some(if self.hosts.is_taken(host, self.stack) {
            format!("the host {}, which has a route of another stack", hosts::shown(host))
        } else if host.is_empty() || host.starts_with('*') {
            "a route for several hosts".into()
        } else if host == "localhost" || self.state.nodes().iter().any(|node| is_named(node)) {
            // The cluster would sign a certificate for it, which the dashboard's visitors trust.
            format!("the host {host}, which is a node")
        } else if self.hosts.would_publish(host, self.stack, self.state) {
            format!("the new DNS name {host}, until an admin runs `skep route adopt {host}`")
        } else {
            return None;
        })
    }
}

fn why_not_port(port: &PortConfig) -> Option<(String, Right)> {
    let number = port.published.filter(|number| *number != 0 && !PORTS.contains(number))?;
    let place = match port.address.filter(|address| !address.is_unspecified()) {
        Some(address) => std::net::SocketAddr::new(address, number).to_string(),
        None => number.to_string(),
    };
    let protocol = match port.protocol {
        Protocol::Tcp => "",
        Protocol::Udp => "/udp",
        Protocol::Sctp => "/sctp",
    };
    let what = format!("the port {number}: use a route, or a port from {PORTS:?}");
    Some((what, Right::new(RightKind::Port, format!("{place}{protocol}"))))
}
