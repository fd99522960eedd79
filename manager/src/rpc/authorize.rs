//! Decides which calls a caller may make.
//!
//! One table lists every method. A method that is not listed is denied, to managers too. The caller's role is that of
//! its certificate, or worker if the store says so: a demoted manager loses its rights before its certificate expires.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{Either, Ready, ready};
use http::{Request, Response};
use skep_identity::{Identity, Revoked};
use skep_proto::model::{NodeId, NodeRole};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::Peer;

/// Who may call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Anyone, without a certificate. Such a method limits size and rate itself.
    Open,
    Node,
    /// Managers that have a record as manager on this manager.
    Manager,
    /// Managers, including those that this manager has no record of or still knows as a worker: a member that is behind
    /// must let the leader bring it up to date. For Raft alone, which knows its members.
    Member,
}

/// Every method of every service, by path.
pub const RULES: &[(&str, Access)] = &[
    ("/skep.attach.Attachments/Network", Access::Node),
    ("/skep.attach.Attachments/Attach", Access::Node),
    ("/skep.attach.Attachments/Detach", Access::Node),
    ("/skep.attach.Attachments/Keep", Access::Node),
    ("/skep.ca.CertificateAuthority/GetRootCa", Access::Open),
    ("/skep.ca.CertificateAuthority/IssueCertificate", Access::Open),
    ("/skep.ca.CertificateAuthority/RenewCertificate", Access::Node),
    ("/skep.ca.CertificateAuthority/RenewExpiredCertificate", Access::Open),
    ("/skep.dispatch.Relay/Delivered", Access::Manager),
    ("/skep.dispatch.Relay/OpenStream", Access::Manager),
    ("/skep.dispatch.Relay/Probe", Access::Manager),
    ("/skep.dispatch.Relay/Report", Access::Manager),
    ("/skep.dispatch.Relay/Traffic", Access::Manager),
    ("/skep.dispatch.Relay/Vitals", Access::Manager),
    ("/skep.gateway.Floating/Lease", Access::Node),
    ("/skep.images.Images/Find", Access::Node),
    ("/skep.images.Images/Blob", Access::Node),
    ("/skep.images.Images/Needed", Access::Node),
    ("/skep.membership.Membership/Join", Access::Manager),
    ("/skep.membership.Membership/Remove", Access::Manager),
    ("/skep.membership.Membership/Members", Access::Manager),
    ("/skep.raft.Raft/Append", Access::Member),
    ("/skep.raft.Raft/Vote", Access::Member),
    ("/skep.raft.Raft/PreVote", Access::Member),
    ("/skep.raft.Raft/InstallSnapshot", Access::Member),
    ("/skep.raft.Raft/TransferLeader", Access::Member),
    ("/skep.raft.Raft/ReadIndex", Access::Manager),
    ("/skep.raft.Raft/Propose", Access::Manager),
    ("/skep.session.Detours/Carry", Access::Node),
    ("/skep.session.Dispatcher/Session", Access::Node),
    ("/skep.session.Streams/Attach", Access::Node),
    ("/skep.volumes.Volumes/Depart", Access::Node),
    ("/skep.volumes.Volumes/Lease", Access::Node),
    ("/skep.volumes.Volumes/Needed", Access::Node),
    ("/skep.volumes.Volumes/Owners", Access::Node),
    ("/skep.volumes.Volumes/Removed", Access::Node),
];

/// The present roles of nodes.
pub trait Roles: Send + Sync + 'static {
    /// The role of the node that `certificate` names. `None` if this manager has no record of it, because the record
    /// has not been applied yet or was removed.
    fn role(&self, certificate: &Identity) -> Option<NodeRole>;

    /// Whether this manager receives from a leader other than `caller`, or leads. Its records are then newer than an
    /// older certificate. Otherwise it may have missed the change that made the caller a manager, and must accept the
    /// caller's log entries to learn of it.
    fn is_current_without(&self, caller: NodeId) -> bool;
}

/// Uses the roles in the certificates.
#[derive(Debug, Clone, Copy, Default)]
pub struct CertificateRoles;

impl Roles for CertificateRoles {
    fn role(&self, certificate: &Identity) -> Option<NodeRole> {
        Some(certificate.role)
    }

    fn is_current_without(&self, _: NodeId) -> bool {
        true
    }
}

/// Decides on one call: returns the caller's identity, or why the call is refused.
///
/// # Errors
/// `Unauthenticated` without a certificate where one is required, otherwise `PermissionDenied`.
pub fn decide(
    rules: &[(&str, Access)],
    path: &str,
    caller: Option<Identity>,
    roles: &dyn Roles,
    revoked: &Revoked,
) -> Result<Option<Identity>, Status> {
    let access = rules.iter().find(|(rule, _)| *rule == path).map(|(_, access)| *access);
    if access == Some(Access::Open) {
        return Ok(caller);
    }
    let Some(caller) = caller else {
        return Err(Status::unauthenticated(format!("{path} needs the certificate of a node of this cluster")));
    };
    if revoked.contains(caller.node) {
        return Err(Status::permission_denied(format!("node {} was removed from the cluster", caller.node)));
    }
    let known = roles.role(&caller);
    let role = known.map_or(caller.role, |now| now.min(caller.role));
    let is_manager = role == NodeRole::Manager;
    match access {
        Some(Access::Open | Access::Node) => {}
        Some(Access::Manager) if is_manager && known.is_some() => {}
        Some(Access::Member) if is_manager => {}
        Some(Access::Member) if caller.role == NodeRole::Manager && !roles.is_current_without(caller.node) => {}
        Some(Access::Manager) if is_manager => {
            return Err(Status::permission_denied(format!("this manager does not know node {}", caller.node)));
        }
        Some(Access::Manager | Access::Member) => {
            return Err(Status::permission_denied(format!("{path} is for managers; node {} is a worker", caller.node)));
        }
        None => return Err(Status::permission_denied(format!("{path} is not a call of this cluster"))),
    }
    Ok(Some(Identity { role, ..caller }))
}

/// The services of a manager, each call checked by [`decide`].
#[derive(Clone)]
pub struct Authorize<S> {
    inner: S,
    peer: Peer,
    rules: Arc<Rules>,
}

/// What decisions are based on, shared by all connections.
pub(super) struct Rules {
    pub(super) rules: &'static [(&'static str, Access)],
    pub(super) roles: Arc<dyn Roles>,
    pub(super) revoked: Revoked,
}

impl<S> Authorize<S> {
    pub(super) fn new(inner: S, peer: Peer, rules: Arc<Rules>) -> Self {
        Self { inner, peer, rules }
    }
}

impl<S, B> Service<Request<B>> for Authorize<S>
where
    S: Service<Request<B>, Response = Response<Body>, Error = !>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Either<S::Future, Ready<Result<Response<Body>, !>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Rules { rules, roles, revoked } = &*self.rules;
        match decide(rules, request.uri().path(), self.peer.identity, &**roles, revoked) {
            Ok(caller) => {
                request.extensions_mut().insert(self.peer);
                if let Some(caller) = caller {
                    request.extensions_mut().insert(caller);
                }
                Either::Left(self.inner.call(request))
            }
            Err(status) => {
                tracing::info!(peer = %self.peer.address, "refused a call: {}", status.message());
                Either::Right(ready(Ok(status.into_http())))
            }
        }
    }
}
