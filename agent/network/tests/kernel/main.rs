//! Tests of the network layer in a real kernel. They are one program, so that it is linked only once.

#[path = "../world/mod.rs"]
mod world;

mod balance;
mod coexistence;
mod dns;
mod doctor;
mod encryption;
mod faults;
mod host_relay;
mod ipv6;
mod ipv6_life;
mod ipv6_mixed;
mod ipv6_spoof;
mod ipv6_underlay;
mod isolation;
mod load;
mod membership;
mod mesh;
mod names;
mod overlay;
mod paths;
mod publish;
mod relay;
mod reshape;
mod shared;
mod watch;
mod window;
