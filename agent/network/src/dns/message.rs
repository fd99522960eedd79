//! DNS messages (RFC 1035 section 4): parses queries and builds replies of the size that the client accepts.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// TTL of our answers in seconds, as in Docker.
pub const TTL: u32 = 600;
/// For the names of Kubernetes, as in its usual CoreDNS: the addresses of members change.
const CLUSTER_TTL: u32 = 30;
/// Length of a header in bytes (RFC 1035 section 4.1.1).
pub(super) const HEADER: usize = 12;
/// Maximum length in bytes of a UDP message without EDNS (RFC 1035 section 4.2.1).
const PLAIN_UDP: u16 = 512;
/// Largest UDP message that we send, whatever size the client announces; also the size that we announce.
pub(super) const MAX_UDP: u16 = 4096;

/// Minimum length in bytes of an address record: a name, 10 fixed bytes, the address. This assumes a name other than
/// the root, which has no addresses.
const MIN_RECORD: usize = 16;
/// Maximum length in bytes of an address record without the labels of its name: 10 fixed bytes, an IPv6 address, the
/// end of the name.
const MAX_ADDRESS_RECORD: usize = 27;

/// The transport of a query, which determines the maximum length of the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Udp,
    /// A stream, with a length before each message.
    Tcp,
}

/// The result of parsing a packet.
#[derive(Debug)]
pub enum Parsed {
    /// Not a query, so there is no reply. Replying to a reply could cause a loop.
    Ignore,
    /// An invalid query, with the error reply.
    Reply(Vec<u8>),
    /// A valid query.
    Request(Box<Request>),
}

/// A query from a sandbox.
#[derive(Debug)]
pub struct Request {
    /// The question, with the name as the client wrote it.
    pub query: Query,
    /// The name in lower case without the final dot; empty for the root.
    pub name: String,
    /// Number of labels in the name.
    pub labels: usize,
    /// The outside name about which servers are asked instead.
    pub alias_of: Option<String>,
    metadata: Metadata,
    edns: Option<EdnsAsked>,
}

/// EDNS options of a query (RFC 6891 section 6.1).
#[derive(Debug, Clone, Copy)]
pub(super) struct EdnsAsked {
    pub payload: u16,
    pub dnssec_ok: bool,
}

/// Maximum length of a reply in bytes.
pub(super) fn limit(edns: Option<EdnsAsked>, transport: Transport) -> usize {
    match (transport, edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, None) => usize::from(PLAIN_UDP),
        (Transport::Udp, Some(edns)) => usize::from(edns.payload.clamp(PLAIN_UDP, MAX_UDP)),
    }
}

pub fn parse(packet: &[u8]) -> Parsed {
    let Some(id) = packet.first_chunk::<2>().map(|id| u16::from_be_bytes(*id)) else { return Parsed::Ignore };
    // The highest bit of the third byte marks a reply.
    if packet.len() < HEADER || packet[2] & 0x80 != 0 {
        return Parsed::Ignore;
    }
    let op_code = OpCode::from_u8((packet[2] >> 3) & 0x0f);
    if op_code != OpCode::Query {
        return refusal(id, op_code, ResponseCode::NotImp);
    }
    let Ok(mut message) = Message::from_vec(packet) else { return refusal(id, op_code, ResponseCode::FormErr) };
    let (Some(query), true) = (message.queries.pop(), message.queries.is_empty()) else {
        return refusal(id, op_code, ResponseCode::FormErr);
    };
    let edns = message.edns.as_ref();
    let version = edns.map_or(0, Edns::version);
    let edns = edns.map(|edns| EdnsAsked { payload: edns.max_payload(), dnssec_ok: edns.flags().dnssec_ok });
    let (name, labels) = lower_name(&query.name);
    let request = Request { query, name, labels, alias_of: None, metadata: message.metadata, edns };
    if version != 0 {
        return Parsed::Reply(request.reply(ResponseCode::BADVERS, Vec::new(), Transport::Udp));
    }
    match request.query.query_type {
        RecordType::AXFR | RecordType::IXFR => {
            Parsed::Reply(request.reply(ResponseCode::Refused, Vec::new(), Transport::Udp))
        }
        _ => Parsed::Request(Box::new(request)),
    }
}

