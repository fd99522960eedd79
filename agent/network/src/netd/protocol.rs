//! Messages on the control socket: frames with a length (4 bytes, big-endian), a format byte and a value in postcard.
//!
//! Variants are encoded by their position, and a process of any release must be able to hand over to this one. So new
//! variants are added at the end, and unused ones stay.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::netd::SandboxDns;
use crate::netd::zone_snapshot::{Update, ZoneSnapshot};
use crate::record::Malformed;
use crate::spec::DnsPorts;
use crate::spec::SandboxId;
use crate::tunnel::{Tunnel, TunnelStatus};

const FORMAT: u8 = 1;
/// Longest frame in bytes; zones with a hundred thousand names fit.
const MAX_FRAME: u32 = 64 << 20;

/// A request to the process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns the process id. The connection then stays open until the process ends.
    Watch,
    /// Serves a sandbox, or changes its settings.
    PutSandbox(SandboxDns),
    /// Stops serving a sandbox.
    RemoveSandbox(SandboxId),
    /// Replaces all zones.
    PutZones(ZoneSnapshot),
    /// Lists the served sandboxes.
    Sandboxes,
    /// Unused.
    Handover,
    /// The successor serves: the process ends.
    Finish,
    /// Stops the process.
    Stop,
    /// The same as `PutTunnelWithKeepalive`.
    PutTunnel(Tunnel),
    /// Removes the WireGuard link.
    RemoveTunnel,
    /// Returns the state of the WireGuard link.
    Tunnel,
    /// Hands over everything, including the WireGuard link, to the sender.
    HandoverAll,
    /// Changes some names.
    PatchZones(Update),
    /// Creates or updates the WireGuard link.
    PutTunnelWithKeepalive(Tunnel),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The process id.
    Process(u32),
    /// Ports of the name server in the sandbox.
    Ports(DnsPorts),
    /// The request was executed and has no result.
    Done,
    Sandboxes(Vec<Served>),
    /// Unused.
    Handover {
        zones: ZoneSnapshot,
        sandboxes: Vec<Served>,
        /// Sandboxes with open sockets, in the order of the file descriptors.
        open: Vec<SandboxId>,
    },
    /// The request was refused.
    Refused {
        /// The same request may succeed in a moment, perhaps with a successor.
        retry: bool,
        reason: String,
    },
    /// The state of the WireGuard link; `None` when there is none.
    Tunnel(Option<TunnelStatus>),
    /// The state for a successor. The file descriptors of `open` follow, two per sandbox, then those of the WireGuard
    /// device.
    HandoverAll {
        zones: ZoneSnapshot,
        sandboxes: Vec<Served>,
        /// Sandboxes with open sockets, in the order of the file descriptors.
        open: Vec<SandboxId>,
        tunnel: Option<TunnelHandoverMessage>,
    },
    /// The process does not have the zones that the patch is based on; the client must replace all zones.
    OtherZones,
}

/// A WireGuard link that is handed over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelHandoverMessage {
    /// The desired state.
    pub wanted: Tunnel,
    /// Number of file descriptors of the device and its state, if it runs in the process.
    pub device: Option<(u32, DeviceState)>,
}

/// State of a userspace WireGuard device. It contains a private key: it is only passed between processes of root, and
/// never printed or written to disk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceState(pub Vec<u8>);

impl std::fmt::Debug for DeviceState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DeviceState(hidden)")
    }
}

/// A sandbox that is served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    pub dns: SandboxDns,
    pub ports: DnsPorts,
}

/// A message in a frame. Zones in it have a trailer after the value.
pub trait Framed: Serialize + DeserializeOwned {
    fn zones(&mut self) -> Option<&mut ZoneSnapshot>;

    /// The bytes that follow the value.
    fn trailer(&self) -> io::Result<Vec<u8>>;
}

impl Framed for Request {
    fn zones(&mut self) -> Option<&mut ZoneSnapshot> {
        if let Self::PutZones(zones) = self { Some(zones) } else { None }
    }

    fn trailer(&self) -> io::Result<Vec<u8>> {
        if let Self::PutZones(zones) = self { zones.trailer() } else { Ok(Vec::new()) }
    }
}

