//! The guarded route of a service that was removed. Its path answers 503 while no service has a route for it, so that
//! no wider, open route gets its requests.

use serde::{Deserialize, Serialize};

use super::RouteAddress;
use crate::model::document::{Kind, Stored};

/// Stored since cluster version 16.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedRoute {
    #[serde(flatten)]
    pub address: RouteAddress,
    pub service: String,
    /// Empty for a service without a stack.
    pub stack: String,
}

impl Stored for ClosedRoute {
    const KIND: Kind = Kind::ClosedRoute;
}
