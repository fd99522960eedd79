//! Takes the steps of [`renewal`] on the leader. Each ends with a write of the host's record.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::RngExt;
use skep_backend::authority::{Account, Authority, AuthorityError};
use skep_core::gateway::renewal::{self, LOOKUP, RenewalStep};
use skep_identity::pem;
use skep_proto::model::certificate::{AcmeAccount, CertificateRecord, PendingOrder};
use skep_proto::model::document::Stored;
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::repository::Confidential;
use skep_proto::model::{Clock, Document, DocumentId, Meta, Timestamp};
use tokio::sync::Mutex;

use crate::ca::web;
use crate::reconcile::{Reconciler, Round};
use crate::store::{Change, Group, Kind, Outcome, Propose, State, Store, Touched};

/// After a write that has failed.
const RETRY: Duration = Duration::from_secs(1);
/// Bounds of the time between two questions for the renewal window (RFC 9773 section 4.3.2).
const ASKING: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(24 * 3600));

/// Its key is a host.
pub struct Certificates(pub Arc<Parts>);

pub struct Parts {
    pub store: Arc<Store>,
    pub proposer: Arc<dyn Propose>,
    pub authority: Arc<dyn Authority>,
    pub clock: Clock,
    /// Waits until the gateways have the state of that index, or have had their time.
    pub delivered: Box<dyn Fn(u64) -> BoxFuture<'static, ()> + Send + Sync>,
    /// So that hosts do not each create an account.
    pub registering: Mutex<()>,
}

impl Reconciler for Certificates {
    type Key = String;
    const BATCH: usize = 1;
    const ROUNDS: usize = 8;

    fn keys(&self, state: &State) -> Vec<String> {
        let recorded =
            state.documents().named_with_prefix(CertificateRecord::KIND.resource()).map(|document| document.name());
        let hosts: BTreeSet<_> = state.routed_hosts().chain(recorded).collect();
        hosts.into_iter().map(str::to_owned).collect()
    }

    /// A host that has lost its routes waits for the next sweep.
    fn touched(&self, touched: &Touched, state: &State) -> Vec<String> {
        let mut hosts = Vec::new();
        if !state.has_routes() {
            return hosts;
        }
        for object in &touched.objects {
            if object.kind == Kind::Cluster {
                return self.keys(state);
            }
            if object.kind == Kind::Document
                && let Some(document) = state.documents().at(object.handle)
                && document.resource() == CertificateRecord::KIND.resource()
                && is_retried(document)
            {
                hosts.push(document.name().to_owned());
            }
            if object.kind == Kind::Service
                && let Some(service) = state.services().at(object.handle)
            {
                hosts.extend(service.routes().iter().map(|route| route.host.clone()));
            }
        }
        hosts
    }

    fn start(&mut self, state: Arc<State>, hosts: &[String], now: Timestamp) -> Round<String> {
        let parts = Arc::clone(&self.0);
        let hosts = hosts.to_vec();
        Box::pin(async move {
            let mut again = Vec::new();
            for host in hosts {
                let next = parts.advance(&state, &host, now).await;
                again.extend(next.map(|at| (host, at)));
            }
            again
        })
    }
}

impl Parts {
    /// Returns when to look at the host again.
    async fn advance(&self, state: &State, host: &str, now: Timestamp) -> Option<Timestamp> {
        let path = CertificateRecord::KIND.path("", host);
        let settings = state.gateway();
        let stored = state.documents().named(&path).map(|document| &**document);
        let step = renewal::next(state, host, now);
        let mut record = match step {
            RenewalStep::Rest(until) => return until,
            RenewalStep::Remove => return (!self.propose(Change::delete(stored?)).await).then(|| now.after(RETRY)),
            _ => renewal::record(state, host).ok()?.unwrap_or_default(),
        };
        let done = match step {
            RenewalStep::Sign => self.sign(state, host, &mut record),
            RenewalStep::Order => self.order(&settings, host, &mut record).await,
            RenewalStep::Finish => {
                (self.delivered)(stored?.meta.version.0).await;
                self.finish(&settings, host, &mut record).await
            }
            RenewalStep::Revoke => {
                (self.delivered)(stored?.meta.version.0).await;
                self.revoke(&settings, &mut record).await
            }
            RenewalStep::AskWindow => {
                self.ask_window(&settings, &mut record).await;
                Ok(())
            }
            RenewalStep::LookUp | RenewalStep::Rest(_) | RenewalStep::Remove => {
                let addresses = self.authority.look_up(host).await;
                let failure = record.failure.as_mut()?;
                if !renewal::has_moved(&failure.addresses, &addresses) {
                    return Some(failure.retry_at.min(now.after(LOOKUP)));
                }
                failure.retry_at = now;
                Ok(())
            }
        };
        if let Err(error) = &done {
            tracing::warn!(host, %error, "no certificate was issued");
            renewal::failed(&mut record, error, &settings, self.authority.look_up(host).await, (self.clock)());
        }
        let is_stored = self.put(stored, path, &record).await;
        Some((self.clock)().after(if is_stored && done.is_ok() { Duration::ZERO } else { RETRY }))
    }

    fn sign(&self, state: &State, host: &str, record: &mut CertificateRecord) -> Result<(), AuthorityError> {
        let Some(cluster) = state.cluster() else { return Ok(()) };
        let made = web::issue_as("skep gateway", cluster, &[host.to_owned()], (self.clock)(), rand::random());
        let made = made.map_err(|error| AuthorityError::Refused(skep_proto::chain(&error)))?;
        let text = pem::encode_certificates(&made.chain) + &pem::encode("PRIVATE KEY", made.key.secret_der());
        renewal::issued(record, text, renewal::own_issuer(state), (self.clock)());
        Ok(())
    }

