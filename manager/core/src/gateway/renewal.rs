//! Decides what a host's certificate needs next. Pure.

use std::net::IpAddr;
use std::time::Duration;

use skep_key_formats::pem::PemError;

use sha2::{Digest, Sha256};
use skep_proto::model::certificate::AuthorityError;
use skep_proto::model::certificate::{CertificateRecord, OrderFailure};
use skep_proto::model::document::{Kind, Stored, Unreadable};
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::route::Tls;
use skep_proto::model::{Document, Timestamp};

use super::pem::Validity;
use crate::store::State;

/// The pause in minutes after each consecutive failure. The first pause is zero, so that the other challenge is tried
/// at once. No hour has more than the five failed validations that Let's Encrypt allows.
const PAUSES: [u64; 9] = [0, 1, 5, 15, 45, 60, 120, 240, 360];
/// After about a week of failures there is one attempt a day. Let's Encrypt forgives one failed validation a day, and
/// pauses a name that keeps failing more often.
const DAILY_AFTER: u32 = 36;
const SHORT_LIFE: Duration = Duration::from_secs(10 * 24 * 3600);
/// The interval between two DNS lookups of a host whose order has failed.
pub const LOOKUP: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalStep {
    /// Nothing is due until that time, or until something changes.
    Rest(Option<Timestamp>),
    Remove,
    /// Signs a certificate with the cluster's root.
    Sign,
    Order,
    /// Asks the authority to validate the open order, and fetches its certificate.
    Finish,
    /// Asks the authority when to renew.
    AskWindow,
    /// Looks up the host's addresses. If they have changed, the failed order is tried again early.
    LookUp,
    Revoke,
}

pub fn record(state: &State, host: &str) -> Result<Option<CertificateRecord>, Unreadable> {
    state.documents().named(&Kind::Certificate.path("", host)).map(|document| document.read()).transpose()
}

