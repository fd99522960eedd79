//! Who may have the floating address. Pure.
//!
//! At most one node has a lease, and the stored holder is that node. A leader stores a holder before its first grant to
//! it, and only when the lease of any other has ended. A new leader assumes that the stored holder has just renewed.
//! It stores even that holder again, so that a write of its predecessor that is still under way is refused.

use std::time::Instant;

use skep_proto::model::way_in::{LEASE_RENEWAL, LEASE_WAIT};

/// What a leader remembers during one term.
#[derive(Debug)]
pub struct Lease {
    pub term: u64,
    holder: Option<String>,
    granted_at: Instant,
    grant: Option<u64>,
    /// When a fit node was last refused.
    contested_at: Option<Instant>,
}

pub struct Claim<'a> {
    pub node: &'a str,
    /// Its host can have the address.
    pub can_hold: bool,
    /// It can be a way in, and its gateway answers.
    pub is_fit: bool,
    /// The grant that it has given up.
    pub released: Option<u64>,
}

impl Lease {
    pub fn new(term: u64, stored_holder: Option<String>, now: Instant) -> Self {
        Self { term, holder: stored_holder, granted_at: now, grant: None, contested_at: None }
    }

    /// Whether the node gets the lease, as the grant with this unique number.
    pub fn claim(&mut self, claim: &Claim<'_>, grant: u64, now: Instant) -> bool {
        let is_released = claim.released.is_some() && claim.released == self.grant;
        if is_released || now.duration_since(self.granted_at) >= LEASE_WAIT {
            self.holder = None;
        }
        let is_contested = self.contested_at.is_some_and(|at| now.duration_since(at) < 2 * LEASE_RENEWAL);
        // An unfit holder is better than none.
        let may_have =
            self.holder.as_ref().map_or(claim.is_fit, |holder| holder == claim.node && (claim.is_fit || !is_contested));
        if claim.can_hold && may_have {
            self.holder = Some(claim.node.to_owned());
            self.granted_at = now;
            self.grant = Some(grant);
        } else if claim.can_hold && claim.is_fit {
            self.contested_at = Some(now);
        }
        claim.can_hold && may_have
    }
}
