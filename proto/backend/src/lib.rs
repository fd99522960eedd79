//! The traits that a node implements, in model types. No HTTP here.
//!
//! [`engine`] is this node's containers, [`build`] its image builds, and [`events`] what happens to them. The traits of
//! a manager are in `skep-control`.

pub mod attachments;
pub mod authority;
pub mod build;
pub mod counters;
pub mod engine;
pub mod events;
pub mod gateway;
pub mod image_transfer;
pub mod layers;
pub mod limits;
pub mod repositories;
pub mod swarm;
pub mod usage;
pub mod way_in;

use tokio::io::{AsyncRead, AsyncWrite};

pub use engine::{Engine, EngineError};

/// Identifies an object by its id, a unique prefix of its id, or its name.
pub type Reference = str;

/// A connection in both directions, each of which can be closed alone.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type BoxDuplex = Box<dyn Duplex>;