pub fn next(state: &State, host: &str, now: Timestamp) -> RenewalStep {
    // Leave an unreadable record alone. It may hold a key that is in use, or an order that counts against the
    // authority's limits.
    let Ok(stored) = record(state, host) else { return RenewalStep::Rest(None) };
    let settings = state.gateway();
    let record = stored.clone().unwrap_or_default();
    let is_good = |issuer: &str| !record.pem.0.is_empty() && record.issuer == issuer && now < record.renew_at;
    let source = super::source(state, host);
    if !record.leaked.is_empty() {
        let is_replaced = match source {
            Tls::Acme => is_good(&settings.acme_directory),
            Tls::Internal => is_good(&own_issuer(state)),
            Tls::None | Tls::Secret { .. } => true,
        };
        match record.failure.as_ref().map(|failure| failure.retry_at) {
            _ if !is_replaced => {}
            Some(at) if now < at => return RenewalStep::Rest(Some(at)),
            Some(_) | None => return RenewalStep::Revoke,
        }
    }
    match source {
        Tls::Internal if is_good(&own_issuer(state)) => RenewalStep::Rest(Some(record.renew_at)),
        Tls::Internal => RenewalStep::Sign,
        Tls::Acme => {
            let current = fingerprint(&settings);
            let waiting =
                record.failure.as_ref().filter(|failure| failure.settings == current && now < failure.retry_at);
            let is_open = record.order.as_ref().is_some_and(|order| order.settings == current);
            match (waiting, record.ask_at) {
                (_, Some(at)) if is_good(&settings.acme_directory) && at <= now => RenewalStep::AskWindow,
                (_, at) if is_good(&settings.acme_directory) => {
                    RenewalStep::Rest(at.into_iter().chain([record.renew_at]).min())
                }
                (Some(failure), _) if failure.is_limited || is_open || settings.dns_for(host).is_some() => {
                    RenewalStep::Rest(Some(failure.retry_at))
                }
                (Some(_), _) => RenewalStep::LookUp,
                (None, _) if is_open => RenewalStep::Finish,
                (None, _) => RenewalStep::Order,
            }
        }
        Tls::None | Tls::Secret { .. } if stored.is_none() => RenewalStep::Rest(None),
        // A stack that is removed and deployed again must not use up the authority's five certificates a week.
        Tls::None | Tls::Secret { .. } if record.issuer.starts_with("https://") && now < record.expires => {
            RenewalStep::Rest(Some(record.expires))
        }
        Tls::None | Tls::Secret { .. } => RenewalStep::Remove,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    #[error("no order of a certificate for {host} has failed: `skep route ls` shows the certificates")]
    NoFailedOrder { host: String },
    #[error("the authority limits orders for {host}: skep tries again in {minutes} minutes")]
    Limited { host: String, minutes: u64 },
    #[error("the cluster has issued or ordered no certificate for {host}: see `skep route ls`")]
    NoCertificate { host: String },
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(transparent)]
    Pem(#[from] PemError),
}

/// The host's record, without the pause after its failed order. A pause that the authority has asked for stays.
pub fn retry(state: &State, host: &str) -> Result<Document, RenewalError> {
    let none = || RenewalError::NoFailedOrder { host: host.to_owned() };
    let stored = state.documents().named(&Kind::Certificate.path("", host)).ok_or_else(none)?;
    let mut record: CertificateRecord = stored.read()?;
    let failure = record.failure.as_mut().ok_or_else(none)?;
    if failure.is_limited && state.now() < failure.retry_at {
        let minutes = failure.retry_at.since(state.now()).as_secs().div_ceil(60);
        return Err(RenewalError::Limited { host: host.to_owned(), minutes });
    }
    failure.retry_at = Timestamp(0);
    Ok(Document { content: record.content(), ..(**stored).clone() })
}

/// The host's record with its renewal due. The present certificate is served until the next one is issued.
pub fn hasten(state: &State, host: &str, revoke: bool) -> Result<Document, RenewalError> {
    let none = || RenewalError::NoCertificate { host: host.to_owned() };
    let stored = state.documents().named(&Kind::Certificate.path("", host)).ok_or_else(none)?;
    let mut record: CertificateRecord = stored.read()?;
    if revoke && record.issuer.starts_with("https://") {
        let chain = skep_key_formats::pem::certificates(&record.pem.0)?;
        record.leaked.push(skep_key_formats::pem::encode_certificates(&chain));
        record.leaked.dedup();
    }
    record.renew_at = Timestamp(0);
    record.failure.take_if(|failure| !failure.is_limited);
    Ok(Document { content: record.content(), ..(**stored).clone() })
}

/// Whether a host has lost an address that may have caused a failed validation. A name that rotates its addresses keeps
/// losing some and gaining others. That does not count, because retries would use up the authority's limit.
pub fn has_moved(before: &[IpAddr], now: &[IpAddr]) -> bool {
    let kept = now.iter().filter(|address| before.contains(address)).count();
    !now.is_empty() && (kept == 0 || (kept == now.len() && kept < before.len()))
}

/// Without advice from the authority, a certificate is renewed with a third of its life left, and a short-lived one with
/// half (Let's Encrypt's integration guide).
pub fn issued(record: &mut CertificateRecord, pem: String, issuer: String, now: Timestamp) {
    let Validity { from, until: expires } = super::pem::validity(&pem).unwrap_or(Validity { from: now, until: now });
    let from = from.max(now);
    // Where a clock is wrong, a new certificate may seem to be due at once.
    let life = expires.since(from);
    let renew_at = from.after(if life < SHORT_LIFE { life / 2 } else { life * 2 / 3 }.max(LOOKUP));
    record.pem.0 = pem;
    record.issuer = issuer;
    record.expires = expires;
    record.renew_at = renew_at;
    record.order = None;
    record.failure = None;
    record.ask_at = None;
}

pub fn failed(
    record: &mut CertificateRecord,
    error: &AuthorityError,
    settings: &GatewaySettings,
    addresses: Vec<IpAddr>,
    now: Timestamp,
) {
    let settings = fingerprint(settings);
    let before = record.failure.take().filter(|failure| failure.settings == settings);
    let (count, since) = before.map_or((0, now), |failure| (failure.count, failure.since));
    let is_hopeless = count >= DAILY_AFTER && matches!(error, AuthorityError::NotValidated(_));
    let minutes = if is_hopeless { 24 * 60 } else { PAUSES[(count as usize).min(PAUSES.len() - 1)] };
    let pause = Duration::from_secs(60 * minutes);
    let limit = if let AuthorityError::Limited(_, time) = error { Some(*time) } else { None };
    // An order whose answer was lost may have its certificate already.
    record.order.take_if(|_| {
        !matches!(error, AuthorityError::Unreachable(_) | AuthorityError::Limited(..) | AuthorityError::Unreadable(_))
    });
    record.by_alpn ^= matches!(error, AuthorityError::NotValidated(_));
    record.failure = Some(OrderFailure {
        reason: skep_proto::text::clip(&error.to_string()).to_owned(),
        count: count.saturating_add(1),
        since,
        retry_at: now.after(pause.max(limit.unwrap_or_default())),
        is_limited: limit.is_some(),
        addresses,
        settings,
    });
}

/// Identifies the root that signs now.
pub fn own_issuer(state: &State) -> String {
    let roots = state.cluster().map(|cluster| cluster.trusted_roots()).unwrap_or_default();
    digest(&roots)
}

/// Returns a digest of the settings that orders depend on. An order and a failure count only under the settings with
/// which they began.
pub fn fingerprint(settings: &GatewaySettings) -> String {
    let GatewaySettings { acme_directory, acme_email, acme_root, acme_profile, http_port, https_port, nodes, .. } =
        settings;
    // Without DNS-01, the digest is the same as in earlier versions of skep, so that their orders continue.
    let dns =
        settings.dns.as_ref().map(|dns| serde_json::to_string(dns).expect("settings are JSON")).unwrap_or_default();
    digest(&format!(
        "{acme_directory} {acme_email} {acme_profile} {http_port} {https_port} {} {acme_root}{dns}",
        nodes.join(",")
    ))
}

pub fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}
