//! Changes of the configuration: a complete new peer table is built and then replaces the old one.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use zeroize::Zeroizing;

use super::shared::{OsEntropy, RemotePeer, Shared, Table};
use crate::{
    Config, Error, Peer, PublicKey,
    noise::handshake::{Identity, Pair},
    peer::{Core, Entropy as _, Settings, Times},
};

/// The most peers of a device. Each has a random 24-bit slot, and collisions must stay rare.
pub const MAX_PEERS: usize = 1 << 16;

/// The handshake timestamps that a new process takes over, by peer.
pub type PeerTimes = BTreeMap<PublicKey, Times>;

/// Applies `config`. `saved_times` contains the timestamps of peers that a previous process knew.
pub fn configure(shared: &Shared, config: Config, saved_times: &PeerTimes) -> Result<(), Error> {
    let mut before = shared.config.lock();
    let old = shared.table.load();
    let same_key = before.as_ref().filter(|old| old.private_key.to_bytes() == config.private_key.to_bytes());
    let identity = match (&old.identity, same_key) {
        (Some(identity), Some(_)) => identity.clone(),
        _ => Arc::new(Identity::new(&config.private_key)),
    };
    let was: HashMap<PublicKey, &Peer> =
        same_key.map(|old| old.peers.iter().map(|peer| (peer.public_key, peer)).collect()).unwrap_or_default();
    let pairs = check(&config, &identity, &was)?;

    let mut table = Table { identity: Some(identity.clone()), ..Table::default() };
    for (peer, pair) in config.peers.iter().zip(pairs) {
        let remote = match (pair, old.by_key.get(&peer.public_key)) {
            (None, Some(remote)) => {
                update(shared, remote, was.get(&peer.public_key).copied(), peer);
                remote.clone()
            }
            (pair, _) => {
                // `check` returns no `Pair` only for unchanged peers, which are in the old table.
                let Some(pair) = pair.or_else(|| identity.pair(peer.public_key, preshared(peer).as_deref())) else {
                    return Err(Error::WeakKey { peer: peer.public_key });
                };
                Arc::new(new_remote(shared, &identity, &old, &table, peer, pair, saved_times))
            }
        };
        table.by_slot.insert(remote.core.lock().slot(), remote.clone());
        for net in &peer.allowed_ips {
            table.routes.insert(*net, remote.clone());
        }
        table.by_key.insert(peer.public_key, remote);
    }
    shared.table.store(Arc::new(table));
    // New peers may have events that are due.
    shared.timer_wakeup.announce(Some(Duration::ZERO));
    *before = Some(config);
    Ok(())
}

/// Checks the complete configuration before anything changes. Returns the precomputed keys of all peers that are new or
/// whose secrets changed.
fn check(config: &Config, identity: &Identity, was: &HashMap<PublicKey, &Peer>) -> Result<Vec<Option<Pair>>, Error> {
    if config.peers.len() > MAX_PEERS {
        return Err(Error::TooManyPeers { count: config.peers.len(), limit: MAX_PEERS });
    }
    let mut keys = BTreeMap::new();
    let mut nets = BTreeMap::new();
    let mut pairs = Vec::with_capacity(config.peers.len());
    for peer in &config.peers {
        let key = peer.public_key;
        if key == identity.public() {
            return Err(Error::OwnKey { peer: key });
        }
        if keys.insert(key, ()).is_some() {
            return Err(Error::PeerTwice { peer: key });
        }
        for net in &peer.allowed_ips {
            if let Some(first) = nets.insert(net.trunc(), key).filter(|first| *first != key) {
                return Err(Error::AllowedTwice { net: net.trunc(), first, second: key });
            }
        }
        let stays = was.get(&key).is_some_and(|was| match (&was.preshared_key, &peer.preshared_key) {
            (None, None) => true,
            (Some(was), Some(is)) => was.same(is),
            _ => false,
        });
        pairs.push(match stays {
            true => None,
            false => Some(identity.pair(key, preshared(peer).as_deref()).ok_or(Error::WeakKey { peer: key })?),
        });
    }
    Ok(pairs)
}

fn preshared(peer: &Peer) -> Option<Zeroizing<[u8; 32]>> {
    peer.preshared_key.as_ref().map(|key| Zeroizing::new(key.to_bytes()))
}

/// As in the WireGuard tools, an interval of zero means no keepalive.
fn keepalive(peer: &Peer) -> Option<Duration> {
    peer.keepalive.filter(|every| !every.is_zero())
}

fn update(shared: &Shared, remote: &RemotePeer, was: Option<&Peer>, is: &Peer) {
    // The endpoint learned from received messages is newer than a configuration whose endpoint did not change.
    if is.endpoint.is_some() && was.is_none_or(|was| was.endpoint != is.endpoint) {
        *remote.endpoint.lock() = is.endpoint;
    }
    remote.core.lock().set_persistent(keepalive(is), shared.now());
}

fn new_remote(
    shared: &Shared,
    identity: &Arc<Identity>,
    old: &Table,
    new: &Table,
    peer: &Peer,
    pair: Pair,
    saved_times: &PeerTimes,
) -> RemotePeer {
    // The slot is random, so that a session index does not identify the node, and it is not in use in the old table,
    // because messages with the old index may still arrive.
    let slot = loop {
        let mut random = [0; 4];
        OsEntropy.fill(&mut random);
        let slot = u32::from_le_bytes(random) >> 8;
        if !old.by_slot.contains_key(&slot) && !new.by_slot.contains_key(&slot) {
            break slot;
        }
    };
    // A peer whose secrets changed keeps its timestamps. Otherwise recorded initiations would be accepted again.
    let same_identity = old.identity.as_ref().is_some_and(|old| Arc::ptr_eq(old, identity));
    let times = match old.by_key.get(&peer.public_key) {
        Some(remote) if same_identity => remote.core.lock().times(),
        _ => saved_times.get(&peer.public_key).copied().unwrap_or_default(),
    };
    let settings = Settings { identity: identity.clone(), timers: shared.timers.clone(), mtu: shared.mtu as usize };
    RemotePeer {
        public_key: peer.public_key,
        endpoint: Mutex::new(peer.endpoint),
        core: Mutex::new(Core::new(settings, pair, slot, keepalive(peer), times)),
        received: 0.into(),
        sent: 0.into(),
    }
}