fn refusal(id: u16, op_code: OpCode, code: ResponseCode) -> Parsed {
    match Message::error_msg(id, op_code, code).to_vec() {
        Ok(bytes) => Parsed::Reply(bytes),
        Err(_) => Parsed::Ignore,
    }
}

/// A name in lower case without the final dot, and its number of labels. Bytes that never occur in our names become
/// `?`, so that a dot within a label is not taken for a separator.
fn lower_name(name: &Name) -> (String, usize) {
    let mut text = String::with_capacity(name.len());
    let mut labels = 0;
    for label in name.iter() {
        if labels > 0 {
            text.push('.');
        }
        labels += 1;
        text.extend(label.iter().map(|byte| match byte {
            b'!'..=b'-' | b'/'..=b'~' => char::from(byte.to_ascii_lowercase()),
            _ => '?',
        }));
    }
    (text, labels)
}

fn absolute(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    Some(name)
}

fn address_records<'a>(name: &'a Name, addresses: &'a [IpAddr]) -> impl Iterator<Item = Record> + 'a {
    let ttl = ttl(&lower_name(name).0);
    addresses.iter().map(move |address| {
        let data = match address {
            IpAddr::V4(address) => RData::A(A::from(*address)),
            IpAddr::V6(address) => RData::AAAA(AAAA::from(*address)),
        };
        Record::from_rdata(name.clone(), ttl, data)
    })
}

/// The TTL of the addresses of a name in lower case.
pub(super) fn ttl(name: &str) -> u32 {
    if name.ends_with(super::zone::CLUSTER_DOMAIN) { CLUSTER_TTL } else { TTL }
}

impl Request {
    /// Maximum length of a reply in bytes.
    pub fn limit(&self, transport: Transport) -> usize {
        limit(self.edns, transport)
    }

    /// A reply with the addresses in the given order. If they do not all fit, the rest is omitted and the reply is
    /// marked as truncated.
    pub fn addresses(&self, addresses: &[IpAddr], transport: Transport) -> Vec<u8> {
        self.reply(ResponseCode::NoError, address_records(&self.query.name, addresses).collect(), transport)
    }

    /// A reply with ports and hosts, all of the same priority and weight.
    pub fn servers(&self, servers: &[(u16, String)], transport: Transport) -> Vec<u8> {
        let records = servers.iter().filter_map(|(port, host)| {
            let data = RData::SRV(SRV::new(0, 1, *port, absolute(host)?));
            Some(Record::from_rdata(self.query.name.clone(), CLUSTER_TTL, data))
        });
        self.reply(ResponseCode::NoError, records.collect(), transport)
    }

    /// A reply that the name is an alias of `target`, which has these addresses.
    pub fn alias(&self, target: &str, addresses: &[IpAddr], transport: Transport) -> Vec<u8> {
        let Some(target) = absolute(target) else { return self.status(ResponseCode::ServFail) };
        let records = std::iter::once(self.alias_record(&target)).chain(address_records(&target, addresses));
        self.reply(ResponseCode::NoError, records.collect(), transport)
    }

    /// The same query about another name, with its packet.
    pub fn about(&self, target: &str) -> Option<(Self, Vec<u8>)> {
        let mut message = self.message(ResponseCode::NoError);
        message.metadata.message_type = MessageType::Query;
        message.metadata.recursion_available = false;
        message.queries[0].name = absolute(target)?;
        let packet = message.to_vec().ok()?;
        let Parsed::Request(request) = parse(&packet) else { return None };
        Some((*request, packet))
    }

    /// A reply that the name is an alias of the one that `other` asks about, with a server's `reply` to that.
    pub fn follow(&self, other: &Self, reply: &[u8], transport: Transport) -> Vec<u8> {
        match Message::from_vec(reply) {
            Ok(reply) if reply.metadata.truncation => self.truncated(),
            Ok(reply) => {
                let records = std::iter::once(self.alias_record(&other.query.name)).chain(reply.answers);
                self.reply(reply.metadata.response_code, records.collect(), transport)
            }
            Err(_) => self.status(ResponseCode::ServFail),
        }
    }