    async fn order(
        &self,
        settings: &GatewaySettings,
        host: &str,
        record: &mut CertificateRecord,
    ) -> Result<(), AuthorityError> {
        record.order = None;
        let order = self.authority.order(&self.account(settings).await?, host, record).await;
        if order == Err(AuthorityError::NoAccount)
            && let Some(account) = self.store.view().documents().named(&account_path(settings))
        {
            self.propose(Change::delete(&**account)).await;
        }
        record.order = Some(PendingOrder { settings: renewal::fingerprint(settings), ..order? });
        Ok(())
    }

    async fn finish(
        &self,
        settings: &GatewaySettings,
        host: &str,
        record: &mut CertificateRecord,
    ) -> Result<(), AuthorityError> {
        let order = record.order.clone().unwrap_or_default();
        let chain = self.authority.finish(&self.account(settings).await?, host, &order).await?;
        let unusable = |why| AuthorityError::Refused(format!("its answer is unusable: {why}"));
        skep_core::gateway::pem::check_pair(&chain, &order.key.0).map_err(unusable)?;
        renewal::issued(record, format!("{chain}\n{}", order.key.0), settings.acme_directory.clone(), (self.clock)());
        record.ask_at = Some((self.clock)());
        tracing::info!(host, "a certificate was issued");
        Ok(())
    }

    async fn revoke(&self, settings: &GatewaySettings, record: &mut CertificateRecord) -> Result<(), AuthorityError> {
        let account = self.account(settings).await?;
        record.leaked.retain(|chain| {
            skep_core::gateway::pem::validity(chain).is_some_and(|validity| (self.clock)() < validity.until)
        });
        while let Some(chain) = record.leaked.last() {
            let outcome = self.authority.revoke(&account, chain).await;
            outcome.map_err(|why| AuthorityError::Refused(format!("the former certificate is not revoked: {why}")))?;
            record.leaked.pop();
        }
        record.failure = None;
        Ok(())
    }

    /// A failure changes nothing but the time of the next question.
    async fn ask_window(&self, settings: &GatewaySettings, record: &mut CertificateRecord) {
        let asked = async { self.authority.window(&self.account(settings).await?, &record.pem.0).await }.await;
        let now = (self.clock)();
        // A window before the certificate's own beginning would have it renewed again and again.
        let begins = skep_core::gateway::pem::validity(&record.pem.0).map_or(now, |validity| validity.from);
        record.ask_at = match asked {
            Ok(None) => None,
            Ok(Some(window)) if window.start < window.end && begins < window.end => {
                if !(window.start..window.end).contains(&record.renew_at) {
                    let drawn = Timestamp(rand::rng().random_range(window.start.0..window.end.0));
                    record.renew_at = drawn.min(record.expires).max(now.after(ASKING.0));
                }
                Some(now.after(window.valid_for.clamp(ASKING.0, ASKING.1)))
            }
            Ok(Some(_)) | Err(_) => Some(now.after(ASKING.1 / 4)),
        };
    }

    async fn account<'a>(&self, settings: &'a GatewaySettings) -> Result<Account<'a>, AuthorityError> {
        let _alone = self.registering.lock().await;
        let path = account_path(settings);
        // The store keeps the secret while the settings name it.
        let dns_secret =
            settings.dns.as_ref().and_then(|dns| skep_core::gateway::dns::secret(dns, &self.store.view()).ok());
        let dns_secret = Confidential(dns_secret.unwrap_or_default());
        if let Some(stored) = self.store.view().documents().named(&path) {
            let account: AcmeAccount = stored.read().map_err(AuthorityError::Unreadable)?;
            let credentials = Confidential(serde_json::to_string(&account).expect("an account is JSON"));
            return Ok(Account { settings, credentials, dns_secret });
        }
        let credentials = self.authority.register(settings).await?;
        let account: AcmeAccount = serde_json::from_str(&credentials.0)
            .map_err(|_| AuthorityError::Refused("its account has no URL or no key".into()))?;
        let is_stored = self.put(None, path, &account).await;
        let lost = || AuthorityError::Unreachable("the new account could not be stored".into());
        is_stored.then_some(Account { settings, credentials, dns_secret }).ok_or_else(lost)
    }

    async fn put(&self, stored: Option<&Document>, path: String, value: &(impl Stored + Sync)) -> bool {
        let content = value.content();
        let change = match stored {
            Some(stored) => Change::update(&Document { content, ..stored.clone() }),
            None => Change::create(&Document { id: DocumentId(rand::random()), meta: Meta::default(), path, content }),
        };
        self.propose(change).await
    }

    async fn propose(&self, change: Change) -> bool {
        matches!(self.proposer.propose(Group::of(change)).await, Ok(Outcome::Applied { .. }))
    }
}

/// See [`renewal::retry`] and [`renewal::hasten`]. Other changes of a record are this reconciler's own.
fn is_retried(document: &Document) -> bool {
    document.read().is_ok_and(|record: CertificateRecord| match record.failure {
        Some(last) => last.retry_at.0 == 0,
        None => record.renew_at.0 == 0 && record.order.is_none(),
    })
}

fn account_path(settings: &GatewaySettings) -> String {
    AcmeAccount::KIND.path("", &renewal::digest(&format!("{} {}", settings.acme_directory, settings.acme_email)))
}
