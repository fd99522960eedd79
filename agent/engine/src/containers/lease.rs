//! Passes the leases of volumes to the shims of the containers that write to them.
//!
//! Each message has all leases of the container, so any message repairs the loss of an earlier one.

use std::sync::Arc;

use futures_util::future::join_all;
use skep_proto::chain;
use skep_proto::model::engine::Container;
use skep_shim::clock::nanos;
use skep_shim::protocol::{self, Op};

use super::entry::Entry;
use super::freeze::{ask_running, failure, within};
use super::shim::ANSWER_TIMEOUT;
use super::{ContainerError, Containers};
use crate::volumes::Leases;

impl Containers {
    /// From now on containers start under these leases. Only the first call counts.
    pub fn enforce_leases(&self, leases: Leases) {
        let leases = self.inner.leases.get_or_init(|| leases);
        // The last daemon may have ended after it recorded a requirement and before it sent it.
        for entry in self.writers(|volume| leases.end(volume).is_some()) {
            let containers = self.clone();
            skep_io::task::spawn(async move {
                if let Err(error) = containers.send_leases_to(entry).await {
                    tracing::warn!(error = %chain(&error), "a container that was found running has no lease");
                }
            });
        }
    }

    /// Sends the current leases to the running containers that mount the volume for writing, to all at once.
    ///
    /// # Errors
    /// When a shim does not answer; [`ContainerError::Conflict`] if it is of an earlier release and needs a lease.
    pub async fn send_leases(&self, volume: &str) -> Result<(), ContainerError> {
        let writers = self.writers(|name| name == volume);
        join_all(writers.into_iter().map(|entry| self.send_leases_to(entry))).await.into_iter().collect()
    }

    async fn send_leases_to(&self, entry: Arc<Entry>) -> Result<(), ContainerError> {
        let send = async {
            let _sending = entry.sending_leases.lock().await;
            let leases = self.leases_of(&entry);
            let needs_none = leases.until_nanos.is_empty();
            match ask_running(&entry, Op::Leases(leases)).await {
                Err(error) if needs_none && error.is_unsupported() => Ok(()),
                other => other.map(drop),
            }
        };
        within(ANSWER_TIMEOUT, send).await.map_err(|error| failure("passing on a lease", &entry, error))
    }

    pub(super) fn leases_of(&self, entry: &Entry) -> protocol::Leases {
        let lease = |volume: &str| Some((volume.to_owned(), nanos(self.inner.leases.get()?.end(volume)?)));
        protocol::Leases { until_nanos: entry.read(|record| record.written_volumes().filter_map(lease).collect()) }
    }

    pub(super) fn view_with_lease(&self, entry: &Entry) -> Container {
        Container { lacks_lease: !self.has_leases(entry), ..entry.view() }
    }

    /// Whether all leases that the container needs are valid.
    pub(super) fn has_leases(&self, entry: &Entry) -> bool {
        let is_lacking = |volume: &str| self.inner.leases.get().is_some_and(|leases| leases.is_lacking(volume));
        !entry.read(|record| record.written_volumes().any(is_lacking))
    }
}
