//! The leader's client of an ACME authority (RFC 8555).

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use instant_acme::{
    AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType, Error, HttpClient,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy, RevocationReason, RevocationRequest,
};
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use skep_backend::authority::{Account, Authority, AuthorityError, Window};
use skep_proto::model::Timestamp;
use skep_proto::model::certificate::{CertificateRecord, PendingOrder};
use skep_proto::model::gateway::{GatewaySettings, explain_missing_dns};
use skep_proto::model::repository::Confidential;

use crate::dns;

/// For one request, and for a validation or an issuance.
const REQUEST: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// Bytes of an answer.
const MAX_ANSWER: usize = 128 << 10;
/// After a refusal for the rate that names no time.
const LIMITED: Duration = Duration::from_secs(3600);

pub struct Acme;

/// instant-acme's own client knows neither the proxy settings nor a further root, and its errors lose `Retry-After`.
#[derive(Clone)]
struct Http {
    client: reqwest::Client,
    /// `None` if the last request got none.
    last: Arc<Mutex<Option<Answer>>>,
}

#[derive(Clone, Copy)]
struct Answer {
    status: StatusCode,
    retry_after: Option<Duration>,
}

#[async_trait]
impl Authority for Acme {
    async fn register(&self, settings: &GatewaySettings) -> Result<Confidential, AuthorityError> {
        let http = Http::new(settings)?;
        let contact = format!("mailto:{}", settings.acme_email);
        let contact: Vec<_> = (!settings.acme_email.is_empty()).then_some(contact.as_str()).into_iter().collect();
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let builder = instant_acme::Account::builder_with_http(Box::new(http.clone()));
        let (_, credentials) =
            builder.create(&new, settings.acme_directory.clone(), None).await.map_err(|e| http.explain(e))?;
        serde_json::to_string(&credentials).map(Confidential).map_err(refused)
    }

    async fn order(
        &self,
        account: &Account<'_>,
        host: &str,
        record: &CertificateRecord,
    ) -> Result<PendingOrder, AuthorityError> {
        let by_dns = account.settings.dns_for(host).is_some();
        if host.starts_with('*') && !by_dns {
            return Err(AuthorityError::Dns(explain_missing_dns(host)));
        }
        let (http, own) = open(account).await?;
        let names = [Identifier::Dns(host.to_owned())];
        let profile = &*account.settings.acme_profile;
        // An authority without profiles would ignore it.
        if !profile.is_empty() && !own.profiles().any(|known| known.name == profile) {
            return Err(refused(format!("it has no profile {profile}")));
        }
        let new = || if profile.is_empty() { NewOrder::new(&names) } else { NewOrder::new(&names).profile(profile) };
        // A renewal that names its predecessor is exempt from limits. That is refused for another account's certificate,
        // and for one that is replaced already (RFC 9773 section 5).
        let replaced = match identifier(&record.pem.0) {
            Some(before) if record.ask_at.is_some() => match own.new_order(&new().replaces(before)).await {
                Err(error) if http.is_temporary(&error) => return Err(http.explain(error)),
                outcome => outcome.ok(),
            },
            _ => None,
        };
        let mut order = match replaced {
            Some(order) => order,
            None => own.new_order(&new()).await.map_err(|error| http.explain(error))?,
        };
        let mut digest = None;
        let mut dns_value = String::new();
        if let Some(authorization) = order.authorizations().next().await
            && (by_dns || record.by_alpn)
        {
            let mut authorization = authorization.map_err(|error| http.explain(error))?;
            let kind = if by_dns { ChallengeType::Dns01 } else { ChallengeType::TlsAlpn01 };
            match authorization.challenge(kind).map(|challenge| challenge.key_authorization()) {
                Some(proof) if by_dns => dns_value = proof.dns_value(),
                Some(proof) => digest = proof.digest().as_ref().try_into().ok(),
                None => {}
            }
        }
        let key = Confidential(rcgen::KeyPair::generate().map_err(refused)?.serialize_pem());
        Ok(PendingOrder {
            url: order.url().into(),
            key,
            thumbprint: own.key_thumbprint().into(),
            digest,
            dns_value,
            settings: String::new(),
        })
    }

