//! CPU and memory of the node and its containers in the last hour: a point every ten seconds, in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::ContainerId;
use skep_proto::model::history::Origin;
use skep_proto::model::load::{ContainerLoad, KEPT, LoadPoint, LoadQuery, LoadReport};

use super::Containers;
use crate::runtime::usage::load::{self, Used};

/// The memory of a sleeping container changes only when the kernel reclaims some. It is read for one in so many points.
const SLEEPING_EVERY: usize = 30;

#[derive(Default)]
pub(super) struct Loads(Mutex<Points>);

#[derive(Default)]
struct Points {
    node: Series,
    containers: BTreeMap<ContainerId, Series>,
}

/// The points of the node or of one container.
#[derive(Default)]
struct Series {
    last: Option<(Instant, Used)>,
    points: VecDeque<LoadPoint>,
    measurements: usize,
}

impl Series {
    fn add(&mut self, at: Instant, used: Used) {
        self.measurements += 1;
        let before = self.last.replace((at, used));
        let Some((since, earlier)) = before else { return };
        let passed = at.duration_since(since).as_nanos().max(1);
        // A counter that is lower belongs to a later run of the container.
        let cpu = u128::from(used.cpu.checked_sub(earlier.cpu).unwrap_or(used.cpu)) * 1000 / passed;
        if self.points.len() == KEPT {
            self.points.pop_front();
        }
        self.points.push_back(LoadPoint { cpu: u32::try_from(cpu).unwrap_or(u32::MAX), memory: used.memory });
    }

    /// The last measurement, if the next one may repeat it for a container that has not run since.
    fn repeatable(&self) -> Option<Used> {
        if self.measurements.is_multiple_of(SLEEPING_EVERY) {
            return None;
        }
        self.last.map(|(_, used)| used)
    }

    fn shown(&self, whole: bool) -> Vec<LoadPoint> {
        let from = if whole { 0 } else { self.points.len().saturating_sub(1) };
        self.points.range(from..).copied().collect()
    }
}

impl Loads {
    fn points(&self) -> MutexGuard<'_, Points> {
        // A half-made measurement is only a missing point.
        self.0.lock()
    }
}

impl Containers {
    /// What those of these containers that run have used until now, by the caller's keys.
    pub async fn used_by<K: Send + 'static>(&self, containers: Vec<(K, ContainerId)>) -> Vec<(K, Used)> {
        let find = |(key, id): (K, ContainerId)| Some((key, id, self.cgroups_of(&*self.entry(id).ok()?)));
        let found: Vec<_> = containers.into_iter().filter_map(find).collect();
        let used =
            |(key, id, cgroups): (K, ContainerId, _)| Some((key, load::of_container(&cgroups, &id.to_string(), None)?));
        // Fails only if the daemon stops.
        skep_io::task::spawn_blocking(move || found.into_iter().filter_map(used).collect()).await.unwrap_or_default()
    }

    /// Adds a point for the node and each running container. Called every [`skep_proto::model::load::INTERVAL`].
    pub async fn measure_load(&self) {
        let running = self.entries().into_iter().filter(|entry| entry.read(|record| record.state.pid != 0));
        let earlier = |id| self.inner.loads.points().containers.get(&id).and_then(Series::repeatable);
        let running: Vec<_> = running.map(|entry| (entry.id, self.cgroups_of(&entry), earlier(entry.id))).collect();
        let read = move || {
            let used = |(id, cgroups, earlier): (ContainerId, _, _)| {
                Some((id, load::of_container(&cgroups, &id.to_string(), earlier)?))
            };
            (load::of_node(), running.into_iter().filter_map(used).collect::<BTreeMap<_, _>>())
        };
        // Fails only if the daemon stops.
        let Ok((node, containers)) = skep_io::task::spawn_blocking(read).await else { return };
        let now = Instant::now();
        let mut points = self.inner.loads.points();
        if let Some(node) = node {
            points.node.add(now, node);
        }
        points.containers.retain(|id, _| containers.contains_key(id));
        for (id, used) in containers {
            points.containers.entry(id).or_default().add(now, used);
        }
    }

    /// Adds the newest points of the containers of tasks to the history. Called after [`Self::measure_load`].
    pub async fn record_load(&self) -> std::io::Result<()> {
        let Some(history) = self.inner.history.get().cloned() else { return Ok(()) };
        let newest = |(id, series): (&ContainerId, &Series)| Some((*id, *series.points.back()?));
        let points: Vec<_> = self.inner.loads.points().containers.iter().filter_map(newest).collect();
        let with_origin = |(id, point)| Some((self.entry(id).ok()?.read(|record| Origin::of(&record.config))?, point));
        let points = points.into_iter().filter_map(with_origin).collect();
        let now = (self.inner.config.clock)();
        super::blocking(move || history.record_load(now, points)).await
    }

    /// The newest points, and those of the last hour where the query wants them.
    pub fn load(&self, query: &LoadQuery) -> LoadReport {
        let points = self.inner.loads.points();
        let mut containers = Vec::new();
        for (id, series) in points.containers.iter().filter(|(_, series)| !series.points.is_empty()) {
            let Ok(entry) = self.entry(*id) else { continue };
            let id = id.to_string();
            let name = entry.read(|record| record.config.name.clone());
            let cpu_nanos = series.last.map_or(0, |(_, used)| used.cpu);
            containers.push(ContainerLoad {
                points: series.shown(query.containers.contains(&id)),
                name,
                cpu_nanos,
                id,
            });
        }
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        LoadReport { node: points.node.shown(query.history), containers }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_sleeping_container_is_measured_in_full_now_and_then() {
        let mut series = Series::default();
        let is_full = |_: &usize| {
            let earlier = series.repeatable();
            series.add(Instant::now(), Used::default());
            earlier.is_none()
        };
        assert_eq!((0..70).filter(is_full).collect::<Vec<_>>(), [0, 30, 60]);
    }

    #[test]
    fn a_point_is_the_use_since_the_one_before_and_an_hour_is_kept() {
        let mut series = Series::default();
        let start = Instant::now();
        let at = |n: u64| start + Duration::from_secs(10 * n);
        series.add(at(0), Used { cpu: 5, memory: 1 });
        assert!(series.shown(true).is_empty());
        series.add(at(1), Used { cpu: 5_000_000_005, memory: 2 });
        assert_eq!(series.shown(true), [LoadPoint { cpu: 500, memory: 2 }]);
        // Started again: the counter began at zero.
        series.add(at(2), Used { cpu: 1_000_000_000, memory: 3 });
        assert_eq!(series.shown(false), [LoadPoint { cpu: 100, memory: 3 }]);
        (3..500).for_each(|n| series.add(at(n), Used::default()));
        assert_eq!(series.shown(true).len(), KEPT);
    }
}
