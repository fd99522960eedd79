//! Dynamic updates (RFC 2136) with a signature (RFC 8945), over TCP.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use hickory_proto::ProtoError;
use hickory_proto::op::{Message, OpCode, Query, ResponseCode, UpdateMessage, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{self, TSIG};
use hickory_proto::rr::{DNSClass, Name, RData, Record as WireRecord, RecordSet, RecordType};
use ring::hmac;
use skep_backend::way_in::{DnsError, Update, Zone};
use skep_proto::model::dns_provider::{TsigAlgorithm, TsigKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::addresses::{Entry, mark};
use super::{Record, RecordChange, TTL};

/// Seconds by which the clocks may differ (RFC 8945 section 10).
const FUDGE: u16 = 300;
const TIMEOUT: Duration = Duration::from_secs(20);

pub async fn change(server: &str, record: &Record<'_>, change: RecordChange) -> Result<(), DnsError> {
    let records = RecordSet::from(WireRecord::from_rdata(name(&record.name)?, TTL, text(record.value)?));
    let message = match change {
        RecordChange::Add => update_message::append(records, name(record.zone)?, false, false),
        RecordChange::Remove => update_message::delete_by_rdata(records, name(record.zone)?, false),
    };
    check_update(&send(server, message, record.secret).await?, server, record.zone, "TXT")
}

/// The queries are signed too, since the key may select the server's view.
pub async fn list(server: &str, zone: &Zone<'_>, host: &str) -> Result<Vec<Entry>, DnsError> {
    let own = name(host)?;
    let mut found = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA, RecordType::TXT] {
        let mut query = Message::query();
        query.add_query(Query::query(own.clone(), kind));
        let answer = send(server, query, zone.secret).await?;
        let code = answer.metadata.response_code;
        if !(answer.metadata.authoritative && matches!(code, ResponseCode::NoError | ResponseCode::NXDomain)) {
            return Err(DnsError::NotAuthoritative {
                server: server.to_owned(),
                host: host.to_owned(),
                code: code.to_string(),
            });
        }
        for record in answer.answers.iter().filter(|record| record.name == own) {
            found.extend(Entry::parse(&record.record_type().to_string(), &record.data.to_string())?);
        }
    }
    Ok(found)
}

pub async fn write(server: &str, zone: &Zone<'_>, host: &str, update: &Update) -> Result<(), DnsError> {
    let mut answer = send(server, replacement(zone, host, update, &update.seen)?, zone.secret).await?;
    // The answers of a wildcard look like the name's own.
    if answer.metadata.response_code == ResponseCode::NXRRSet {
        answer = send(server, replacement(zone, host, update, &BTreeSet::new())?, zone.secret).await?;
    }
    check_update(&answer, server, zone.name, "A, AAAA and TXT")
}

/// One message, which the server applies as a whole (section 3.7), and only if the name has exactly the addresses
/// `present` and no alias (sections 2.4.2 and 2.4.3).
fn replacement(zone: &Zone<'_>, host: &str, update: &Update, present: &BTreeSet<IpAddr>) -> Result<Message, DnsError> {
    let own = name(host)?;
    let mut message = Message::query();
    message.metadata.op_code = OpCode::Update;
    message.add_zone(Query::query(name(zone.name)?, RecordType::SOA));
    let record = |class, ttl, data| {
        let mut record = WireRecord::from_rdata(own.clone(), ttl, data);
        record.dns_class = class;
        record
    };
    let present: Vec<_> = present.iter().copied().map(RData::from).collect();
    for kind in [RecordType::A, RecordType::AAAA, RecordType::CNAME] {
        if present.iter().all(|data| data.record_type() != kind) {
            message.add_pre_requisite(record(DNSClass::NONE, 0, RData::Update0(kind)));
        }
    }
    present.into_iter().for_each(|data| message.add_pre_requisite(record(DNSClass::IN, 0, data)));
    // The class says what to do (section 2.5): ANY removes all of a type, NONE removes one record, IN adds one.
    let mut push = |class, ttl, data| message.add_update(record(class, ttl, data));
    for kind in [RecordType::A, RecordType::AAAA] {
        push(DNSClass::ANY, 0, RData::Update0(kind));
    }
    for cluster in &update.former_owners {
        push(DNSClass::NONE, 0, text(&mark(cluster))?);
    }
    for address in &update.addresses {
        push(DNSClass::IN, update.ttl_seconds, RData::from(*address));
    }
    if let Some(cluster) = &update.owner {
        push(DNSClass::IN, update.ttl_seconds, text(&mark(cluster))?);
    }
    Ok(message)
}

fn check_update(answer: &Message, server: &str, zone: &str, kinds: &'static str) -> Result<(), DnsError> {
    let code = answer.metadata.response_code;
    let server = server.to_owned();
    let zone = zone.to_owned();
    let text = code.to_string();
    Err(match code {
        ResponseCode::NoError => return Ok(()),
        ResponseCode::YXRRSet | ResponseCode::NXRRSet => DnsError::UpdateConflict { server, zone, code: text },
        ResponseCode::NotAuth => DnsError::UpdateNotAuthorized { server, zone, code: text },
        _ => DnsError::UpdateRefused { server, zone, code: text, kinds },
    })
}

fn name(text: &str) -> Result<Name, DnsError> {
    Name::from_ascii(format!("{text}."))
        .map_err(|error| DnsError::InvalidName { text: text.to_owned(), error: error.into() })
}

fn text(value: &str) -> Result<RData, DnsError> {
    let text = TXT::try_new(std::iter::once(value.as_bytes()));
    text.map(RData::TXT).map_err(|error| DnsError::Encoding { error: error.into() })
}

/// The signature of the answer is not checked. A forged one can hide a failure, or make a route's host seem free, but
/// cannot choose what is written.
async fn send(server: &str, message: Message, secret: &str) -> Result<Message, DnsError> {
    let key = TsigKey::parse(secret)?;
    let signed = sign(message, &key, name(&key.name)?).map_err(|error| DnsError::Encoding { error: error.into() })?;
    let answer = tokio::time::timeout(TIMEOUT, exchange(server, &signed)).await.unwrap_or_else(|late| Err(late.into()));
    let answer = answer.map_err(|error| DnsError::ServerSilent { server: server.to_owned(), error })?;
    Message::from_vec(&answer)
        .map_err(|error| DnsError::NoNameServer { server: server.to_owned(), error: error.into() })
}

fn sign(mut message: Message, key: &TsigKey, signer: Name) -> Result<Vec<u8>, ProtoError> {
    let (algorithm, mac) = match key.algorithm {
        TsigAlgorithm::Sha256 => (tsig::TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
        TsigAlgorithm::Sha384 => (tsig::TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
        TsigAlgorithm::Sha512 => (tsig::TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
    };
    // hickory's own signer would bring all of DNSSEC into the program.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let unsigned = TSIG::new(algorithm, now, FUDGE, Vec::new(), message.metadata.id, None, Vec::new());
    let tag = hmac::sign(&hmac::Key::new(mac, &key.secret), &tsig::message_tbs(&message, &unsigned, &signer)?);
    message.signature = Some(Box::new(tsig::make_tsig_record(signer, unsigned.set_mac(tag.as_ref().to_vec()))));
    message.to_vec()
}

/// RFC 1035 section 4.2.2.
async fn exchange(server: &str, message: &[u8]) -> std::io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(std::io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
