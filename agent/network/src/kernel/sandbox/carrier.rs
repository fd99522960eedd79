//! Waits until the new links of a sandbox carry packets.
//!
//! The outer end of a link gets its carrier when the inner end is set up, but drops all packets until a kernel thread
//! has seen that (net/core/link_watch.c). That thread lags while many links change. Since Linux 6.8, reading a link
//! does its work at once.

use std::io;
use std::time::Duration;

use super::port_name;
use crate::kernel::state::Record;
use crate::kernel::{Inner, switch};
use crate::netlink::Rtnl;
use crate::spec::{LinkKind, SandboxLink};
use crate::sys::netns::Netns;

/// The thread runs at least once a second. After that the sandbox starts anyway, and may lose its first packets.
const POLLS: u32 = 500;
const POLL: Duration = Duration::from_millis(2);

pub(super) fn wait(inner: &Inner, node: &mut Rtnl, record: &Record, link: &SandboxLink) -> io::Result<()> {
    let names = inner.config.names();
    match &link.kind {
        LinkKind::Overlay(network) => {
            let mut switch = Rtnl::open(&Netns::open(&switch::file(&inner.config, *network))?)?;
            wait_for_port(&mut switch, &port_name(link.number(), record.slot)).map(drop)
        }
        // A bridge gets its own carrier from its first port.
        LinkKind::Bridge(_) => match wait_for_port(node, &names.bridge_port(record.slot, link.number()))? {
            Some(bridge) => node.link_at(bridge).map(drop),
            None => Ok(()),
        },
        LinkKind::Task => wait_for_port(node, &names.task_link(record.slot)).map(drop),
        LinkKind::Shared(_) => Ok(()),
    }
}

/// Returns the index of its bridge.
fn wait_for_port(rtnl: &mut Rtnl, name: &str) -> io::Result<Option<u32>> {
    for _ in 0..POLLS {
        match rtnl.link(name)? {
            Some(link) if !link.is_operational => std::thread::sleep(POLL),
            link => return Ok(link.and_then(|link| link.bridge)),
        }
    }
    tracing::warn!(link = name, "a new link has no carrier");
    Ok(None)
}
