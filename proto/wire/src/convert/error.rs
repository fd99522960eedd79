//! Errors of decoding.

/// Why bytes or a message are not a valid object.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum DecodeError {
    #[error("a {kind} of {bytes} bytes is refused, the limit is {limit}")]
    TooLarge { kind: &'static str, bytes: usize, limit: usize },
    #[error("the bytes are not a {kind}")]
    Malformed { kind: &'static str, source: prost::DecodeError },
    #[error("{path}: {reason}")]
    Field {
        /// Path of the field: `spec.task.containers[0].mounts[2].kind`.
        path: String,
        reason: FieldError,
    },
}

/// Why a field is invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum FieldError {
    #[error("is missing")]
    Missing,
    /// An enum value that this release does not support.
    #[error("this release does not support the value {value} of {kind}")]
    UnknownValue { kind: &'static str, value: i32 },
    #[error("{value} is not between 0 and {max}")]
    OutOfRange { value: u64, max: u64 },
    #[error("has {found} bytes instead of {expected}")]
    Length {
        /// The allowed lengths, as text.
        expected: &'static str,
        found: usize,
    },
    #[error("has {found} {unit}, the limit is {limit}")]
    TooMany {
        found: usize,
        limit: usize,
        /// What is counted, in the plural.
        unit: &'static str,
    },
    #[error("{text:?} is not an address with a port")]
    Address { text: String },
    #[error("{value} is not a share between 0 and 1")]
    Share { value: f32 },
    /// The parts of a set were interrupted by another message.
    #[error("the parts of an assignment set are not consecutive")]
    Interrupted,
    #[error("is not {expected}")]
    Invalid { expected: &'static str },
    #[error("contains the same key twice")]
    Duplicate,
}

impl From<FieldError> for DecodeError {
    fn from(reason: FieldError) -> Self {
        Self::Field { path: String::new(), reason }
    }
}

/// Adds a step to the front of an error's path.
pub(super) trait At {
    /// The error occurred in the field `name`.
    fn at(self, name: &str) -> Self;
    /// The error occurred in the element `index`.
    fn at_index(self, index: usize) -> Self;
}

impl<T> At for Result<T, DecodeError> {
    fn at(self, name: &str) -> Self {
        self.map_err(|error| match error {
            DecodeError::Field { path, reason } => {
                let dot = if path.is_empty() || path.starts_with('[') { "" } else { "." };
                DecodeError::Field { path: format!("{name}{dot}{path}"), reason }
            }
            other => other,
        })
    }

    fn at_index(self, index: usize) -> Self {
        self.at(&format!("[{index}]"))
    }
}
