//! The leader's work for the gateway: the [`certificates`] of its hosts, and the clients' [`way_in`].

pub mod certificates;
pub mod way_in;
