//! The JSON of the Docker Engine API, versions 1.24 to 1.52, and its conversion from and to the domain model. No I/O.
//!
//! [`types`] has the JSON types, [`decode`] reads them by Go's rules, [`spec`] converts them from and to the model, and
//! [`requests`] builds request bodies for clients. [`stdcopy`] and [`detach`] are the formats of hijacked connections.

pub mod as_json;
pub mod decode;
pub mod detach;
pub mod disk_usage;
mod error;
pub mod fields;
pub mod plan;
pub mod requests;
pub mod spec;
pub mod stack;
pub mod stdcopy;
pub mod time;
pub mod types;
pub mod visible;

pub use error::RequestError;
