//! The state for the handover to another process. Sessions are not included, because a counter must never be used twice
//! with the same key.

use std::{net::SocketAddr, time::Duration};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::{configure::PeerTimes, shared::Shared};
use crate::{Config, Error, Peer, PresharedKey, PrivateKey, PublicKey, peer::Times};

/// First byte of the state. New fields are appended at the end, with a new format number.
const FORMAT: u8 = 1;

/// The serialized form (postcard).
#[derive(Serialize, Deserialize)]
pub struct Saved {
    /// MTU of the interface.
    pub mtu: u32,
    /// The offload of the interface, as the number of the [`TapOffload`](crate::TapOffload) variant.
    pub tap: u8,
    /// `UDP_SEGMENT` is in use.
    pub udp_segment: bool,
    /// `UDP_GRO` is in use.
    pub udp_gro: bool,
    config: Option<SavedConfig>,
}

#[derive(Serialize, Deserialize)]
struct SavedConfig {
    private_key: [u8; 32],
    peers: Vec<SavedPeer>,
}

#[derive(Serialize, Deserialize)]
struct SavedPeer {
    public_key: [u8; 32],
    preshared_key: Option<[u8; 32]>,
    /// The endpoint in the configuration.
    wanted_endpoint: Option<SocketAddr>,
    /// The endpoint in use, which may be learned from messages.
    endpoint: Option<SocketAddr>,
    allowed_ips: Vec<IpNet>,
    keepalive: Option<Duration>,
    times: Times,
}

impl Drop for SavedConfig {
    fn drop(&mut self) {
        self.private_key.zeroize();
        for peer in &mut self.peers {
            peer.preshared_key.zeroize();
        }
    }
}

/// The content of a saved state.
pub struct Restored {
    pub saved: Saved,
    /// The configuration, and the last known endpoint of each peer.
    pub config: Option<(Config, Vec<Option<SocketAddr>>)>,
    pub times: PeerTimes,
}

/// Serializes the state of a device.
pub fn save(shared: &Shared) -> Vec<u8> {
    let config = shared.config.lock();
    let table = shared.table.load();
    let config = config.as_ref().map(|config| SavedConfig {
        private_key: config.private_key.to_bytes(),
        peers: config
            .peers
            .iter()
            .map(|peer| {
                let remote = table.by_key.get(&peer.public_key);
                SavedPeer {
                    public_key: peer.public_key.to_bytes(),
                    preshared_key: peer.preshared_key.as_ref().map(PresharedKey::to_bytes),
                    wanted_endpoint: peer.endpoint,
                    endpoint: remote.and_then(|remote| *remote.endpoint.lock()),
                    allowed_ips: peer.allowed_ips.clone(),
                    keepalive: peer.keepalive,
                    times: remote.map(|remote| remote.core.lock().times()).unwrap_or_default(),
                }
            })
            .collect(),
    });
    let udp_segment = shared.udp_segment.load(std::sync::atomic::Ordering::Relaxed);
    let saved = Saved { mtu: shared.mtu, tap: shared.tap_offload as u8, udp_segment, udp_gro: shared.udp_gro, config };
    let body = Zeroizing::new(postcard::to_vec(&saved).expect("plain values in memory have an encoding"));
    [&[FORMAT], body.as_slice()].concat()
}

/// Reads a state. It comes from a skep process, but possibly from another version.
pub fn restore(state: &[u8]) -> Result<Restored, Error> {
    let refused = |reason| Error::Handover { reason };
    let (format, body) = state.split_first().ok_or(refused("it is empty"))?;
    if *format != FORMAT {
        return Err(refused("it is of another version"));
    }
    let saved: Saved = postcard::from_bytes(body).map_err(|_| refused("it is damaged"))?;
    let mut times = PeerTimes::new();
    let config = saved.config.as_ref().map(|config| {
        let mut endpoints = vec![];
        let peers = config.peers.iter().map(|peer| {
            let public_key = PublicKey::from_bytes(peer.public_key);
            times.insert(public_key, peer.times);
            endpoints.push(peer.endpoint);
            Peer {
                public_key,
                preshared_key: peer.preshared_key.map(PresharedKey::from_bytes),
                endpoint: peer.wanted_endpoint,
                allowed_ips: peer.allowed_ips.clone(),
                keepalive: peer.keepalive,
            }
        });
        let peers = peers.collect();
        (Config { private_key: PrivateKey::from_bytes(config.private_key), peers }, endpoints)
    });
    Ok(Restored { saved, config, times })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_state_of_another_version_and_a_damaged_state_are_refused() {
        assert!(restore(&[]).is_err());
        assert!(restore(&[9, 0, 0]).is_err());
        assert!(restore(&[FORMAT, 0xff, 0xff]).is_err());
    }

    #[test]
    fn a_state_can_be_saved_and_restored() {
        let peer = SavedPeer {
            public_key: [1; 32],
            preshared_key: Some([2; 32]),
            wanted_endpoint: Some("1.2.3.4:5".parse().unwrap()),
            endpoint: Some("[::1]:7".parse().unwrap()),
            allowed_ips: vec!["10.0.0.0/8".parse().unwrap(), "2001:db8::/64".parse().unwrap()],
            keepalive: Some(Duration::from_secs(25)),
            times: Times { sent: crate::noise::tai64n::Tai64n::new(Duration::from_secs(9)), ..Times::default() },
        };
        let config = Some(SavedConfig { private_key: [3; 32], peers: vec![peer] });
        let saved = Saved { mtu: 1420, tap: 3, udp_segment: true, udp_gro: false, config };
        let state = [&[FORMAT], postcard::to_vec(&saved).unwrap().as_slice()].concat();
        let restored = restore(&state).unwrap();
        let (config, endpoints) = restored.config.unwrap();
        assert_eq!(endpoints, [Some("[::1]:7".parse().unwrap())]);
        assert_eq!(config.private_key.to_bytes(), PrivateKey::from_bytes([3; 32]).to_bytes());
        assert_eq!(config.peers[0].allowed_ips.len(), 2);
        assert_eq!(config.peers[0].endpoint, Some("1.2.3.4:5".parse().unwrap()));
        assert!(restored.times[&PublicKey::from_bytes([1; 32])].sent > Times::default().sent);
    }

    proptest! {
        #[test]
        fn any_state_is_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = restore(&[&[FORMAT], bytes.as_slice()].concat());
        }
    }
}
