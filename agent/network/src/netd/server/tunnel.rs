//! The WireGuard link: creating it, and creating it again when it is missing.

use skep_proto::chain;

use super::{NetdServer, refused, write};
use crate::netd::NetdError;
use crate::netd::protocol::Reply;
use crate::tunnel::Tunnel;

impl NetdServer {
    pub(super) async fn put_tunnel(&mut self, tunnel: Tunnel) -> Reply {
        let is_known = self.tunnel.wanted() == Some(&tunnel);
        match self.tunnel.put(tunnel.clone()) {
            Ok(status) => {
                self.missing = None;
                // Before the reply: after a crash the link must be in the state that the daemon expects.
                match if is_known { Ok(()) } else { self.write_tunnel(Some(tunnel)).await } {
                    Ok(()) => Reply::Tunnel(Some(status)),
                    Err(error) => refused(chain(&error)),
                }
            }
            Err(error) => {
                if self.tunnel.wanted().is_none() {
                    self.missing = Some(tunnel);
                }
                refused(chain(&error))
            }
        }
    }

    /// Creates the link if it should exist but does not, because it was deleted or could not be created. Repairs an
    /// existing link.
    pub(super) fn repair_tunnel(&mut self) {
        let lost = match self.tunnel.wanted() {
            Some(wanted) if !self.tunnel.is_there() => Some(wanted.clone()),
            _ => None,
        };
        let Some(wanted) = lost.or_else(|| self.missing.clone()) else {
            if let Err(error) = self.tunnel.repair() {
                tracing::debug!(%error, "cannot repair the WireGuard link");
            }
            return;
        };
        match self.tunnel.put(wanted.clone()) {
            Ok(_) => {
                tracing::info!(link = wanted.link, "the WireGuard link was created again");
                self.missing = None;
            }
            Err(error) => {
                tracing::debug!(error = chain(&error), link = wanted.link, "cannot create the WireGuard link");
                self.missing = Some(wanted);
            }
        }
    }

    pub(super) async fn write_tunnel(&self, tunnel: Option<Tunnel>) -> Result<(), NetdError> {
        let records = self.records.clone();
        write(move || records.write_tunnel(tunnel)).await
    }
}
