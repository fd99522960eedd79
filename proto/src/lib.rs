//! The domain model of skep, and the notations that users type.
//!
//! [`model`] has the cluster's concepts: ids, specs, states. It is written by hand and independent of the transport,
//! which is `skep-wire`. [`template`] expands the placeholders of services, secrets and configs. Nothing here does I/O,
//! reads the clock or generates random numbers by itself.

pub mod command_line;
mod control_error;
pub mod digest;
mod error;
pub mod git;
pub mod glob;
pub mod image_json;
pub mod labels;
pub mod model;
pub mod origin;
pub mod path;
pub mod percent;
pub mod platform;
pub mod quantity;
pub mod reference;
pub mod settings;
pub mod signal;
pub mod template;
pub mod text;
pub mod units;

pub use control_error::ControlError;
pub use error::chain;
