//! Fast path for common queries, which parses and answers them without allocation: one name of letters, digits, `-` and
//! `_`, an address type, with or without EDNS (RFC 6891), and nothing else in the packet. Nearly all queries from
//! containers have this form.
//!
//! All other queries, and those for external servers, are left to `message`. The replies are identical to those of
//! `message`, byte by byte, which the tests check.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use rand::Rng;

use super::message::{EdnsAsked, HEADER, MAX_UDP, Transport, limit, ttl};
use super::resolve::{Found, choose, find};
use super::zone::{ZoneKey, Zones};

/// Maximum length of an encoded name in bytes (RFC 1035 section 2.3.4).
const MAX_NAME: usize = 255;
/// Length of an EDNS pseudo-record without options in bytes (RFC 6891 section 6.1.2).
const OPT: usize = 11;
/// Maximum number of addresses in a reply. With more, the encoder in `message` stops compressing names (after 120).
const MAX_ADDRESSES: usize = 100;
/// Class IN.
const IN: [u8; 2] = [0, 1];
/// Compression pointer to the name in the question (RFC 1035 section 4.1.4), which follows the header.
const NAME_OF_QUESTION: [u8; 2] = [0xc0, 12];

/// A query that the fast path supports.
#[derive(Debug)]
pub struct Question<'a> {
    /// Header and question.
    packet: &'a [u8],
    kind: RecordType,
    edns: Option<EdnsAsked>,
    /// The name in lower case without the final dot.
    name: [u8; MAX_NAME],
    length: usize,
}

impl<'a> Question<'a> {
    /// Parses a packet; `None` if the fast path does not support it.
    pub fn read(packet: &'a [u8]) -> Option<Self> {
        let header = packet.first_chunk::<HEADER>()?;
        // A query with one question; recursion may be requested, and the AD and CD bits may be set.
        let [_, _, first, second, 0, 1, 0, 0, 0, 0, 0, additional] = *header else { return None };
        if first & !0x01 != 0 || second & !0x30 != 0 || additional > 1 {
            return None;
        }
        let mut name = [0; MAX_NAME];
        let mut length = 0;
        let mut at = HEADER;
        loop {
            let label = match usize::from(*packet.get(at)?) {
                0 => break,
                size @ 1..=63 => packet.get(at + 1..at + 1 + size)?,
                _ => return None,
            };
            at += 1 + label.len();
            // The terminating zero takes a byte as well.
            if at + 1 - HEADER > MAX_NAME {
                return None;
            }
            if length > 0 {
                name[length] = b'.';
                length += 1;
            }
            for (place, byte) in name[length..].iter_mut().zip(label) {
                *place = match byte {
                    b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'A'..=b'Z' => byte.to_ascii_lowercase(),
                    _ => return None,
                };
            }
            length += label.len();
        }
        let end = at + 5;
        let kind = match packet.get(at + 1..end)? {
            [kind @ .., 0, 1] if *kind == u16::from(RecordType::A).to_be_bytes() => RecordType::A,
            [kind @ .., 0, 1] if *kind == u16::from(RecordType::AAAA).to_be_bytes() => RecordType::AAAA,
            _ => return None,
        };
        let edns = match (additional, &packet[end..]) {
            (0, []) => None,
            // Root name, type 41, payload size, extended code 0, version 0, flags, no options.
            (1, [0, 0, 41, size @ .., 0, 0, flags, 0, 0, 0]) if size.len() == 2 && flags & !0x80 == 0 => {
                Some(EdnsAsked { payload: u16::from_be_bytes([size[0], size[1]]), dnssec_ok: *flags != 0 })
            }
            _ => return None,
        };
        (length > 0).then_some(Self { packet: &packet[..end], kind, edns, name, length })
    }

    /// Appends the reply to `reply`. Returns false, and appends nothing, if an external server must answer or there are
    /// too many addresses. `buffer` is a buffer for addresses.
    pub fn answer(
        &self,
        order: &[ZoneKey],
        zones: &Zones,
        transport: Transport,
        rng: &mut impl Rng,
        buffer: &mut Vec<IpAddr>,
        reply: &mut Vec<u8>,
    ) -> bool {
        let Ok(name) = str::from_utf8(&self.name[..self.length]) else { return false };
        match find(name, order, zones) {
            Found::Known(known) if known.v4.len().max(known.v6.len()) > MAX_ADDRESSES => return false,
            Found::Known(known) => {
                choose(known, self.kind, rng, buffer);
                self.reply(ResponseCode::NoError, buffer, transport, reply);
            }
            Found::NoSuchName => self.reply(ResponseCode::NXDomain, &[], transport, reply),
            Found::Other | Found::Elsewhere => return false,
        }
        true
    }

    fn reply(&self, code: ResponseCode, addresses: &[IpAddr], transport: Transport, reply: &mut Vec<u8>) {
        let data: u16 = if self.kind == RecordType::A { 4 } else { 16 };
        let each = NAME_OF_QUESTION.len() + 10 + usize::from(data);
        let around = self.packet.len() + if self.edns.is_some() { OPT } else { 0 };
        let fit = limit(self.edns, transport).saturating_sub(around) / each;
        let count = u16::try_from(addresses.len().min(fit)).unwrap_or(u16::MAX);
        let ttl = ttl(str::from_utf8(&self.name[..self.length]).unwrap_or_default());
        let is_cut = usize::from(count) < addresses.len();
        let recursion_desired = self.packet[2] & 0x01;
        let edns = u8::from(self.edns.is_some());
        reply.reserve(around + usize::from(count) * each);
        reply.extend_from_slice(&self.packet[..2]);
        // A reply, possibly truncated, with recursion available.
        reply.extend_from_slice(&[0x80 | u8::from(is_cut) << 1 | recursion_desired, 0x80 | code.low()]);
        reply.extend_from_slice(&[0, 1]);
        reply.extend_from_slice(&count.to_be_bytes());
        reply.extend_from_slice(&[0, 0, 0, edns]);
        reply.extend_from_slice(&self.packet[HEADER..]);
        for address in &addresses[..usize::from(count)] {
            reply.extend_from_slice(&NAME_OF_QUESTION);
            reply.extend_from_slice(&u16::from(self.kind).to_be_bytes());
            reply.extend_from_slice(&IN);
            reply.extend_from_slice(&ttl.to_be_bytes());
            reply.extend_from_slice(&data.to_be_bytes());
            match address {
                IpAddr::V4(address) => reply.extend_from_slice(&address.octets()),
                IpAddr::V6(address) => reply.extend_from_slice(&address.octets()),
            }
        }
        if let Some(edns) = self.edns {
            reply.extend_from_slice(&[0, 0, 41]);
            reply.extend_from_slice(&MAX_UDP.to_be_bytes());
            reply.extend_from_slice(&[0, 0, u8::from(edns.dnssec_ok) << 7, 0, 0, 0]);
        }
    }
}

#[cfg(test)]
mod tests;
