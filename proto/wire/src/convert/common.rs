//! Types that several objects use.

use std::time::Duration;

use super::DecodeError;
use super::error::{At, FieldError};
use super::field::{Field, message, record};
use crate::objects as wire;
use skep_proto::model::container::Driver;
use skep_proto::model::service_labels::ServiceLabels;
use skep_proto::model::{Annotations, Meta};

record!(Annotations { name, labels });
record!(Meta { version, created_at, updated_at });
record!(Driver { name, options });

impl Field<Option<wire::Annotations>> for Annotations<ServiceLabels> {
    fn to_wire(&self) -> Option<wire::Annotations> {
        Some(wire::Annotations { name: self.name.to_wire(), labels: (*self.labels).to_wire() })
    }

    fn from_wire(wire: Option<wire::Annotations>) -> Result<Self, DecodeError> {
        let Annotations { name, labels } = <Annotations>::from_wire(wire)?;
        Ok(Self { name, labels: labels.into() })
    }
}

impl From<&Duration> for wire::Duration {
    fn from(value: &Duration) -> Self {
        Self { seconds: value.as_secs(), nanos: value.subsec_nanos() }
    }
}

impl TryFrom<wire::Duration> for Duration {
    type Error = DecodeError;
    fn try_from(message: wire::Duration) -> Result<Self, DecodeError> {
        const MAX_NANOS: u32 = 999_999_999;
        if message.nanos > MAX_NANOS {
            let error = FieldError::OutOfRange { value: message.nanos.into(), max: MAX_NANOS.into() };
            return Err(error.into()).at("nanos");
        }
        Ok(Self::new(message.seconds, message.nanos))
    }
}

message!(Duration);
