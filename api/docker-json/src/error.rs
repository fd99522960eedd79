//! Errors in a request's JSON.

use std::fmt::Display;

use skep_proto::model::validate::InvalidSpec;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Invalid(String),
    /// Docker supports it, skep does not.
    #[error("{0}")]
    Unsupported(String),
}

impl From<InvalidSpec> for RequestError {
    fn from(error: InvalidSpec) -> Self {
        Self::Invalid(error.0)
    }
}

impl RequestError {
    pub fn bad_request(message: impl Display) -> Self {
        Self::Invalid(message.to_string())
    }

    /// An invalid spec, with Swarm's prefix.
    pub fn invalid_argument(message: impl Display) -> Self {
        InvalidSpec::of_swarm(message).into()
    }

    /// `thing` is the subject of the message.
    pub fn not_supported(thing: impl Display) -> Self {
        Self::Unsupported(format!("{thing} is not supported by skep yet"))
    }

    /// An unsupported key, with the option of Docker's CLI that sets it.
    pub fn missing_key(key: &str, flag: &str) -> Self {
        let option = if flag.is_empty() { String::new() } else { format!(" ({flag})") };
        Self::Unsupported(format!("{key} is not supported by skep yet{option}"))
    }
}
