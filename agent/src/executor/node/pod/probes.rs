//! When a container is probed, and what follows from the results (kubelet, `prober`). Pure.

use std::time::Duration;

use skep_proto::model::pod::{PodContainer, Probe};

use super::Probed;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The others wait until it succeeds. Its failure stops the container.
    Startup,
    /// While it fails the task gets no new connections.
    Readiness,
    /// Its failure stops the container.
    Liveness,
}

impl Kind {
    /// In the order in which probes that are due together run.
    pub const ALL: [Self; 3] = [Self::Startup, Self::Readiness, Self::Liveness];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Readiness => "readiness",
            Self::Liveness => "liveness",
        }
    }

    pub fn of(self, pod: &PodContainer) -> Option<&Probe> {
        match self {
            Self::Startup => pod.startup.as_ref(),
            Self::Readiness => pod.readiness.as_ref(),
            Self::Liveness => pod.liveness.as_ref(),
        }
    }
}

/// The probes of one container.
#[derive(Debug, Clone)]
pub struct Probes {
    pod: PodContainer,
    probed: Probed,
    /// For each kind.
    counts: [Count; 3],
}

#[derive(Debug, Clone, Copy, Default)]
struct Count {
    /// In a row.
    successes: u32,
    /// In a row.
    failures: u32,
    /// When the next probe is due, as time since the container's start.
    due: Duration,
}

impl Probes {
    /// `serving`: an earlier process found the container ready. It stays ready until a probe fails, and its next probes
    /// come after one period.
    pub fn new(pod: &PodContainer, ran: Duration, serving: bool) -> Self {
        let started = serving || pod.startup.is_none();
        let probed = Probed { started, ready: serving || (started && pod.readiness.is_none()), failed: None };
        let due = |kind: Kind| {
            kind.of(pod)
                .map_or(Duration::ZERO, |probe| probe.initial_delay.max(if serving { ran + probe.period } else { ran }))
        };
        let counts = Kind::ALL.map(|kind| Count { due: due(kind), ..Count::default() });
        Self { pod: pod.clone(), probed, counts }
    }

    pub fn probed(&self) -> &Probed {
        &self.probed
    }

    /// The next probe and when it is due, as time since the container's start; `None` when no further probe follows.
    pub fn next(&self) -> Option<(Kind, Duration)> {
        if self.probed.failed.is_some() {
            return None;
        }
        let waits = |kind: Kind| match kind {
            Kind::Startup => !self.probed.started,
            Kind::Readiness | Kind::Liveness => self.probed.started,
        };
        let due = Kind::ALL.into_iter().filter(|kind| waits(*kind) && kind.of(&self.pod).is_some());
        due.map(|kind| (kind, self.counts[kind as usize].due)).min_by_key(|(kind, due)| (*due, *kind))
    }

    /// Counts a result; `Err` has the reason of a failure. `ran` is how long the container has run.
    pub fn count(&mut self, kind: Kind, ran: Duration, result: Result<(), String>) {
        let Some(probe) = kind.of(&self.pod).cloned() else { return };
        let count = &mut self.counts[kind as usize];
        count.due = ran + probe.period;
        match result {
            Ok(()) => {
                count.failures = 0;
                count.successes = count.successes.saturating_add(1);
                if count.successes >= probe.successes {
                    match kind {
                        Kind::Startup => self.has_started(ran),
                        Kind::Readiness => self.probed.ready = true,
                        Kind::Liveness => {}
                    }
                }
            }
            Err(error) => {
                count.successes = 0;
                count.failures = count.failures.saturating_add(1);
                if count.failures >= probe.failures {
                    match kind {
                        Kind::Readiness => self.probed.ready = false,
                        Kind::Startup | Kind::Liveness => {
                            self.probed.failed = Some(format!("its {} probe failed: {error}", kind.as_str()));
                        }
                    }
                }
            }
        }
    }

    /// The container must be stopped for another reason than a probe.
    pub fn fail(&mut self, why: String) {
        self.probed.failed.get_or_insert(why);
    }