    async fn finish(
        &self,
        account: &Account<'_>,
        host: &str,
        pending: &PendingOrder,
    ) -> Result<String, AuthorityError> {
        let (http, own) = open(account).await?;
        let explain = |error| http.explain(error);
        let mut order = own.order(pending.url.clone()).await.map_err(explain)?;
        let by_dns = (!pending.dns_value.is_empty()).then(|| dns::Challenge::new(account, host, &pending.dns_value));
        let by_dns = by_dns.transpose()?;
        let status = order.state().status;
        let kind = match &by_dns {
            Some(_) => ChallengeType::Dns01,
            None if pending.digest.is_some() => ChallengeType::TlsAlpn01,
            None => ChallengeType::Http01,
        };
        if let Some(challenge) = by_dns.as_ref()
            && status == OrderStatus::Pending
        {
            challenge.publish().await?;
        }
        let is_open = matches!(status, OrderStatus::Pending | OrderStatus::Invalid);
        let refusal = if is_open { validate(&mut order, kind).await.map_err(explain) } else { Ok(None) };
        // Also if the order is valid already: an earlier leader may have left the record.
        if let Some(challenge) = &by_dns {
            challenge.withdraw().await;
        }
        if let Some(why) = refusal? {
            return Err(AuthorityError::NotValidated(why));
        }
        if order.state().status == OrderStatus::Ready {
            let mut params = rcgen::CertificateParams::new([host.to_owned()]).map_err(refused)?;
            // rcgen's default common name is no host, and authorities refuse it.
            params.distinguished_name = rcgen::DistinguishedName::new();
            let request = params.serialize_request(&rcgen::KeyPair::from_pem(&pending.key.0).map_err(refused)?);
            order.finalize_csr(request.map_err(refused)?.der()).await.map_err(explain)?;
        }
        order.poll_certificate(&POLLING).await.map_err(explain)
    }

    async fn window(&self, account: &Account<'_>, pem: &str) -> Result<Option<Window>, AuthorityError> {
        let ((http, own), Some(certificate)) = (open(account).await?, identifier(pem)) else { return Ok(None) };
        let at = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0) * 1000);
        match own.renewal_info(&certificate).await {
            Ok((info, valid_for)) => {
                let start = info.suggested_window.start;
                let end = info.suggested_window.end;
                Ok(Some(Window { start: at(start.unix_timestamp()), end: at(end.unix_timestamp()), valid_for }))
            }
            Err(Error::Unsupported(_)) => Ok(None),
            Err(error) => Err(http.explain(error)),
        }
    }

    async fn revoke(&self, account: &Account<'_>, chain: &str) -> Result<(), AuthorityError> {
        let (http, own) = open(account).await?;
        let chain = skep_identity::pem::certificates(chain).map_err(refused)?;
        let Some(certificate) = chain.first() else { return Ok(()) };
        let revoke = async |reason| own.revoke(&RevocationRequest { certificate, reason: Some(reason) }).await;
        // An authority may accept the first reason only in a request that the leaked key has signed.
        let outcome = match revoke(RevocationReason::KeyCompromise).await {
            Err(error) if matches!(kind(&error), "badRevocationReason" | "unauthorized") => {
                revoke(RevocationReason::Superseded).await
            }
            outcome => outcome,
        };
        match outcome {
            Err(error) if kind(&error) == "alreadyRevoked" => Ok(()),
            outcome => outcome.map_err(|error| http.explain(error)),
        }
    }

    async fn look_up(&self, host: &str) -> Vec<IpAddr> {
        let found = tokio::time::timeout(Duration::from_secs(5), tokio::net::lookup_host((host, 0))).await;
        let addresses = found.into_iter().flatten().flatten().map(|address| address.ip());
        addresses.into_iter().collect::<std::collections::BTreeSet<_>>().into_iter().take(16).collect()
    }
}

