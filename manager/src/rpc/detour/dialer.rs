//! The caller's end of detours: they are tried when the direct way is slow, and left when it works again.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_ok};
use parking_lot::{Mutex, MutexGuard};
use skep_identity::{Connector, Dialer, Stream};
use tokio::time::{Instant, sleep, timeout};

use super::{BUFFER, call};
use crate::rpc::tunnel::{self, Tunnel};

/// How long the direct way is tried alone.
const HEAD_START: Duration = Duration::from_millis(500);
/// A refusal mostly means that the daemon is down. Detours are then tried once in this time, and for this long.
const AFTER_REFUSAL: Duration = Duration::from_secs(2);
/// Between two attempts on the direct way, while a connection takes a detour.
const RECHECK: Duration = Duration::from_secs(10);

/// A manager that a node knows of.
#[derive(Debug, Clone, Copy)]
pub struct KnownManager {
    pub address: SocketAddr,
    /// Of its node, if that is a peer on the WireGuard link.
    pub index: Option<u16>,
}

type Known = Box<dyn Fn() -> Vec<KnownManager> + Send + Sync>;

/// A dialer that takes detours to managers.
pub struct Detours {
    direct: Arc<dyn Dialer>,
    /// Uses `direct`.
    connector: Connector,
    tunnel: Arc<dyn Tunnel>,
    managers: OnceLock<Known>,
    /// The managers that refuse connections, and when detours to each are tried next.
    refusing: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Detours {
    /// `connector` uses `direct`.
    pub fn new(direct: Arc<dyn Dialer>, connector: Connector, tunnel: Arc<dyn Tunnel>) -> Self {
        Self { direct, connector, tunnel, managers: OnceLock::new(), refusing: Mutex::default() }
    }

    /// `managers` returns those of other nodes. Until this is called there are no detours.
    pub fn follow(&self, managers: impl Fn() -> Vec<KnownManager> + Send + Sync + 'static) {
        let _ = self.managers.set(Box::new(managers));
    }

    /// The first detour to `to` that works.
    async fn detour(&self, to: SocketAddr) -> Option<Box<dyn Stream>> {
        let managers = self.managers.get()?();
        let index = managers.iter().find(|manager| manager.address == to)?.index;
        let through = |other: SocketAddr| -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
            Box::pin(async move { Ok(Box::new(call(&self.connector, other, Some(to)).await?) as Box<dyn Stream>) })
        };
        let others = managers.iter().map(|manager| manager.address).filter(|other| *other != to).map(through);
        let ways: Vec<_> = others.chain(index.map(|index| tunnel::connect(&*self.tunnel, index, to).boxed())).collect();
        if ways.is_empty() {
            return None;
        }
        let (stream, _) = select_ok(ways).await.ok()?;
        tracing::info!(manager = %to, "the manager is reached by a detour");
        Some(self.until_healed(stream, to))
    }

    /// Ends the connection when the direct way works, so that its user connects again.
    fn until_healed(&self, mut stream: Box<dyn Stream>, to: SocketAddr) -> Box<dyn Stream> {
        let (ours, mut theirs) = tokio::io::duplex(BUFFER);
        let direct = Arc::clone(&self.direct);
        let healed = async move {
            loop {
                sleep(RECHECK).await;
                if let Ok(Ok(_)) = timeout(RECHECK, direct.dial(to)).await {
                    return;
                }
            }
        };
        skep_io::task::spawn(async move {
            let (mut from_user, mut to_user) = tokio::io::split(&mut theirs);
            let (mut from_manager, mut to_manager) = tokio::io::split(&mut stream);
            tokio::select! {
                _ = tokio::io::copy(&mut from_user, &mut to_manager) => {}
                _ = tokio::io::copy(&mut from_manager, &mut to_user) => {}
                () = healed => {}
            }
        });
        Box::new(ours)
    }

    /// Records a refusal. The first one is believed, so that the end of a manager's daemon costs no handshakes.
    fn is_detour_due(&self, to: SocketAddr) -> bool {
        let mut refusing = self.refusing();
        let now = Instant::now();
        refusing.retain(|_, due| now < *due + RECHECK);
        let due = refusing.entry(to).or_insert(now + AFTER_REFUSAL);
        let is_due = *due <= now;
        if is_due {
            *due = now + AFTER_REFUSAL;
        }
        is_due
    }

    fn refusing(&self) -> MutexGuard<'_, HashMap<SocketAddr, Instant>> {
        self.refusing.lock()
    }
}

#[async_trait]
impl Dialer for Detours {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let later = async {
            sleep(HEAD_START).await;
            self.detour(to).await
        };
        let direct = tokio::select! {
            biased;
            direct = self.direct.dial(to) => direct,
            Some(stream) = later => return Ok(stream),
        };
        match direct {
            Ok(stream) => {
                self.refusing().remove(&to);
                Ok(stream)
            }
            Err(error) if self.is_detour_due(to) => {
                timeout(AFTER_REFUSAL, self.detour(to)).await.ok().flatten().ok_or(error)
            }
            Err(error) => Err(error),
        }
    }
}
