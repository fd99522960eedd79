//! Format 1 of inventories and passes. `README.md` describes it.

mod frame;
pub mod inventory;
mod record;
mod value;

pub use frame::{FrameReader, FrameWriter};
pub use record::{OUT_OF_ORDER, Record, read_records};
pub(crate) use value::fields;
pub use value::{Decode, Encode, Input, hash_attributes};
