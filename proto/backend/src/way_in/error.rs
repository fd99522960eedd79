//! Why a gateway is not ready, or the DNS provider fails.

use std::io;
use std::net::{AddrParseError, SocketAddr};
use std::process::ExitStatus;

use skep_proto::chain;
use skep_proto::model::dns_provider::DnsProviderError;

const CHECK_KEY: &str = "check the key, the clocks, and that it is the zone's primary server";

/// An error of the HTTP or DNS library, on which this crate does not depend.
type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("{address}: {error}")]
    NotReady { address: SocketAddr, error: io::Error },
}

/// Why the DNS provider has not read or changed records. The texts name no time, since they are stored whenever they
/// change.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("the DNS provider has not finished in {seconds} s")]
    Timeout { seconds: u64 },
    #[error("the DNS provider lists an unreadable {kind} record: {error}")]
    UnreadableRecord { kind: String, error: AddrParseError },
    #[error("Cloudflare has asked for a pause between requests")]
    CloudflarePause,
    #[error("skep waits, to stay below Cloudflare's limit of requests in five minutes")]
    CloudflareLimit,
    #[error("{}", chain(&**.0))]
    HttpClient(Cause),
    #[error("Cloudflare does not answer: {}", chain(&**.0))]
    CloudflareSilent(Cause),
    #[error("Cloudflare does not answer: {0}")]
    CloudflareBody(Cause),
    #[error("Cloudflare answers {status}: {why}")]
    CloudflareRefused { status: String, why: String },
    #[error("Cloudflare has no zone {zone} that the token may read")]
    CloudflareNoZone { zone: String },
    #[error("Cloudflare's answer is no list of records")]
    CloudflareNoList,
    #[error("Cloudflare lists a record without id")]
    CloudflareNoId,
    #[error("the leader cannot run {program}: {error}")]
    CommandStart { program: String, error: io::Error },
    #[error("the leader cannot wait for {program}: {error}")]
    CommandWait { program: String, error: io::Error },
    #[error("the leader cannot read the output of {program}: {error}")]
    CommandOutput { program: String, error: io::Error },
    #[error("{program} {action} has failed ({status}); the leader's log has its output")]
    CommandFailed { program: String, action: String, status: ExitStatus },
    #[error("the DNS provider's command lacks the action `list`, whose last line is `end`")]
    CommandNoList,
    #[error(transparent)]
    Key(#[from] DnsProviderError),
    #[error("{text} cannot be a name in DNS: {error}")]
    InvalidName { text: String, error: Cause },
    #[error("no DNS message can be made: {error}")]
    Encoding { error: Cause },
    #[error("the name server {server} does not answer: {error}")]
    ServerSilent { server: String, error: io::Error },
    #[error("{server} is no name server: {error}")]
    NoNameServer { server: String, error: Cause },
    #[error("the name server {server} does not answer for {host} ({code}): {CHECK_KEY}")]
    NotAuthoritative { server: String, host: String, code: String },
    #[error(
        "the name server {server} refuses to update the zone {zone} ({code}): somebody has just changed the name's \
         records"
    )]
    UpdateConflict { server: String, zone: String, code: String },
    #[error("the name server {server} refuses to update the zone {zone} ({code}): {CHECK_KEY}")]
    UpdateNotAuthorized { server: String, zone: String, code: String },
    #[error(
        "the name server {server} refuses to update the zone {zone} ({code}): check that the key may update \
         {kinds} records there"
    )]
    UpdateRefused { server: String, zone: String, code: String, kinds: &'static str },
}
