//! Links, addresses and routes of a network namespace.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::path::Path;

use anyhow::Context;
use futures_util::TryStreamExt;
use rtnetlink::packet_route::address::AddressHeaderFlags;
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkMessage};
use rtnetlink::{AddressMessageBuilder, Handle, LinkBridge, LinkUnspec, LinkVeth, RouteMessageBuilder};
use tokio::runtime::Runtime;

/// A connection to the kernel, for one namespace.
pub struct Links {
    runtime: Runtime,
    handle: Handle,
}

impl Links {
    /// Connects for a namespace; `None` is that of the calling thread.
    pub fn connect(namespace: Option<&Path>) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let open = || {
            let _inside = runtime.enter();
            rtnetlink::new_connection().context("connecting to the kernel's routing tables")
        };
        let (connection, handle, _) = match namespace {
            None => open()?,
            // A socket belongs to the namespace of the thread that opens it.
            Some(path) => std::thread::scope(|scope| {
                let opened = scope.spawn(|| super::network::enter_path(path).and_then(|()| open()));
                opened.join().expect("the thread does not panic")
            })?,
        };
        runtime.spawn(connection);
        Ok(Self { runtime, handle })
    }

    /// Creates a pair of links, up: `name` here, `peer` in another namespace, where it is down.
    pub fn add_veth(&self, name: &str, peer: &str, namespace: &Path) -> anyhow::Result<()> {
        let file = File::open(namespace).with_context(|| format!("opening the namespace {}", namespace.display()))?;
        let other = LinkUnspec::new_with_name(peer).setns_by_fd(file.as_raw_fd()).build();
        let link = LinkVeth::new(name, peer).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(other)]));
        self.add(link.up().build()).with_context(|| format!("creating the link {name}"))
    }

    /// Creates a bridge, up, whose ports forward at once.
    pub fn add_bridge(&self, name: &str) -> anyhow::Result<()> {
        self.add(LinkBridge::new(name).forward_delay(0).up().build())
            .with_context(|| format!("creating the bridge {name}"))
    }

    fn add(&self, link: LinkMessage) -> Result<(), rtnetlink::Error> {
        self.runtime.block_on(self.handle.link().add(link).execute())
    }

    pub fn set_up(&self, name: &str, is_up: bool) -> anyhow::Result<()> {
        let link = LinkUnspec::new_with_name(name);
        let link = if is_up { link.up() } else { link.down() };
        self.runtime
            .block_on(self.handle.link().change(link.build()).execute())
            .with_context(|| format!("setting the link {name} {}", if is_up { "up" } else { "down" }))
    }

    /// Makes a link a port of a bridge, and sets it up.
    pub fn set_bridge(&self, name: &str, bridge: &str) -> anyhow::Result<()> {
        let link = LinkUnspec::new_with_name(name).controller(self.index(bridge)?).up();
        self.runtime
            .block_on(self.handle.link().change(link.build()).execute())
            .with_context(|| format!("connecting {name} to {bridge}"))
    }

    /// Adds an address that can be used at once: the lab's are unique, so nothing looks for duplicates.
    pub fn add_address(&self, name: &str, address: IpAddr, prefix: u8) -> anyhow::Result<()> {
        let message = AddressMessageBuilder::<IpAddr>::new().ifindex(self.index(name)?).address(address, prefix);
        let mut request = self.handle.address().add(message.build());
        if address.is_ipv6() {
            request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        }
        self.runtime.block_on(request.execute()).with_context(|| format!("adding {address}/{prefix} to {name}"))
    }

    pub fn add_default_route(&self, gateway: Ipv4Addr) -> anyhow::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(gateway).build();
        self.runtime
            .block_on(self.handle.route().add(route).execute())
            .with_context(|| format!("adding the route by {gateway}"))
    }

    pub fn exists(&self, name: &str) -> bool {
        self.index(name).is_ok()
    }

    /// A missing link is no error: the kernel deletes one itself, soon after the namespace of its peer.
    pub fn delete(&self, name: &str) -> anyhow::Result<()> {
        let deleted = self.index(name).and_then(|index| {
            let deleted = self.runtime.block_on(self.handle.link().del_ifindex(index).execute());
            deleted.with_context(|| format!("deleting the link {name}"))
        });
        deleted.or_else(|error| match error.downcast_ref() {
            Some(rtnetlink::Error::NetlinkError(answer)) if answer.code == -libc::ENODEV => Ok(()),
            _ => Err(error),
        })
    }

    fn index(&self, name: &str) -> anyhow::Result<u32> {
        let mut found = Box::pin(self.handle.link().dump().match_name(name).execute());
        let link = self.runtime.block_on(found.try_next()).with_context(|| format!("looking for the link {name}"))?;
        Ok(link.with_context(|| format!("there is no link {name}"))?.header.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_link_counts_as_deleted() {
        let links = Links::connect(None).unwrap();
        assert!(!links.exists("skl-missing"));
        links.delete("skl-missing").unwrap();
    }
}
