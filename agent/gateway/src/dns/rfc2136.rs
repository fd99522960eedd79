//! Dynamic updates (RFC 2136) with a signature (RFC 8945), over TCP.

use std::time::{Duration, SystemTime};

use hickory_proto::ProtoError;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{self, TSIG};
use hickory_proto::rr::{Name, RData, RecordSet};
use ring::hmac;
use skep_proto::model::dns_provider::{TsigAlgorithm, TsigKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Change, Record, TTL};

/// Seconds by which the clocks may differ (RFC 8945 section 10).
const FUDGE: u16 = 300;
const TIMEOUT: Duration = Duration::from_secs(20);

/// The signature of the answer is not checked: a forged success only makes the authority's validation fail.
pub async fn change(server: &str, record: &Record<'_>, change: Change) -> Result<(), String> {
    let update = update(record, change, &TsigKey::parse(record.secret)?);
    let update = update.map_err(|error| format!("{} cannot be a record: {error}", record.name))?;
    let answer = tokio::time::timeout(TIMEOUT, exchange(server, &update)).await.unwrap_or_else(|late| Err(late.into()));
    let answer = answer.map_err(|error| format!("the name server {server} does not answer: {error}"))?;
    let answer = Message::from_vec(&answer).map_err(|error| format!("{server} is no name server: {error}"))?;
    let advice = match answer.metadata.response_code {
        ResponseCode::NoError => return Ok(()),
        ResponseCode::NotAuth => "check the key, the clocks, and that it is the zone's primary server",
        _ => "check that the key may update TXT records there",
    };
    let code = answer.metadata.response_code;
    Err(format!("the name server {server} refuses to update the zone {} ({code}): {advice}", record.zone))
}

fn update(record: &Record<'_>, change: Change, key: &TsigKey) -> Result<Vec<u8>, ProtoError> {
    let name = |text: &str| Name::from_ascii(format!("{text}."));
    let text = RData::TXT(TXT::new(vec![record.value.to_owned()]));
    let records = RecordSet::from(hickory_proto::rr::Record::from_rdata(name(&record.name)?, TTL, text));
    let mut message = match change {
        Change::Add => update_message::append(records, name(record.zone)?, false, false),
        Change::Remove => update_message::delete_by_rdata(records, name(record.zone)?, false),
    };
    let (algorithm, mac) = match key.algorithm {
        TsigAlgorithm::Sha256 => (tsig::TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
        TsigAlgorithm::Sha384 => (tsig::TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
        TsigAlgorithm::Sha512 => (tsig::TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
    };
    // hickory's own signer would bring all of DNSSEC into the program.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let unsigned = TSIG::new(algorithm, now, FUDGE, Vec::new(), message.metadata.id, None, Vec::new());
    let signer = name(&key.name)?;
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
