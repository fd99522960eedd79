//! The thread for handshake messages: cheap checks first, then the public-key operations of the peer.
//!
//! It has its own bounded queue, so that a flood of handshake messages does not delay data.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
};

use super::{
    send::{send_messages, send_to},
    shared::{OsEntropy, RemotePeer, Shared, Table, count},
};
use crate::{
    PublicKey,
    noise::{
        cookie::{CookieIssuer, has_mac1},
        handshake::Identity,
        message::{INITIATION, Message, RESPONSE, field},
        rate_limit::{HandshakeLimiter, Verdict},
    },
    peer::{Entropy as _, Outbox, Refused},
};

/// Messages in the queue. All nodes of a large cluster may start a handshake at the same time.
const MAX_QUEUED: usize = 1024;
/// A handshake message and its sender. An empty message only wakes the thread.
pub struct HandshakeMessage {
    bytes: [u8; INITIATION],
    len: usize,
    from: SocketAddr,
}

impl HandshakeMessage {
    /// None if the message is longer than any handshake message.
    pub fn new(message: &[u8], from: SocketAddr) -> Option<HandshakeMessage> {
        let mut bytes = [0; INITIATION];
        bytes.get_mut(..message.len())?.copy_from_slice(message);
        Some(HandshakeMessage { bytes, len: message.len(), from })
    }
}

/// The queue of the thread.
pub fn queue() -> (SyncSender<HandshakeMessage>, Receiver<HandshakeMessage>) {
    sync_channel(MAX_QUEUED)
}

/// Runs until the device is stopped. [`Device`](super::Device) wakes the thread with an empty message.
pub fn run(shared: &Shared) {
    let mut handler = HandshakeHandler::new(shared);
    let messages = shared.handshake_receiver.lock();
    while !shared.is_stopping.load(Ordering::Relaxed) {
        if let Ok(message) = messages.recv() {
            handler.handle(&shared.table.load(), &message.bytes[..message.len], message.from);
        }
    }
}

/// The state that is needed to check handshake messages.
struct HandshakeHandler<'a> {
    shared: &'a Shared,
    limiter: HandshakeLimiter,
    cookies: Option<(Arc<Identity>, CookieIssuer)>,
}

impl<'a> HandshakeHandler<'a> {
    fn new(shared: &'a Shared) -> HandshakeHandler<'a> {
        HandshakeHandler { shared, limiter: HandshakeLimiter::new(shared.tuning.limits.clone()), cookies: None }
    }

    /// Handles one message that is not a transport message.
    fn handle(&mut self, table: &Table, bytes: &[u8], from: SocketAddr) {
        let counters = &self.shared.counters;
        let Some(identity) = &table.identity else { return count(&counters.unknown, 1) };
        let Some(message) = Message::parse(bytes) else { return };
        if let Message::Cookie(cookie) = message {
            let remote = table.by_slot.get(&(u32::from_le_bytes(field(bytes, 4)) >> 8));
            let now = self.shared.now();
            if remote.is_none_or(|remote| remote.core.lock().on_cookie(cookie, now).is_err()) {
                count(&counters.unknown, 1);
            }
            return;
        }
        if !has_mac1(bytes, &identity.mac1_key) {
            return count(&counters.handshakes_wrong_mac1, 1);
        }
        match self.check_limits(identity, bytes, from) {
            Verdict::Accept => {}
            Verdict::Cookie => return self.send_cookie(bytes, from),
            Verdict::Drop => return count(&counters.handshakes_limited, 1),
        }
        count(&counters.handshakes_tried, 1);
        let done = match message {
            Message::Initiation(message) => self.initiation(table, identity, message, from),
            Message::Response(message) => self.response(table, message, from),
            Message::Cookie(_) | Message::Transport { .. } => return,
        };
        if done.is_err() {
            count(&counters.handshakes_refused, 1);
        }
    }

    fn check_limits(&mut self, identity: &Arc<Identity>, bytes: &[u8], from: SocketAddr) -> Verdict {
        let now = self.shared.now();
        let new_secret = || {
            let mut secret = [0; 32];
            OsEntropy.fill(&mut secret);
            secret
        };
        if self.cookies.as_ref().is_none_or(|(owner, _)| !Arc::ptr_eq(owner, identity)) {
            self.cookies =
                Some((identity.clone(), CookieIssuer::new(&identity.public().to_bytes(), new_secret(), now)));
        }
        let Some((_, cookies)) = &mut self.cookies else { return Verdict::Drop };
        cookies.renew(now, new_secret);
        self.limiter.check(from, now, || cookies.has_mac2(bytes, from))
    }

    fn send_cookie(&self, bytes: &[u8], from: SocketAddr) {
        let Some((_, cookies)) = &self.cookies else { return };
        let mut nonce = [0; 24];
        OsEntropy.fill(&mut nonce);
        count(&self.shared.counters.cookies_sent, 1);
        send_to(self.shared, from, &cookies.reply(bytes, from, nonce));
    }

    fn initiation(
        &self,
        table: &Table,
        identity: &Identity,
        message: &[u8; INITIATION],
        from: SocketAddr,
    ) -> Result<(), Refused> {
        let claimed = identity.claim(message).ok_or(Refused::Invalid)?;
        let remote = table.by_key.get(&PublicKey::from_bytes(claimed.remote)).ok_or(Refused::Invalid)?;
        let mut out = Outbox::new();
        self.shared.step(remote, |core, env| core.on_initiation(claimed, env, &mut out))?;
        self.on_authentic(remote, INITIATION, from, &out);
        Ok(())
    }

    fn response(&self, table: &Table, message: &[u8; RESPONSE], from: SocketAddr) -> Result<(), Refused> {
        let receiver = u32::from_le_bytes(field(message, 8));
        let remote = table.by_slot.get(&(receiver >> 8)).ok_or(Refused::Invalid)?;
        let mut out = Outbox::new();
        self.shared.step(remote, |core, env| core.on_response(message, env, &mut out))?;
        self.on_authentic(remote, RESPONSE, from, &out);
        Ok(())
    }

    fn on_authentic(&self, remote: &RemotePeer, bytes: usize, from: SocketAddr, out: &Outbox) {
        count(&remote.received, bytes as u64);
        *remote.endpoint.lock() = Some(from);
        send_messages(self.shared, remote, out);
    }
}
