//! Format 1 of inventories and passes. `README.md` describes it.

mod frame;
pub mod inventory;
mod record;
mod value;

pub use frame::{FrameReader, FrameWriter};
pub use record::Record;
pub use value::{Encode, hash_attributes};