    fn alias_record(&self, target: &Name) -> Record {
        Record::from_rdata(self.query.name.clone(), CLUSTER_TTL, RData::CNAME(CNAME(target.clone())))
    }

    /// A reply with the name for an address.
    pub fn pointer(&self, name: &str, transport: Transport) -> Vec<u8> {
        match absolute(name) {
            Some(name) => {
                let record = Record::from_rdata(self.query.name.clone(), TTL, RData::PTR(PTR(name)));
                self.reply(ResponseCode::NoError, vec![record], transport)
            }
            None => self.status(ResponseCode::NXDomain),
        }
    }

    pub fn status(&self, code: ResponseCode) -> Vec<u8> {
        self.reply(code, Vec::new(), Transport::Tcp)
    }

    /// An empty reply that tells the client to repeat the query over TCP.
    pub fn truncated(&self) -> Vec<u8> {
        let mut message = self.message(ResponseCode::NoError);
        message.metadata.truncation = true;
        message.to_vec().unwrap_or_default()
    }

    fn message(&self, code: ResponseCode) -> Message {
        let mut message = Message::new(self.metadata.id, MessageType::Response, OpCode::Query);
        message.metadata.recursion_desired = self.metadata.recursion_desired;
        message.metadata.recursion_available = true;
        message.metadata.response_code = code;
        message.queries.push(self.query.clone());
        if let Some(asked) = self.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP).set_version(0).set_dnssec_ok(asked.dnssec_ok);
            edns.set_rcode_high(code.high());
            message.edns = Some(edns);
        }
        message
    }

    fn reply(&self, code: ResponseCode, answers: Vec<Record>, transport: Transport) -> Vec<u8> {
        let limit = self.limit(transport);
        let mut message = self.message(code);
        message.answers = answers;
        // Records that cannot fit in any case are not encoded.
        if message.answers.len() > limit / MIN_RECORD {
            message.answers.truncate(limit / MIN_RECORD);
            message.metadata.truncation = true;
        }
        // Old resolvers do not repeat the query over TCP, so they get as many addresses as fit. Only the encoder knows
        // how well names are compressed, so records are removed until the message fits. Each step removes too few
        // records rather than too many.
        loop {
            let bytes = message.to_vec().unwrap_or_default();
            if bytes.len() <= limit {
                return bytes;
            }
            if message.answers.is_empty() {
                return self.truncated();
            }
            let largest = MAX_ADDRESS_RECORD + self.query.name.len();
            let excess = (bytes.len() - limit).div_ceil(largest);
            message.answers.truncate(message.answers.len().saturating_sub(excess));
            message.metadata.truncation = true;
        }
    }

    /// A server's reply with the client's id. If it is too long, an empty reply that tells the client to use TCP.
    pub fn relay(&self, mut reply: Vec<u8>, transport: Transport) -> Vec<u8> {
        if reply.len() > self.limit(transport) {
            return self.truncated();
        }
        if let Some(id) = reply.first_chunk_mut::<2>() {
            *id = self.metadata.id.to_be_bytes();
        }
        reply
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyHeader {
    /// The reply is truncated; the full one is available over TCP.
    pub truncated: bool,
    /// The server failed or refused, so the next one should be queried.
    pub try_next: bool,
}

/// The header of a reply to `query` with the given id; `None` for any other packet, which may be forged.
pub fn check_reply(packet: &[u8], id: u16, query: &Query) -> Option<ReplyHeader> {
    let mut decoder = BinDecoder::new(packet);
    let header = Header::read(&mut decoder).ok()?;
    if header.metadata.id != id || header.metadata.message_type != MessageType::Response {
        return None;
    }
    let failed = matches!(
        header.metadata.response_code,
        ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp | ResponseCode::FormErr
    );
    match header.counts.queries {
        // Some servers omit the question if they could not parse it.
        0 if failed => (),
        1 => {
            let asked = Query::read(&mut decoder).ok()?;
            let same = asked.name.eq_ignore_root(&query.name)
                && asked.query_type == query.query_type
                && asked.query_class == query.query_class;
            if !same {
                return None;
            }
        }
        _ => return None,
    }
    Some(ReplyHeader { truncated: header.metadata.truncation, try_next: failed })
}

#[cfg(test)]
mod tests;
