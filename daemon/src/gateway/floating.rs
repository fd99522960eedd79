//! Asks the leader for the floating address, and keeps it on this host while the lease lasts.
//!
//! A lease counts from before the request, and the kernel enforces its end. A daemon that stops leaves the address, so
//! that its successor can renew it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_agent::session::SessionStatus;
use skep_agent::state::desired::Desired;
use skep_identity::{Connector, Expect};
use skep_network::floating as kernel;
use skep_proto::model::NodeRole;
use skep_proto::model::way_in::{FloatingAddress, LEASE, LEASE_RENEWAL};
use skep_rpc::gateway::floating_client::FloatingClient;
use skep_wire::gateway::LeaseRequest;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tracing::{debug, info, warn};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// After a failure of the command, or a refusal of the kernel.
const RETRY: Duration = Duration::from_secs(10);

pub struct Floating {
    connector: Connector,
    session: watch::Receiver<SessionStatus>,
    desired: Arc<Desired>,
    channels: BTreeMap<SocketAddr, Channel>,
    tenure: Option<Tenure>,
    /// The last grant, once the address is removed.
    released: Option<u64>,
    /// Why and when the kernel last refused the address.
    refusal: Option<(String, Instant)>,
}

/// The time during which this node has the address without a gap.
struct Tenure {
    grant: u64,
    until: Instant,
    /// Why the command has failed.
    problem: watch::Receiver<String>,
    _command: AbortOnDropHandle<()>,
}

impl Floating {
    pub fn new(connector: Connector, session: watch::Receiver<SessionStatus>, desired: Arc<Desired>) -> Self {
        Self { connector, session, desired, channels: BTreeMap::new(), tenure: None, released: None, refusal: None }
    }

    /// Without the setting it only waits for it.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut revisions = self.desired.revisions();
        let keep = async {
            loop {
                if let Some(ordered) = self.ordered() {
                    self.keep(&ordered).await;
                } else if revisions.changed().await.is_err() {
                    return;
                }
            }
        };
        stop.run_until_cancelled(keep).await;
    }

    fn ordered(&self) -> Option<FloatingAddress> {
        self.desired.gateway()?.settings?.floating.clone()
    }

    /// Returns when the setting changes. Orders that are missing during a new session are no change.
    async fn keep(&mut self, ordered: &FloatingAddress) {
        while self.desired.gateway().is_none() || self.ordered().as_ref() == Some(ordered) {
            let asked_at = Instant::now();
            let is_settled = self.renew(ordered, asked_at).await;
            sleep_until(asked_at + if is_settled { LEASE_RENEWAL } else { LEASE_RENEWAL / 4 }).await;
        }
        self.release(ordered).await;
        self.channels.clear();
    }

    /// Returns whether the next request can wait for its usual time.
    async fn renew(&mut self, ordered: &FloatingAddress, asked_at: Instant) -> bool {
        let address = ordered.address;
        let own = ordered.clone();
        let until = asked_at + LEASE;
        if self.tenure.take_if(|tenure| tenure.until <= asked_at).is_some() {
            warn!(%address, "no leader has renewed the lease of the floating address");
        }
        let link = match self.refusal.as_ref().filter(|(_, at)| at.elapsed() < RETRY) {
            Some((why, _)) => Err(why.clone()),
            None => blocking(move || find_link(&own)).await,
        };
        let of_command = || self.tenure.as_ref().map(|tenure| tenure.problem.borrow().clone());
        let problem = link.clone().err().or_else(of_command).unwrap_or_default();
        let request =
            LeaseRequest { address: address.to_string(), can_hold: link.is_ok(), problem, released: self.released };
        let (grant, link) = match (self.ask(request).await, link) {
            (Ok(Some(grant)), Ok(link)) => (grant, link),
            (Ok(_), _) => return !self.release(ordered).await,
            (Err(error), _) => {
                debug!(error = format!("{error:#}"), "no leader answers for the floating address");
                return false;
            }
        };
        if let Err(error) = blocking(move || kernel::hold(link, address, until.into_std())).await {
            self.refusal = Some((error, Instant::now()));
            return false;
        }
        // With each renewal, since a neighbour may have missed the last one.
        if let Err(error) = blocking(move || kernel::announce(link, address)).await {
            warn!(%address, error, "cannot announce the floating address");
        }
        let tenure = self.tenure.get_or_insert_with(|| {
            info!(%address, "this node has the floating address");
            let (report, problem) = watch::channel(String::new());
            let command = skep_io::task::spawn(repeat_command(ordered.clone(), report));
            Tenure { grant, until, problem, _command: AbortOnDropHandle::new(command) }
        });
        tenure.grant = grant;
        tenure.until = until;
        true
    }

    /// Returns whether this node had the address.
    async fn release(&mut self, ordered: &FloatingAddress) -> bool {
        let Some(grant) = self.tenure.take().map(|tenure| tenure.grant) else { return false };
        let address = ordered.address;
        match blocking(move || kernel::release(address)).await {
            Ok(()) => self.released = Some(grant),
            Err(error) => warn!(%address, error, "the floating address stays until its lease ends"),
        }
        true
    }

    /// All managers are asked at once, so that one that does not answer costs no time.
    async fn ask(&mut self, request: LeaseRequest) -> anyhow::Result<Option<u64>> {
        let managers: Vec<_> = self.session.borrow().managers.iter().map(|manager| manager.address).collect();
        self.channels.retain(|address, _| managers.contains(address));
        let mut calls = JoinSet::new();
        for address in managers {
            let open = || self.connector.channel(address, Expect::Role(NodeRole::Manager));
            let mut client = FloatingClient::new(self.channels.entry(address).or_insert_with(open).clone());
            let request = request.clone();
            calls.spawn(async move { anyhow::Ok(timeout(LEASE_RENEWAL, client.lease(request)).await??) });
        }
        let mut answer = Err(anyhow::anyhow!("no manager is known"));
        while answer.is_err()
            && let Some(next) = calls.join_next().await
        {
            answer = next?;
        }
        Ok(answer?.into_inner().grant)
    }
}

fn find_link(FloatingAddress { address, command }: &FloatingAddress) -> io::Result<u32> {
    if !command.is_empty() {
        let runnable = rustix::fs::access(command.as_str(), rustix::fs::Access::EXEC_OK);
        runnable.map_err(|error| io::Error::other(format!("cannot run {command}: {error}")))?;
    }
    kernel::link_for(*address, !command.is_empty())
}

/// The node keeps the address while the command fails: the provider may route it here already.
async fn repeat_command(ordered: FloatingAddress, problem: watch::Sender<String>) {
    while !ordered.command.is_empty()
        && let Err(error) = run_command(&ordered).await
    {
        problem.send_replace(format!("{}: {error:#}", ordered.command));
        sleep(RETRY).await;
    }
    problem.send_replace(String::new());
}

/// Its standard error goes only to the daemon's log: the reason of a failure is shown to viewers.
async fn run_command(ordered: &FloatingAddress) -> anyhow::Result<()> {
    let mut command = Command::new(&ordered.command);
    command.args(["take", &ordered.address.to_string()]).env_clear().env("PATH", PATH).current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let status = timeout(COMMAND_TIMEOUT, command.status()).await.context("it has not finished in a minute")??;
    ensure!(status.success(), "it has failed ({status}); the node's log has its output");
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    let result = skep_io::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| error.to_string())
}
