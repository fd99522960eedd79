//! Decisions without I/O: from the managers' view and this node's sandboxes to nf_tables tables, forwarding entries and
//! DNS zones.
//!
//! Each function returns a complete desired value; `kernel` compares it with the state of the kernel and sends
//! the difference. Nothing here reads a clock, uses randomness or opens a file.

pub mod balance;
pub mod change;
pub mod encryption;
pub mod ingress;
pub mod listeners;
pub mod names;
pub mod node;
pub mod overlay;
pub mod peers;
pub mod pods;
pub mod ranges;
pub mod reachability;
pub mod relay;
pub mod released_addresses;
pub mod senders;
pub mod vip;

#[cfg(test)]
mod change_tests;
#[cfg(test)]
mod family_tests;
#[cfg(test)]
mod tests;