    fn has_started(&mut self, ran: Duration) {
        self.probed.started = true;
        self.probed.ready |= self.pod.readiness.is_none();
        for kind in [Kind::Readiness, Kind::Liveness] {
            let count = &mut self.counts[kind as usize];
            count.due = count.due.max(ran);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skep_proto::model::pod::Action;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn probe(initial_delay: u32, successes: u32, failures: u32) -> Probe {
        let action = Action::TcpSocket { host: String::new(), port: 80 };
        Probe { action, initial_delay: S * initial_delay, period: S * 10, timeout: S, successes, failures }
    }

    fn pod(startup: Option<Probe>, readiness: Option<Probe>, liveness: Option<Probe>) -> PodContainer {
        PodContainer { startup, readiness, liveness, ..PodContainer::default() }
    }

    fn no() -> Result<(), String> {
        Err("no".into())
    }

    #[test]
    fn without_probes_a_container_is_ready_at_once_and_nothing_is_due() {
        let probes = Probes::new(&PodContainer::default(), Duration::ZERO, false);
        assert_eq!((probes.probed(), probes.next()), (&Probed::FINE, None));
    }

    #[test]
    fn other_probes_wait_for_the_startup_probe_which_fails_the_container_at_its_threshold() {
        let pod = pod(Some(probe(0, 1, 2)), Some(probe(5, 1, 3)), None);
        let mut probes = Probes::new(&pod, Duration::ZERO, false);
        assert_eq!(probes.next(), Some((Kind::Startup, Duration::ZERO)));
        let mut slow = probes.clone();
        probes.count(Kind::Startup, S, no());
        assert_eq!(probes.next(), Some((Kind::Startup, S * 11)));
        probes.count(Kind::Startup, S * 11, Ok(()));
        assert_eq!(probes.next(), Some((Kind::Readiness, S * 11)));
        assert_eq!(*probes.probed(), Probed { started: true, ready: false, failed: None });
        probes.count(Kind::Readiness, S * 11, Ok(()));
        assert_eq!(*probes.probed(), Probed::FINE);
        for at in [1, 11] {
            slow.count(Kind::Startup, S * at, no());
        }
        assert_eq!(slow.probed().failed.as_deref(), Some("its startup probe failed: no"));
        assert_eq!(slow.next(), None);
    }

    #[test]
    fn readiness_changes_at_its_thresholds_and_liveness_fails_the_container() {
        let pod = pod(None, Some(probe(0, 2, 2)), Some(probe(0, 1, 3)));
        let mut probes = Probes::new(&pod, Duration::ZERO, false);
        let mut ready = |answers: &[Result<(), String>]| {
            answers.iter().for_each(|answer| probes.count(Kind::Readiness, S, answer.clone()));
            probes.probed().ready
        };
        assert!(!ready(&[Ok(())]));
        assert!(ready(&[Ok(())]));
        assert!(ready(&[no(), Ok(()), no()]));
        assert!(!ready(&[no()]));
        for _ in 0..2 {
            probes.count(Kind::Liveness, S, no());
        }
        assert_eq!(probes.probed().failed, None);
        probes.count(Kind::Liveness, S, no());
        assert!(probes.probed().failed.is_some());
    }

    #[test]
    fn a_container_of_an_earlier_process_stays_ready_until_a_probe_fails() {
        let pod = pod(Some(probe(0, 1, 1)), Some(probe(0, 1, 1)), None);
        let probes = Probes::new(&pod, S * 100, true);
        assert_eq!(*probes.probed(), Probed::FINE);
        assert_eq!(probes.next(), Some((Kind::Readiness, S * 110)));
    }

    proptest! {
        /// The next probe is never due before the last result, and a failed container is not probed again.
        #[test]
        fn probes_never_go_back_in_time(answers in prop::collection::vec(any::<bool>(), 0..40)) {
            let pod = pod(Some(probe(1, 2, 5)), Some(probe(2, 1, 2)), Some(probe(3, 1, 4)));
            let mut probes = Probes::new(&pod, Duration::ZERO, false);
            let mut now = Duration::ZERO;
            for ok in answers {
                let Some((kind, due)) = probes.next() else {
                    prop_assert!(probes.probed().failed.is_some());
                    break;
                };
                prop_assert!(due + S * 10 >= now);
                now = now.max(due);
                probes.count(kind, now, if ok { Ok(()) } else { no() });
                prop_assert!(!probes.probed().ready || probes.probed().started);
            }
        }
    }
}
