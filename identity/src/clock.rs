//! The system's clock, and clocks for rustls.

use std::fmt;
use std::time::SystemTime;

use rustls_pki_types::UnixTime;
use skep_proto::model::{Clock, Timestamp};

/// The system's time of day. Parts that tests must control take it as a [`Clock`].
pub fn now() -> Timestamp {
    SystemTime::now().into()
}

/// Adapts [`Clock`] to rustls.
pub(crate) struct TlsClock(pub(crate) Clock);

impl fmt::Debug for TlsClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsClock")
    }
}

impl rustls::time_provider::TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time((self.0)()))
    }
}

/// Converts a timestamp for certificate checks.
pub(crate) fn unix_time(at: Timestamp) -> UnixTime {
    UnixTime::since_unix_epoch(std::time::Duration::from_millis(at.0))
}
