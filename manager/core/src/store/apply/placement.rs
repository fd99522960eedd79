//! Gives a task its addresses and its node, unless another task has taken the addresses or the room since the planner
//! decided.

use std::net::IpAddr;

use ipnet::IpNet;
use skep_proto::model::{Availability, NodeState, TaskState};

use super::{Context, Extra};
use crate::store::entry::{NodeReason, Refusal};
use crate::store::refs::{NetworkRef, NodeRef, Reference, TaskRef};
use crate::store::row::{Attachment, ExtraAttachment, TaskRow};
use crate::store::state::State;

impl State {
    pub(super) fn allocate(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        if_version: u64,
        addresses: &[(NetworkRef, Vec<IpNet>)],
    ) -> Result<(), Refusal> {
        let mut row = self.row_as_read(task, if_version)?;
        if row.state != TaskState::New || !row.is_live() {
            return Err(Refusal::TaskChanged { current: row.version });
        }
        for (network, nets) in addresses {
            for net in nets {
                self.check_address(*network, net.addr())?;
            }
        }
        let mut extra = self.extra_of(task.handle());
        extra.error = Default::default();
        extra.codes.reason = Default::default();
        let mut address6 = None;
        for (network, nets) in addresses {
            let mut further = Vec::new();
            for net in nets {
                match net.addr() {
                    IpAddr::V4(address) if row.attachment.is_none() => {
                        row.attachment = Some(Attachment { network: *network, address });
                    }
                    IpAddr::V6(address)
                        if address6.is_none() && row.attachment.is_some_and(|first| first.network == *network) =>
                    {
                        address6 = Some(address);
                    }
                    IpAddr::V4(_) | IpAddr::V6(_) => further.push(*net),
                }
                self.move_cursor(*network, net.addr());
            }
            if !further.is_empty() {
                extra.attachments.push(ExtraAttachment { network: *network, addresses: further });
            }
        }
        // The attachment of a plain container needs no scheduling and no start.
        row.state = if self.attached(task.handle()).is_some() { TaskState::Running } else { TaskState::Pending };
        row.version = context.index;
        row.updated_ms = context.at.0;
        row.status_ms = context.at.0;
        // Store the IPv6 address first, because `write` reads it to update the indexes. It does not count for the old
        // row, which names no network.
        if let Some(address) = address6 {
            self.put_address6(task.handle(), address);
        }
        self.write(context, task.handle(), Some(row), Extra::Set(extra));
        Ok(())
    }

    pub(super) fn assign(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        if_version: u64,
        to: NodeRef,
    ) -> Result<(), Refusal> {
        let mut row = self.row_as_read(task, if_version)?;
        if row.state != TaskState::Pending || !row.is_live() || row.node.is_some_and(|node| node != to) {
            return Err(Refusal::TaskChanged { current: row.version });
        }
        self.check_room(&row, to)?;
        row.node = Some(to);
        row.state = TaskState::Assigned;
        row.version = context.index;
        row.updated_ms = context.at.0;
        row.status_ms = context.at.0;
        let extra = self.without_text(task.handle());
        self.write(context, task.handle(), Some(row), extra);
        Ok(())
    }

    /// Checks that a node can take a task, because the scheduler decided on an older version.
    fn check_room(&self, row: &TaskRow, to: NodeRef) -> Result<(), Refusal> {
        let refuse = |reason| Err(Refusal::NodeRefuses { reason });
        let Some(node) = self.nodes.lookup(to) else { return refuse(NodeReason::Gone) };
        // Tasks that were stopped for a failed move of their volume return to its node.
        let takes_back = || self.volumes.values().any(|volume| volume.interrupted && volume.owner == node.id);
        if node.state != NodeState::Ready || (node.spec.availability != Availability::Active && !takes_back()) {
            return refuse(NodeReason::Unavailable);
        }
        let spec = self.spec_of(row).ok_or(Refusal::SpecGone)?;
        let load = self.load(to);
        let over = |reserved: i64, used: i64, total: i64| reserved > 0 && used.saturating_add(reserved) > total;
        let generic = || {
            spec.generic().any(|(kind, amount)| {
                let total = node.description.generic.get(kind).copied().unwrap_or_default();
                self.generic_load(to, kind).saturating_add(*amount) > total
            })
        };
        if over(spec.nano_cpus, load.nano_cpus, node.description.nano_cpus)
            || over(spec.memory, load.memory, node.description.memory)
            || generic()
        {
            return refuse(NodeReason::Resources);
        }
        if spec.host_ports.iter().any(|(protocol, port)| self.host_port_holder(to, *protocol, *port).is_some()) {
            return refuse(NodeReason::HostPort);
        }
        Ok(())
    }
}
