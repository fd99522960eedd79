//! Links, addresses, routes and neighbours of one network namespace (rtnetlink).
//!
//! The messages are encoded by `netlink-packet-route`. The lists are our own: one system call sends all requests for a
//! sandbox, see the crate's README.

mod floating;
mod link;
mod loopback;
mod requests;
mod routes;
mod shared_links;
mod socket;

pub use link::Link;
pub use requests::{Neighbour, Requests, Veth, VethPeer, Vxlan};
pub use routes::{MarkRule, Route, Via};
pub use socket::Rtnl;