impl Framed for Reply {
    fn zones(&mut self) -> Option<&mut ZoneSnapshot> {
        match self {
            Self::Handover { zones, .. } | Self::HandoverAll { zones, .. } => Some(zones),
            _ => None,
        }
    }

    fn trailer(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::Handover { zones, .. } | Self::HandoverAll { zones, .. } => zones.trailer(),
            _ => Ok(Vec::new()),
        }
    }
}

fn parse<T: Framed>(bytes: &[u8]) -> Result<T, Malformed> {
    let (mut value, rest) = postcard::take_from_bytes::<T>(bytes)?;
    if let Some(zones) = value.zones() {
        zones.read_trailer(rest)?;
    }
    Ok(value)
}

/// Writes one message.
pub async fn write<T: Framed>(stream: &mut (impl AsyncWrite + Unpin), value: &T) -> io::Result<()> {
    let mut frame = vec![0, 0, 0, 0, FORMAT];
    postcard::to_extend(value, &mut frame).map_err(invalid)?;
    frame.extend(value.trailer()?);
    let length = u32::try_from(frame.len() - 4).ok().filter(|length| *length <= MAX_FRAME);
    let length = length.ok_or_else(|| invalid("the value is too large for a frame"))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    stream.write_all(&frame).await
}

/// Reads one message, and no byte beyond its frame, because the next one may carry file descriptors.
///
/// # Errors
/// `InvalidData` for an invalid message; errors of the stream.
pub async fn read<T: Framed>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > MAX_FRAME {
        return Err(invalid(format!("a frame of {length} bytes")));
    }
    // The buffer grows with the received data: the length alone allocates nothing.
    let mut frame = Vec::new();
    stream.take(u64::from(length)).read_to_end(&mut frame).await?;
    if u64::try_from(frame.len()).ok() != Some(u64::from(length)) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    match frame.split_first() {
        Some((&FORMAT, value)) => parse(value).map_err(invalid),
        Some((other, _)) => Err(invalid(format!("format {other}"))),
        None => Err(invalid("an empty frame")),
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::dns::zone::{Zone, ZoneKey, Zones};
    use crate::netd::zone_snapshot::Revision;

    #[tokio::test]
    async fn a_message_is_read_back_without_anything_behind_it() {
        let mut stream = Vec::new();
        write(&mut stream, &Request::Handover).await.unwrap();
        stream.extend(b"rest");
        let mut input = stream.as_slice();
        assert_eq!(read::<Request>(&mut input).await.unwrap(), Request::Handover);
        assert_eq!(input, b"rest");
    }

    #[tokio::test]
    async fn zones_are_read_back_with_and_without_a_trailer() {
        let mut zone = Zone::new("back");
        zone.add("web", std::net::Ipv4Addr::new(10, 0, 1, 5));
        let before = zone.clone();
        zone.add("web", std::net::Ipv6Addr::LOCALHOST);
        let zones = |zone| Zones::from([(ZoneKey::Bridge("back".into()), zone)]);
        let snapshot = ZoneSnapshot { zones: zones(zone), revision: Some(Revision { by: 1, number: 2 }) };
        let mut stream = Vec::new();
        write(&mut stream, &Request::PutZones(snapshot.clone())).await.unwrap();
        assert_eq!(read::<Request>(&mut stream.as_slice()).await.unwrap(), Request::PutZones(snapshot.clone()));
        let reply = Reply::Handover { zones: snapshot, sandboxes: Vec::new(), open: Vec::new() };
        let mut stream = Vec::new();
        write(&mut stream, &reply).await.unwrap();
        assert_eq!(read::<Reply>(&mut stream.as_slice()).await.unwrap(), reply);
        // The value as an older process reads it.
        let (old, rest): (Reply, _) = postcard::take_from_bytes(&stream[5..]).unwrap();
        let without = ZoneSnapshot { zones: zones(before), revision: None };
        assert_eq!(old, Reply::Handover { zones: without, sandboxes: Vec::new(), open: Vec::new() });
        assert!(!rest.is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
            framed in any::<bool>(),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let mut input = bytes.clone();
            if framed {
                input = u32::try_from(bytes.len() + 1).unwrap().to_be_bytes().to_vec();
                input.push(FORMAT);
                input.extend(bytes);
            }
            let _ = runtime.block_on(read::<Request>(&mut input.as_slice()));
        }
    }
}