pub(crate) fn http_client() -> reqwest::ClientBuilder {
    skep_io::tls::install_provider();
    reqwest::Client::builder().user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
}

async fn open(account: &Account<'_>) -> Result<(Http, instant_acme::Account), AuthorityError> {
    let http = Http::new(account.settings)?;
    let credentials = serde_json::from_str(&account.credentials.0).map_err(|_| AuthorityError::NoAccount)?;
    let own = instant_acme::Account::builder_with_http(Box::new(http.clone())).from_credentials(credentials).await;
    own.map_err(|error| http.explain(error)).map(|own| (http, own))
}

/// Returns why the authority does not accept the host.
async fn validate(order: &mut Order, kind: ChallengeType) -> Result<Option<String>, Error> {
    if let Some(authorization) = order.authorizations().next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let Some(mut challenge) = authorization.challenge(kind) else {
                return Ok(Some("the authority does not offer this type of challenge".into()));
            };
            // An earlier leader may have asked already.
            if challenge.status == instant_acme::ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
    }
    let polled = order.poll_ready(&POLLING).await;
    if matches!(polled, Ok(OrderStatus::Ready)) {
        return Ok(None);
    }
    // The reason is in the challenge, of which the order has an earlier copy.
    let mut authorizations = order.authorizations();
    let problem = match authorizations.next().await {
        Some(authorization) => authorization?.refresh().await?.challenges.iter().find_map(|one| one.error.clone()),
        None => None,
    };
    match problem {
        Some(problem) => Ok(Some(problem.detail.unwrap_or_default())),
        None => polled.map(|_| Some("the order is invalid".into())),
    }
}

fn identifier(pem: &str) -> Option<CertificateIdentifier<'static>> {
    let chain = skep_identity::pem::certificates(pem).ok()?;
    Some(CertificateIdentifier::try_from(chain.first()?).ok()?.into_owned())
}

fn refused(why: impl ToString) -> AuthorityError {
    AuthorityError::Refused(why.to_string())
}

/// The last part of a problem's type (RFC 8555 section 6.7); empty for any other error.
fn kind(error: &Error) -> &str {
    let Error::Api(problem) = error else { return "" };
    problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next()).unwrap_or_default()
}

/// Seconds or a date (RFC 9110 section 10.2.3). A date counts from the authority's own clock.
fn retry_after(headers: &HeaderMap, now: jiff::Timestamp) -> Option<Duration> {
    let date = |name| DateTimeParser::new().parse_timestamp(headers.get(name)?.as_bytes()).ok();
    match headers.get(RETRY_AFTER)?.to_str().ok()?.parse::<u32>() {
        Ok(seconds) => Some(Duration::from_secs(seconds.into())),
        Err(_) => Some(date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or(now)).try_into().unwrap_or_default()),
    }
}

impl Http {
    fn new(settings: &GatewaySettings) -> Result<Self, AuthorityError> {
        let roots = reqwest::Certificate::from_pem_bundle(settings.acme_root.as_bytes()).map_err(refused)?;
        let client = http_client().https_only(true).timeout(REQUEST).tls_certs_merge(roots).build();
        let client = client.map_err(|error| AuthorityError::Unreachable(skep_proto::chain(&error)))?;
        Ok(Self { client, last: Arc::default() })
    }

    /// Whether the same request may succeed later.
    fn is_temporary(&self, error: &Error) -> bool {
        let is_busy = |last: Answer| last.status.is_server_error() || last.status == StatusCode::TOO_MANY_REQUESTS;
        self.last.lock().is_none_or(is_busy) || matches!(kind(error), "rateLimited" | "serverInternal" | "badNonce")
    }

