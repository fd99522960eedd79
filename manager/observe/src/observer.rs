//! The cluster as APIs show it, made once for all readers: overview, findings, history, loads.
//!
//! Nothing runs while nobody reads.

mod loads;
pub(crate) mod outputs;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use skep_proto::model::Timestamp;
use skep_proto::model::finding::{Finding, Object, Subject};
use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::load::LoadPoint;

use self::loads::LoadReader;
pub use self::loads::{Loads, newest_loads};
use self::outputs::OutputReader;
use crate::findings;
use crate::history::{self, Entry};
use crate::overview::{Audience, Overview};
use skep_backend::events::Event;
use skep_control::ControlPlane;
use skep_operations::Backend;
use skep_proto::ControlError;

/// A snapshot of an unchanged state is used for this long: ages and recent failures change without a new state.
const UNCHANGED: Duration = Duration::from_secs(5);
/// How long a reader who looks once waits for what is read in the background, and how often it looks.
const READING: Duration = Duration::from_secs(2);
const READING_POLL: Duration = Duration::from_millis(20);
/// The same for a page.
const FIRST_LOOK: Duration = Duration::from_millis(300);

/// The cluster at one time.
pub struct Snapshot {
    /// Grows with each snapshot, also over restarts of the daemon.
    pub revision: u64,
    pub made_at: Timestamp,
    pub overview: Overview,
    pub findings: Vec<Finding>,
    pub loads: Arc<Loads>,
    /// By host and path.
    pub routes: Vec<RouteStatus>,
    events: Vec<Event>,
    history: OnceLock<Vec<Entry>>,
}

impl Snapshot {
    /// Without findings, events and loads.
    pub fn of(overview: Overview) -> Self {
        let made_at = overview.now;
        let routes = overview.routes.clone();
        Self {
            revision: 1,
            made_at,
            overview,
            findings: Default::default(),
            loads: Default::default(),
            routes,
            events: Default::default(),
            history: Default::default(),
        }
    }

    /// The part about these stacks, for somebody who may see no others. It has the nodes, because tasks refer to them.
    #[must_use]
    pub fn within(&self, has: impl Fn(&str) -> bool) -> Self {
        let mut overview = self.overview.clone();
        overview.services.retain(|service| has(service.stack()));
        overview.follows.retain(|followed| has(&followed.stack));
        let is_own = |name: &str| overview.service(name).is_some();
        let concerns = |finding: &&Finding| match (&finding.subject, &finding.object) {
            (Subject::Service(name), _) => is_own(name),
            (_, Object::Stack(name)) => has(name),
            _ => false,
        };
        Self {
            revision: self.revision,
            made_at: self.made_at,
            findings: self.findings.iter().filter(concerns).cloned().collect(),
            loads: Arc::clone(&self.loads),
            routes: self.routes.iter().filter(|route| is_own(&route.service)).cloned().collect(),
            events: self.events.clone(),
            history: OnceLock::new(),
            overview,
        }
    }

    /// The newest entry first. It is made of all tasks, so only for readers that show it.
    pub fn history(&self) -> &[Entry] {
        self.history.get_or_init(|| history::history(&self.overview, &self.events))
    }
}

/// Makes snapshots. Cheap to clone.
#[derive(Clone)]
pub struct Observer {
    backend: Backend,
    audience: Audience,
    inner: Arc<Inner>,
}

type Latest = tokio::sync::Mutex<Option<(Arc<Snapshot>, Timestamp)>>;

#[derive(Default)]
struct Inner {
    /// For each audience, with the time when it was finished. Held while one is made, so that readers that come together
    /// share it.
    latest: [Latest; 2],
    outputs: OutputReader,
    loads: LoadReader,
}

impl Observer {
    pub fn new(backend: Backend) -> Self {
        Self { backend, audience: Audience::Admins, inner: Arc::default() }
    }

    #[must_use]
    pub fn for_audience(&self, audience: Audience) -> Self {
        Self { audience, ..self.clone() }
    }

    pub fn audience(&self) -> Audience {
        self.audience
    }

    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// A snapshot that is at most `max_age` old, or shows the present state.
    ///
    /// # Errors
    /// When this node is not a manager.
    pub async fn snapshot(&self, max_age: Duration) -> Result<Arc<Snapshot>, ControlError> {
        self.renew(|age, is_same_state| age < max_age || (is_same_state && age < UNCHANGED)).await
    }

    /// The latest snapshot if `is_fine`, given its age and whether the state is still the same; else a new one.
    async fn renew(&self, is_fine: impl Fn(Duration, bool) -> bool + Send) -> Result<Arc<Snapshot>, ControlError> {
        let control = self.backend.control()?;
        // Neither making a snapshot nor waiting for it adds to its age, or each reader would repeat a slow one.
        let asked_at = (self.backend.clock)();
        let mut latest = self.inner.latest[self.audience as usize].lock().await;
        let state = control.state();
        let now = (self.backend.clock)();
        if let Some((latest, finished_at)) = &*latest
            && is_fine(asked_at.since(*finished_at), latest.overview.index == state.index())
        {
            return Ok(latest.clone());
        }
        let managers = control.managers().await;
        let mut overview =
            Overview::after(latest.as_ref().map(|(latest, _)| &latest.overview), &state, &managers, self.audience);
        overview.routes = routes(&*control).await;
        self.inner.outputs.start(&self.backend, &overview);
        self.inner.loads.start(&self.backend, &overview);
        let findings = findings::find(&overview, &self.inner.outputs.known());
        let revision = latest.as_ref().map_or(0, |(latest, _)| latest.revision + 1).max(now.0);
        let loads = self.inner.loads.latest();
        let events = control.events().past;
        let snapshot = Arc::new(Snapshot { revision, made_at: now, findings, loads, events, ..Snapshot::of(overview) });
        *latest = Some((snapshot.clone(), (self.backend.clock)()));
        Ok(snapshot)
    }

    /// As [`Self::snapshot`], for a reader who looks once: waits shortly for loads and outputs.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub async fn complete_snapshot(&self) -> Result<Arc<Snapshot>, ControlError> {
        let is_reading = || self.inner.outputs.is_reading() || self.inner.loads.is_reading();
        self.snapshot_after(READING, is_reading).await
    }

    /// The present state for a page. The first reader after a while waits a moment for the last hour of the nodes.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub async fn page_snapshot(&self) -> Result<Arc<Snapshot>, ControlError> {
        self.snapshot_after(FIRST_LOOK, || self.inner.loads.is_catching_up()).await
    }

    async fn snapshot_after(
        &self,
        limit: Duration,
        is_reading: impl Fn() -> bool + Send,
    ) -> Result<Arc<Snapshot>, ControlError> {
        let snapshot = self.snapshot(Duration::ZERO).await?;
        if !is_reading() {
            return Ok(snapshot);
        }
        let deadline = tokio::time::Instant::now() + limit;
        while is_reading() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(READING_POLL).await;
        }
        self.renew(|_, _| false).await
    }

    /// The last hour of containers, by id; those that do not run now are left out.
    pub async fn container_loads(
        &self,
        containers: &[(skep_proto::model::NodeId, String)],
    ) -> Vec<(String, Vec<LoadPoint>)> {
        loads::of_containers(&self.backend, containers).await
    }
}

pub(crate) async fn routes(control: &dyn ControlPlane) -> Vec<RouteStatus> {
    async { control.gateway()?.routes().await }.await.unwrap_or_default()
}
