//! What nodes have measured. It is in the leader's memory only, so a new leader begins with nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skep_proto::model::traffic::{Counts, RouteTraffic, RouteUsage, Tally, TaskUsage};
use skep_proto::model::{NodeId, ServiceId, TaskId, Timestamp};

/// The two periods over which a load is averaged.
pub const LONG: Duration = Duration::from_secs(60);
pub const SHORT: Duration = Duration::from_secs(6);
/// A node with something to report does so within this time.
const FRESH: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Measurements(BTreeMap<ServiceId, Measured>);

/// The measurements of one service.
#[derive(Debug, Default)]
pub struct Measured {
    routes: BTreeMap<String, RouteRecord>,
    /// Each node's loads during the last [`LONG`], oldest first.
    loads: BTreeMap<NodeId, VecDeque<Load>>,
    /// Each task's usage during the last [`SHORT`].
    tasks: BTreeMap<TaskId, VecDeque<(Timestamp, TaskUsage)>>,
    /// When a node last reported a request for a task, or an open stream.
    pub last_request: Option<Timestamp>,
    /// When a node with requests last lost its session. Its silence does not mean that it is idle.
    pub lost_at: Option<Timestamp>,
    release: CanaryCounts,
}

/// The requests of the old and the new version of a service.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tallies {
    pub old: Tally,
    pub new: Tally,
}

/// The requests since the start of the canary that is counted.
#[derive(Debug, Default)]
struct CanaryCounts {
    began: Timestamp,
    tallies: Tallies,
}

#[derive(Debug)]
struct Load {
    at: Timestamp,
    span: Duration,
    busy: Duration,
}

#[derive(Debug, Default)]
struct RouteRecord {
    total: Counts,
    /// Two periods, each half as long as [`LONG`].
    earlier: Period,
    current: Period,
    open: BTreeMap<NodeId, OpenRequests>,
}

#[derive(Debug, Clone, Default)]
struct Period {
    began: Timestamp,
    counts: Counts,
}

/// The requests that a node has reported as unfinished.
#[derive(Debug)]
struct OpenRequests {
    reported_at: Timestamp,
    in_flight: u32,
    held: u32,
}

impl Measurements {
    pub fn of(&self, service: ServiceId) -> Option<&Measured> {
        self.0.get(&service)
    }

    /// Returns whether the planner should look at the service at once.
    pub fn add_route(&mut self, node: NodeId, usage: &RouteUsage, now: Timestamp) -> bool {
        let measured = self.0.entry(usage.service).or_default();
        let route = measured.routes.entry(usage.route.clone()).or_default();
        if now.since(route.current.began) >= LONG / 2 {
            let began = Timestamp(now.0.saturating_sub(usage.span.min(FRESH).as_millis() as u64));
            let ended = std::mem::replace(&mut route.current, Period { began, counts: Counts::default() });
            route.earlier = if now.since(ended.began) < LONG { ended } else { route.current.clone() };
            route.open.retain(|_, open| now.since(open.reported_at) < FRESH);
        }
        route.total.add(&usage.counts);
        route.current.counts.add(&usage.counts);
        route.open.insert(node, OpenRequests { reported_at: now, in_flight: usage.in_flight, held: usage.held });

        let loads = measured.loads.entry(node).or_default();
        loads.push_back(Load { at: now, span: usage.span, busy: usage.busy });
        while loads.front().is_some_and(|load| now.since(load.at) > LONG + FRESH) {
            loads.pop_front();
        }
        if usage.in_flight > 0 || usage.streams > 0 || usage.stable.requests > 0 || usage.canary.requests > 0 {
            measured.last_request = Some(now);
        }
        if usage.release > measured.release.began {
            measured.release = CanaryCounts { began: usage.release, tallies: Tallies::default() };
        }
        if usage.release == measured.release.began {
            measured.release.tallies.old.add(usage.stable);
            measured.release.tallies.new.add(usage.canary);
        }
        usage.held > 0 || usage.canary.failures > 0
    }

