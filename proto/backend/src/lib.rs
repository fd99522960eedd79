//! The traits between skep's APIs and the rest, in model types. No HTTP here.
//!
//! [`control`] is the cluster, [`state`] a version of all of it, [`engine`] this node's containers, [`build`] its image
//! builds, [`events`] what happens to them.

pub mod attachments;
pub mod authority;
pub mod build;
pub mod control;
pub mod counters;
pub mod duties;
pub mod engine;
pub mod events;
pub mod gateway;
pub mod image_transfer;
pub mod layers;
pub mod limits;
pub mod protection;
pub mod remote;
pub mod stacks;
pub mod state;
pub mod usage;
pub mod way_in;

use tokio::io::{AsyncRead, AsyncWrite};

pub use control::{ControlError, ControlPlane, Documents, Swarm};
pub use engine::{Engine, EngineError};
pub use remote::{RemoteEngines, RemoteError};
pub use skep_cluster::{admission, apply, exposure, namespace_objects, ownership, pod_network, release, stack_storage};

/// A connection in both directions, each of which can be closed alone.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type BoxDuplex = Box<dyn Duplex>;
