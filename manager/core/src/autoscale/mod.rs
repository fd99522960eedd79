//! The planner for what depends on measurements: the number of a service's tasks, its [`canary`], and the verdict
//! on its [`answers`].
//!
//! The dispatcher adds what nodes measure to [`Reports`]. A plan for a service then asks these questions in order, and
//! ends at the first decision:
//!
//! 1. What do the answers of the service say about its update?
//! 2. Does its stack go to sleep, or wake up?
//! 3. Does its canary advance, or fail?
//! 4. Does its load need another number of tasks?
//!
//! Guarantees:
//! - Only decisions go through Raft. Each is recorded in the service, with its figures, and so becomes an event.
//! - Measurements are in the leader's memory only. A new leader has none, and waits before it scales down.
//! - Scaling is not an update: it keeps the previous spec, and does not restart a canary.

pub mod answers;
pub mod canary;
pub mod measurements;
mod rule;
#[cfg(test)]
mod tests;
mod together;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::autoscale::{self, Autoscale};
use skep_proto::model::service::Decision;
use skep_proto::model::{Service, ServiceId, ServiceMode, TaskState, Timestamp};

use self::measurements::{Measured, Measurements};
use self::rule::History;
use crate::reconcile::{Env, Plan, Planner, Wakes};
use crate::store::{Change, Group, Kind, ServiceRef, State, TaskRow, Touched};

/// The interval at which a service with tasks is checked.
const PERIOD: Duration = Duration::from_secs(1);

/// What the dispatcher passes to the planner.
#[derive(Default)]
pub struct Reports {
    measurements: Mutex<Measurements>,
    pub wakes: Arc<Wakes<ServiceId>>,
}

/// The planner. Its key is a service.
pub struct Autoscaler {
    reports: Arc<Reports>,
    histories: BTreeMap<ServiceId, History>,
    watches: BTreeMap<ServiceId, answers::Watch>,
}

#[derive(Clone, Copy)]
pub struct Input<'a> {
    state: &'a State,
    reference: ServiceRef,
    service: &'a Service,
    measured: &'a Measured,
    now: Timestamp,
}

impl Reports {
    pub fn measurements(&self) -> MutexGuard<'_, Measurements> {
        self.measurements.lock()
    }
}

impl Autoscaler {
    pub fn new(reports: Arc<Reports>) -> Self {
        Self { reports, histories: BTreeMap::new(), watches: BTreeMap::new() }
    }
}

impl Planner for Autoscaler {
    type Key = ServiceId;
    const NAME: &'static str = "autoscaler";

    fn keys(&self, state: &State) -> Vec<ServiceId> {
        state.services().values().filter(|service| is_watched(service)).map(|service| service.id).collect()
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<ServiceId> {
        let changed =
            touched.objects.iter().filter(|object| object.kind == Kind::Service).map(|object| ServiceId(object.id));
        let is_known = |id: &ServiceId| {
            self.histories.contains_key(id)
                || self.watches.contains_key(id)
                || state.services().get(*id).is_some_and(|s| is_watched(s))
        };
        // When the task of a canary exits, the planner must react before the next periodic check.
        let of_tasks = touched.tasks.iter().filter_map(|task| state.services().at(task.service?));
        changed.filter(is_known).chain(of_tasks.filter(|service| service.canary.is_some()).map(|s| s.id)).collect()
    }

    fn wakes(&self) -> Option<Arc<Wakes<ServiceId>>> {
        Some(Arc::clone(&self.reports.wakes))
    }

    fn plan(&mut self, state: &State, id: ServiceId, env: &mut Env<'_>) -> Plan {
        let is_updating =
            |id: &ServiceId| state.services().get(*id).is_some_and(|service| answers::is_watched(service));
        if !is_updating(&id) {
            self.watches.retain(|id, watch| watch.is_needed(env.now) || is_updating(id));
        }
        let found = state.services().get(id).filter(|s| is_watched(s));
        let Some((service, reference)) = found.zip(state.services().reference(id)) else {
            self.histories.remove(&id);
            return Plan::default();
        };
        let measurements = self.reports.measurements();
        let nothing = Measured::default();
        let now = env.now;
        let input = Input { state, reference, service, measured: measurements.of(id).unwrap_or(&nothing), now };
        let is_judged = answers::is_watched(service);
        if is_judged {
            let mut watch = self.watches.remove(&id);
            let judged = answers::judge(&input, &mut watch);
            self.watches.extend(watch.map(|watch| (id, watch)));
            if let Some(judged) = judged {
                return Plan { groups: vec![Group::of(Change::update(&judged))], recheck_at: Some(now.after(PERIOD)) };
            }
        }
        let ServiceMode::Replicated { replicas } = service.spec.mode else {
            return Plan { groups: Vec::new(), recheck_at: is_judged.then(|| now.after(PERIOD)) };
        };
        let history = self.histories.entry(id).or_insert_with(|| History::new(replicas, now));
        let wanted = Autoscale::of(&service.spec);
        if wanted.as_ref().is_some_and(|wanted| wanted.is_together) {
            let group = together::plan(state, service, &measurements, history.watched_since(now), now);
            if group.is_some() || replicas == 0 {
                return Plan { groups: group.into_iter().collect(), recheck_at: None };
            }
        }
        let changed = service.canary.and_then(|canary| canary::judge(&input, canary)).or_else(|| {
            let wanted = wanted.map(|wanted| Autoscale { min: wanted.min_awake(), ..wanted })?;
            let (count, why) = rule::decide(&input, &wanted, replicas, history)?;
            // Scaling is not done as an update, which would overwrite the previous spec and restart a canary.
            let mut scaled = (**service).clone();
            scaled.spec.mode = ServiceMode::Replicated { replicas: count };
            scaled.decision = Some(Decision { at: now, text: format!("scaled from {replicas} to {count}: {why}") });
            Some(scaled)
        });
        let groups: Vec<_> = changed.map(|service| Group::of(Change::update(&service))).into_iter().collect();
        Plan { groups, recheck_at: (replicas > 0).then(|| now.after(PERIOD)) }
    }
}

impl<'a> Input<'a> {
    fn rows(&self) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
        self.state.rows_of_service(self.reference).map(|(_, row)| row).filter(|row| !row.is_step())
    }

    fn live(&self) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
        self.rows().filter(|row| row.is_live())
    }

    fn running(&self) -> impl Iterator<Item = &'a TaskRow> + use<'a> {
        self.live().filter(|row| row.state == TaskState::Running)
    }
}

fn is_watched(service: &Service) -> bool {
    !service.pending_delete
        && (service.canary.is_some()
            || autoscale::has_any(&service.spec.annotations.labels)
            || answers::is_watched(service))
}
