//! The daemon's connection to one process of the gateway.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use imbl::ordmap::DiffItem;
use rustix::process::{Pid, Signal, kill_process};
use skep_proto::model::TaskId;
use skep_proto::model::gateway::{GatewayChange, GatewayOrders, GatewayReport, GatewayRequest};
use skep_proto::model::traffic::RouteUsage;
use skep_proto::model::view::{EndpointView, NetworkView};
use skep_wire::convert::{decode, encode};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::control::{Greeting, Link, greet};

/// A process that is silent for this long is killed: it would route by an old table.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Process {
    /// Of its control socket.
    pub name: String,
    /// Those on which it accepts; none while it retires.
    pub ports: Vec<u16>,
    pub busy: Vec<TaskId>,
    pid: Option<Pid>,
    link: Link,
    /// What it has, and the number of the last request.
    sent: Option<(GatewayOrders, NetworkView)>,
    sequence: u64,
    confirmed: u64,
}

impl Process {
    /// Also returns the listeners that it has.
    pub async fn connect(name: String, stream: UnixStream, listeners: &[OwnedFd]) -> io::Result<(Self, Vec<OwnedFd>)> {
        let Greeting { link, number: pid, listeners: own } =
            timeout(REPLY_TIMEOUT, greet(stream, 0, listeners)).await??;
        let ports = if own.is_empty() { listeners } else { &own }.iter().filter_map(super::port_of).collect();
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        Ok((Self { name, ports, busy: Vec::new(), pid, link, sent: None, sequence: 0, confirmed: 0 }, own))
    }

    /// Returns when it has the table. Measurements that arrive until then are added to `usage`.
    pub async fn apply(
        &mut self,
        orders: &GatewayOrders,
        view: &NetworkView,
        usage: &mut Vec<RouteUsage>,
    ) -> io::Result<()> {
        let before = self.sent.replace((orders.clone(), view.clone()));
        let request = difference(before, orders, view);
        if request == GatewayRequest::default() { Ok(()) } else { self.call(request, usage).await }
    }

    pub async fn call(&mut self, request: GatewayRequest, usage: &mut Vec<RouteUsage>) -> io::Result<()> {
        self.sequence += 1;
        let called = timeout(REPLY_TIMEOUT, async {
            self.link.send(encode(&GatewayRequest { sequence: self.sequence, ..request })).await?;
            while self.confirmed < self.sequence {
                usage.extend(self.next().await?);
            }
            Ok(())
        });
        let called = called.await;
        if let (Err(_), Some(pid)) = (&called, self.pid) {
            _ = kill_process(pid, Signal::KILL);
        }
        called?
    }

    /// The next report; an error when the process has ended.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next(&mut self) -> io::Result<Vec<RouteUsage>> {
        let frame = self.link.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        let GatewayReport { sequence, busy, routes } = decode(&frame).map_err(io::Error::other)?;
        self.confirmed = sequence;
        self.busy = busy;
        Ok(routes)
    }
}

/// Both versions share their equal parts, so the cost is that of the change.
fn difference(
    before: Option<(GatewayOrders, NetworkView)>,
    orders: &GatewayOrders,
    view: &NetworkView,
) -> GatewayRequest {
    let mut request = GatewayRequest { complete: before.is_none(), ..GatewayRequest::default() };
    let (old, old_view) = before.unwrap_or_default();
    if old.settings != orders.settings
        && let Some(settings) = &orders.settings
    {
        request.changes.push(GatewayChange::Set(settings.clone()));
    }
    request.changes.extend(old.certificates.diff(&orders.certificates).map(|item| match item {
        DiffItem::Add(_, new) | DiffItem::Update { new: (_, new), .. } => GatewayChange::PutCertificate(new.clone()),
        DiffItem::Remove(host, _) => GatewayChange::RemoveCertificate(host.clone()),
    }));
    request.changes.extend(old.services.diff(&orders.services).map(|item| match item {
        DiffItem::Add(_, new) | DiffItem::Update { new: (_, new), .. } => GatewayChange::PutService(new.clone()),
        DiffItem::Remove(id, _) => GatewayChange::RemoveService(*id),
    }));
    let is_offered = |endpoint: &EndpointView| endpoint.mesh.is_some() && (endpoint.serving || endpoint.is_canary);
    for item in old_view.endpoints.diff(&view.endpoints) {
        match item {
            DiffItem::Add(_, new) | DiffItem::Update { new: (_, new), .. } if is_offered(new) => {
                request.endpoints.push(new.clone())
            }
            DiffItem::Remove(task, old) | DiffItem::Update { old: (task, old), .. } if is_offered(old) => {
                request.removed_endpoints.push(*task)
            }
            DiffItem::Add(..) | DiffItem::Remove(..) | DiffItem::Update { .. } => {}
        }
    }
    request
}