    fn explain(&self, error: Error) -> AuthorityError {
        let last = *self.last.lock();
        let detail = match (&error, last) {
            (Error::Api(problem), _) => problem.detail.clone().unwrap_or_default(),
            // A proxy in front of the authority sends no problem document.
            (_, Some(Answer { status, .. })) if !status.is_success() => format!("it answers {status}"),
            _ => {
                let causes = std::iter::successors(Some::<&dyn std::error::Error>(&error), |error| (*error).source());
                causes.last().map(ToString::to_string).unwrap_or_default()
            }
        };
        let is_limit = last.is_some_and(|last| last.status == StatusCode::TOO_MANY_REQUESTS);
        match (kind(&error), last.and_then(|last| last.retry_after)) {
            ("accountDoesNotExist", _) => AuthorityError::NoAccount,
            (kind, pause) if is_limit || kind == "rateLimited" => {
                AuthorityError::Limited(detail, pause.unwrap_or(LIMITED))
            }
            (_, Some(pause)) if self.is_temporary(&error) => AuthorityError::Limited(detail, pause),
            _ if self.is_temporary(&error) || !matches!(error, Error::Api(_)) => AuthorityError::Unreachable(detail),
            _ => AuthorityError::Refused(detail),
        }
    }

    async fn send(
        self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, Box<dyn std::error::Error + Send + Sync>> {
        *self.last.lock() = None;
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let answer: http::Response<reqwest::Body> =
            self.client.execute(http::Request::from_parts(head, body).try_into()?).await?.into();
        let (parts, body) = answer.into_parts();
        let retry_after = retry_after(&parts.headers, jiff::Timestamp::now());
        *self.last.lock() = Some(Answer { status: parts.status, retry_after });
        Ok(BytesResponse {
            parts,
            body: Box::new(http_body_util::Limited::new(body, MAX_ANSWER).collect().await?.to_bytes()),
        })
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let sent = self.clone().send(request);
        Box::pin(async { sent.await.map_err(Error::Other) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two are the examples of RFC 9110 section 10.2.3.
    #[test]
    fn a_pause_is_seconds_or_a_date() {
        let pause = |pairs: &[(&str, &str)]| {
            let headers = pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            retry_after(&headers, "1999-12-31T23:00:00Z".parse().unwrap()).map(|pause| pause.as_secs())
        };
        let date = ("retry-after", "Fri, 31 Dec 1999 23:59:59 GMT");
        assert_eq!(pause(&[("retry-after", "120")]), Some(120));
        assert_eq!(pause(&[date]), Some(3599));
        assert_eq!(pause(&[date, ("date", "Wed, 29 Dec 1999 23:59:59 GMT")]), Some(2 * 86_400));
        assert_eq!(pause(&[date, ("date", "Sat, 01 Jan 2000 00:00:00 GMT")]), Some(0));
        assert_eq!(pause(&[("retry-after", "soon")]), None);
    }

    #[test]
    fn only_a_refusal_of_the_request_itself_is_final() {
        let judge = |status: u16, kind: &str, seconds: Option<u64>| {
            let http = Http::new(&GatewaySettings::default()).unwrap();
            let status = StatusCode::from_u16(status).unwrap();
            let retry_after = seconds.map(Duration::from_secs);
            *http.last.lock() = Some(Answer { status, retry_after });
            let problem = serde_json::json!({"type": format!("urn:ietf:params:acme:error:{kind}")});
            let error = if kind.is_empty() {
                Error::Str("no JSON")
            } else {
                Error::Api(serde_json::from_value(problem).unwrap())
            };
            let is_temporary = http.is_temporary(&error);
            match http.explain(error) {
                AuthorityError::Limited(_, pause) => (is_temporary, Some(pause.as_secs())),
                _ => (is_temporary, None),
            }
        };
        assert_eq!(judge(409, "alreadyReplaced", None), (false, None));
        assert_eq!(judge(429, "rateLimited", Some(7)), (true, Some(7)));
        assert_eq!(judge(429, "", None), (true, Some(3600)));
        assert_eq!(judge(503, "", Some(9)), (true, Some(9)));
        assert_eq!(judge(500, "serverInternal", None), (true, None));
    }
}
