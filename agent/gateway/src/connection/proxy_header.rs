//! The header of HAProxy's PROXY protocol, versions 1 and 2, with which a load balancer names the client.

use std::io;
use std::net::IpAddr;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Bytes of the shortest header of either version, and of the longest of version 1.
const SHORTEST: usize = 15;
const LONGEST_LINE: usize = 107;

/// Reads no byte beyond the header. `None` for a connection of the balancer itself.
pub async fn read(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; SHORTEST];
    stream.read_exact(&mut header).await?;
    if header.starts_with(SIGNATURE) {
        header.push(stream.read_u8().await?);
        header.resize(16 + usize::from(u16::from_be_bytes([header[14], header[15]])), 0);
        stream.read_exact(&mut header[16..]).await?;
    }
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\r\n") && header.len() < LONGEST_LINE {
        header.push(stream.read_u8().await?);
    }
    parse(&header).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The client in a whole header; `None` if that is invalid.
pub fn parse(header: &[u8]) -> Option<Option<IpAddr>> {
    if let Some(rest) = header.strip_prefix(SIGNATURE) {
        let ([command, family, _, _], addresses) = rest.split_first_chunk()?;
        return match (command, family) {
            (0x21, 0x11) if addresses.len() >= 12 => Some(Some((*addresses.first_chunk::<4>()?).into())),
            (0x21, 0x21) if addresses.len() >= 36 => Some(Some((*addresses.first_chunk::<16>()?).into())),
            (0x20, _) | (0x21, 0x00 | 0x31) => Some(None),
            _ => None,
        };
    }
    let line = str::from_utf8(header.strip_circumfix(b"PROXY ", b"\r\n")?).ok()?;
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["UNKNOWN", ..] => Some(None),
        ["TCP4" | "TCP6", client, _, _, _] => client.parse().ok().map(Some),
        _ => None,
    }
}