    pub fn add_task(&mut self, service: ServiceId, usage: TaskUsage, now: Timestamp) {
        let samples = self.0.entry(service).or_default().tasks.entry(usage.task).or_default();
        samples.retain(|(at, _)| now.since(*at) < SHORT);
        samples.push_back((now, usage));
    }

    pub fn lose(&mut self, node: NodeId, now: Timestamp) {
        for measured in self.0.values_mut() {
            if measured.loads.get(&node).and_then(VecDeque::back).is_some_and(|load| now.since(load.at) < LONG) {
                measured.lost_at = Some(now);
            }
        }
    }

    /// Forgets what is old or gone. `routes` returns the addresses of a service's routes, if it exists.
    pub fn prune(&mut self, now: Timestamp, routes: impl Fn(ServiceId) -> Option<Vec<String>>) {
        self.0.retain(|service, measured| {
            let Some(routes) = routes(*service) else { return false };
            measured.routes.retain(|address, _| routes.contains(address));
            measured.loads.retain(|_, loads| loads.back().is_some_and(|load| now.since(load.at) < LONG));
            measured.tasks.retain(|_, samples| samples.back().is_some_and(|(at, _)| now.since(*at) < FRESH));
            true
        });
    }

    pub fn traffic(&self, now: Timestamp) -> BTreeMap<(ServiceId, String), RouteTraffic> {
        let routes = self.0.iter().flat_map(|(id, measured)| measured.routes.iter().map(move |route| (*id, route)));
        routes.map(|(id, (address, route))| ((id, address.clone()), route.traffic(now))).collect()
    }
}

impl RouteRecord {
    fn traffic(&self, now: Timestamp) -> RouteTraffic {
        let mut traffic = RouteTraffic { total: self.total.clone(), ..RouteTraffic::default() };
        for Period { began, counts } in
            [&self.current, &self.earlier].into_iter().filter(|period| now.since(period.began) < LONG + FRESH)
        {
            traffic.recent.add(counts);
            traffic.recent_millis = now.0.saturating_sub(began.0);
        }
        for open in self.open.values().filter(|open| now.since(open.reported_at) < FRESH) {
            traffic.in_flight += u64::from(open.in_flight);
            traffic.held += u64::from(open.held);
        }
        traffic
    }
}

impl Measured {
    /// The mean number of requests in flight. Each node's period ends with its latest report, so that the moments at
    /// which reports arrive cause no ripple.
    pub fn in_flight(&self, period: Duration, now: Timestamp) -> f64 {
        let of_node = |loads: &VecDeque<Load>| {
            let end = loads.back().map(|load| load.at).filter(|at| now.since(*at) < FRESH).unwrap_or(now);
            let within = |load: &Load| {
                period.saturating_sub(end.since(load.at)).div_duration_f64(load.span.max(Duration::from_millis(1)))
            };
            loads.iter().map(|load| load.busy.as_secs_f64() * within(load).min(1.0)).sum::<f64>()
        };
        self.loads.values().map(of_node).sum::<f64>() / period.as_secs_f64()
    }

    /// The mean CPU and the latest memory of a task; `None` if its node is silent.
    pub fn task(&self, task: TaskId, now: Timestamp) -> Option<TaskUsage> {
        let samples = self.tasks.get(&task)?;
        let (_, latest) = samples.back().filter(|(at, _)| now.since(*at) < FRESH)?;
        Some(TaskUsage { cpu: samples.iter().map(|(_, usage)| usage.cpu / samples.len() as u64).sum(), ..*latest })
    }

    /// The requests of all the service's routes since this manager became the leader.
    pub fn total(&self) -> Tally {
        Tally::of(self.routes.values().map(|route| route.total.clone()))
    }

    /// The requests of all the service's routes in the last half minute or more.
    pub fn recent(&self, now: Timestamp) -> Tally {
        Tally::of(self.routes.values().map(|route| route.traffic(now).recent))
    }

    /// The requests of the old and the new version since a canary began.
    pub fn tallies(&self, began: Timestamp) -> Tallies {
        if self.release.began == began { self.release.tallies } else { Tallies::default() }
    }
}
