//! Allocation of addresses on local bridges and task links, which the node does itself.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use skep_proto::model::TaskId;

use crate::config::NodeAddresses;
use crate::error::NetworkError;
use crate::kernel::state::State;
use crate::spec::{LinkKind, SandboxLink};

/// An IPv4 or IPv6 address, as a number.
pub(crate) trait Address: Copy + Ord + Into<IpAddr> {
    fn number(self) -> u128;
    fn of_number(number: u128) -> Self;
    /// `None` for an address of the other version.
    fn of(address: IpAddr) -> Option<Self>;
    /// The address of this version that a link has.
    fn of_link(link: &SandboxLink) -> Option<Self>;
}

impl Address for Ipv4Addr {
    fn number(self) -> u128 {
        self.to_bits().into()
    }

    fn of_number(number: u128) -> Self {
        Self::from_bits(u32::try_from(number).unwrap_or(u32::MAX))
    }

    fn of(address: IpAddr) -> Option<Self> {
        if let IpAddr::V4(address) = address { Some(address) } else { None }
    }

    fn of_link(link: &SandboxLink) -> Option<Self> {
        Some(link.address.addr())
    }
}

impl Address for Ipv6Addr {
    fn number(self) -> u128 {
        self.to_bits()
    }

    fn of_number(number: u128) -> Self {
        Self::from_bits(number)
    }

    fn of(address: IpAddr) -> Option<Self> {
        if let IpAddr::V6(address) = address { Some(address) } else { None }
    }

    fn of_link(link: &SandboxLink) -> Option<Self> {
        link.address6.map(|net| net.addr())
    }
}

#[derive(Debug, Clone, Copy)]
struct Span<A> {
    first: A,
    last: A,
}

/// A range from which addresses are allocated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pool<A> {
    /// The addresses of the subnet that can be assigned to a link.
    usable: Span<A>,
    gateway: A,
    /// The addresses for automatic allocation.
    range: Span<A>,
    /// The range, for error messages and as the key of the allocation cursor.
    name: IpNet,
    order: Order,
}

/// Which free address is allocated next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// The lowest: a bridge's only container gets its first address, as with Docker.
    Lowest,
    /// The address after the last allocated one, so that an address is reused as late as possible: other nodes learn of
    /// removed tasks with a delay.
    InTurn,
}

impl Pool<Ipv4Addr> {
    /// A subnet without its network and broadcast addresses.
    pub fn v4(subnet: Ipv4Net, gateway: Ipv4Addr, range: Ipv4Net) -> Self {
        let first = Ipv4Addr::from_bits(subnet.network().to_bits().saturating_add(1));
        let last = Ipv4Addr::from_bits(subnet.broadcast().to_bits().saturating_sub(1));
        let name = range.into();
        let range = Span { first: range.network().max(first), last: range.broadcast().min(last) };
        Self { usable: Span { first, last }, gateway, range, name, order: Order::Lowest }
    }

    /// The node's share for task links.
    pub fn of_tasks(node: &NodeAddresses) -> Self {
        Self { order: Order::InTurn, ..Self::v4(node.tasks, node.gateway(), node.tasks) }
    }
}

impl Pool<Ipv6Addr> {
    /// A subnet without its subnet-router anycast address (RFC 4291 section 2.6.1).
    pub fn v6(subnet: Ipv6Net, gateway: Ipv6Addr, range: Ipv6Net) -> Self {
        let first = Ipv6Addr::from_bits(subnet.network().to_bits().saturating_add(1));
        let last = subnet.broadcast();
        let name = range.into();
        let range = Span { first: range.network().max(first), last: range.broadcast().min(last) };
        Self { usable: Span { first, last }, gateway, range, name, order: Order::Lowest }
    }
}

impl State {
    fn in_use<A: Address>(&self, pool: &Pool<A>) -> BTreeSet<A> {
        let links = self.records.values().flat_map(|record| &record.links);
        let given = links.filter(|link| !matches!(link.kind, LinkKind::Overlay(_))).filter_map(A::of_link);
        let is_inside = |address: &A| (pool.usable.first..=pool.usable.last).contains(address);
        given.chain(self.reserved()).filter(is_inside).collect()
    }

    /// Addresses that operators have reserved on local networks.
    fn reserved<A: Address>(&self) -> impl Iterator<Item = A> {
        let bridges = self.bridges.values().flat_map(|bridge| &bridge.extras.reserved);
        bridges.chain(self.shared.values().flat_map(|network| &network.reserved)).filter_map(|address| A::of(*address))
    }

    /// Checks that a requested address is available.
    pub(crate) fn claim<A: Address>(&self, pool: Pool<A>, address: A) -> Result<A, NetworkError> {
        let refuse = |reason| Err(NetworkError::Address { address: address.into(), reason });
        if !(pool.usable.first..=pool.usable.last).contains(&address) || address == pool.gateway {
            return refuse("it is outside the network's subnet, or its network, broadcast or gateway address");
        }
        if self.in_use(&pool).contains(&address) {
            return refuse("another container has it, or it is reserved");
        }
        Ok(address)
    }

    /// A task that starts again after a reboot gets the address that the cluster knows, and no other sandbox takes it.
    pub(crate) fn task_address(&mut self, pool: Pool<Ipv4Addr>, sandbox: &str) -> Result<Ipv4Addr, NetworkError> {
        let mut used = self.in_use(&pool);
        let task = sandbox.parse().ok();
        let own = task.and_then(|task: TaskId| Ipv4Addr::of(self.view.endpoints.get(&task)?.mesh?));
        if let Some(own) = own.filter(|own| (pool.range.first..=pool.range.last).contains(own) && !used.contains(own)) {
            return Ok(own);
        }
        let local = self.view.endpoints.values().filter(|endpoint| Some(endpoint.node) == self.identity.node);
        used.extend(local.filter_map(|endpoint| Ipv4Addr::of(endpoint.mesh?)));
        self.next_beside(pool, used)
    }

    pub(crate) fn next_free<A: Address>(&mut self, pool: Pool<A>) -> Result<A, NetworkError> {
        let used = self.in_use(&pool);
        self.next_beside(pool, used)
    }

    fn next_beside<A: Address>(&mut self, pool: Pool<A>, mut used: BTreeSet<A>) -> Result<A, NetworkError> {
        used.insert(pool.gateway);
        let first = pool.range.first.number();
        let last = pool.range.last.number();
        let cursor = if pool.order == Order::InTurn { self.cursors.get(&pool.name).copied() } else { None };
        let start = cursor.filter(|at| (first..=last).contains(at)).unwrap_or(first);
        let mut free = (start..=last).chain(first..start).filter(|number| !used.contains(&A::of_number(*number)));
        let found =
            free.clone().find(|number| !self.kept.contains(&A::of_number(*number).into())).or_else(|| free.next());
        let found = found.ok_or(NetworkError::PoolExhausted { pool: pool.name })?;
        self.cursors.insert(pool.name, found.saturating_add(1));
        Ok(A::of_number(found))
    }
}
