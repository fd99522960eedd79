//! Drops frames at random.

use std::path::Path;

use super::{Fault, Faults};
use crate::lab::network;

pub fn apply(dir: &Path, faults: &Faults) -> anyhow::Result<()> {
    let mut rules = String::new();
    for (target, fault) in &faults.active {
        let Fault::Loss(percent) = fault else { continue };
        let port = network::port(&target.node);
        for (near, far) in [("iifname", "oifname"), ("oifname", "iifname")] {
            let peer = target.peer.as_ref().map(|peer| format!("{far} \"{}\"", network::port(peer)));
            let peer = peer.unwrap_or_default();
            // From 1, because nft refuses to compare with a value that the generator cannot return.
            rules += &format!("{near} \"{port}\" {peer} numgen random mod 100 offset 1 <= {percent} drop\n");
        }
    }
    let chain = format!("chain forward {{ type filter hook forward priority 0;\n{rules} }}");
    network::replace_tables(dir, &[("bridge loss", (!rules.is_empty()).then_some(chain))])
}
