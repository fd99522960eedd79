//! Judges the findings of `skep doctor` about a node's network. The probes in `kernel` collect them, without
//! changing anything; the functions here have no side effects.

mod answers;
pub mod connectivity;
mod drift;
pub mod echo;
mod families;
mod features;
mod firewall;
mod pairs;
pub mod paths;
mod ports;

pub use answers::{DnsProbe, Reply, judge as judge_answers};
pub use drift::{Drift, judge as judge_drift};
pub use echo::{Echo, EchoRequests};
pub use families::{Families, judge as judge_families};
pub use features::{Features, Tracked, judge as judge_features};
pub use firewall::judge as judge_firewall;
pub use pairs::{Ipv6Path, Link, PeerProbe, judge as judge_pair};
pub use ports::{RequiredPort, Socket, judge as judge_port, owners, programs, socket, sockets};
