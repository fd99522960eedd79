//! Whole objects as bytes, for entries and snapshots. They are protobuf, because the objects change with every release.

use bytes::Bytes;
use skep_wire::convert::{self, WireForm};

/// Bytes cannot be decoded as the expected object.
#[derive(Debug, thiserror::Error)]
#[error("the bytes cannot be decoded as the expected object: {reason}")]
pub struct CodecError {
    /// What is wrong, with the path of the field.
    pub reason: String,
}

/// An object that can be encoded as bytes.
pub trait Encode: Sized + 'static {
    /// Encodes the object. Equal objects have equal encodings.
    fn encode(&self) -> Bytes;
    /// Decodes an object.
    ///
    /// # Errors
    /// [`CodecError`].
    fn decode(bytes: &[u8]) -> Result<Self, CodecError>;
}

impl<T: WireForm + 'static> Encode for T {
    fn encode(&self) -> Bytes {
        convert::encode(self)
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        convert::decode(bytes).map_err(|error| CodecError { reason: error.to_string() })
    }
}
