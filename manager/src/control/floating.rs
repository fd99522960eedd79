//! Answers the nodes that ask for the floating address. [`crate::gateway::way_in::lease`] has the rules.

use std::sync::Arc;

use skep_proto::model::way_in::WayIn;
use skep_proto::text::clip;
use skep_rpc::gateway::floating_server::{Floating, FloatingServer};
use skep_wire::gateway::{LeaseRequest, LeaseResponse};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::Control;
use super::attachment_service::caller;
use crate::gateway::way_in::lease::{Claim, Lease};
use crate::gateway::way_in::{is_active, put, read};
use crate::store::{Group, Outcome};

pub struct FloatingService {
    control: Arc<Control>,
    /// Locked until a new holder is stored.
    lease: Mutex<Option<Lease>>,
}

impl FloatingService {
    pub fn server(control: Arc<Control>) -> FloatingServer<Self> {
        FloatingServer::new(Self { control, lease: Mutex::default() })
    }
}

#[tonic::async_trait]
impl Floating for FloatingService {
    async fn lease(&self, request: Request<LeaseRequest>) -> Result<Response<LeaseResponse>, Status> {
        let node = caller(&request)?.to_string();
        let parts = &self.control.parts;
        let LeaseRequest { address, can_hold, problem, released } = request.into_inner();
        let not_leader = || Status::unavailable("this manager does not lead");
        let term = parts.raft.term_led().ok_or_else(not_leader)?;
        // A majority confirms the leadership, so any later term begins after the node has asked.
        self.control.read().await.map_err(unavailable)?;
        let mut memory = self.lease.lock().await;
        let state = parts.store.view();
        let now = Instant::now().into_std();
        if parts.raft.term_led() != Some(term) {
            return Err(not_leader());
        }
        if !is_active(&state) || state.gateway().floating.as_ref().is_none_or(|own| address.parse() != Ok(own.address))
        {
            return Ok(Response::new(LeaseResponse { grant: None }));
        }
        let stored: WayIn = read(&state, &WayIn::path()).map_err(unavailable)?;
        memory.take_if(|lease| lease.term != term);
        let lease = memory.get_or_insert_with(|| Lease::new(term, stored.holder.clone(), now));
        let is_fit = stored.gateways.answering.contains(&node);
        let grant = rand::random();
        let is_granted = lease.claim(&Claim { node: &node, can_hold, is_fit, released }, grant, now);
        let mut next = stored.clone();
        if is_granted {
            next.holder = Some(node.clone());
            next.term = term;
        }
        next.floating_problems.insert(node, clip(&problem).to_owned());
        next.floating_problems.retain(|node, problem| !problem.is_empty() && stored.gateways.answering.contains(node));
        if next != stored {
            let outcome = parts.proposer.propose(Group::of(put(&state, WayIn::path(), &next))).await;
            if let Outcome::Refused(refusal) = outcome.map_err(unavailable)? {
                return Err(unavailable(refusal));
            }
            // Otherwise the next leader may have stored it, after it has read the former holder.
            if parts.raft.term_led() != Some(term) {
                return Err(not_leader());
            }
        }
        Ok(Response::new(LeaseResponse { grant: is_granted.then_some(grant) }))
    }
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
