use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};
use skep_proto::model::traffic::{Counts, INTERVAL, RouteUsage, Tally, TaskUsage};
use skep_proto::model::{NodeId, Task};

use super::*;
use crate::stacks::Step;
use crate::volumes::moves::tests::world;
use crate::world::World;

/// A service with a route, and the planner that watches it.
struct Site {
    world: World,
    id: ServiceId,
    planner: Autoscaler,
}

impl Site {
    /// `labels` are like `autoscale.max=3`, with spaces between them.
    fn new(replicas: u64, labels: &str) -> Self {
        let mut world = world();
        let labels = labels.split(' ').chain(["route=a.test"]).map(|label| label.split_once('=').unwrap());
        let id = world.add_service("web", ServiceMode::Replicated { replicas }, |spec| {
            spec.annotations.labels.extend(labels.map(|(key, value)| (format!("skep.{key}"), value.to_owned())));
        });
        world.paused.push(Autoscaler::NAME);
        let mut site = Self { world, id, planner: Autoscaler::new(Arc::default()) };
        site.plan();
        site
    }

    fn plan(&mut self) {
        self.world.settle();
        let mut env = Env { now: self.world.now, rng: &mut StdRng::seed_from_u64(0) };
        let plan = self.planner.plan(&self.world.view(), self.id, &mut env);
        self.world.propose(plan.groups);
        self.world.settle();
    }

    fn service(&self) -> Arc<Service> {
        self.world.service(self.id).unwrap()
    }

    fn running(&self) -> Vec<Task> {
        self.world.running(self.id)
    }

    fn decision(&self) -> String {
        self.service().decision.clone().map(|decision| decision.text).unwrap_or_default()
    }

    fn report(&self, in_flight: f64, stable: Tally, canary: Tally) {
        let usage = RouteUsage {
            service: self.id,
            route: "a.test".into(),
            counts: Counts::default(),
            span: INTERVAL,
            busy: INTERVAL.mul_f64(in_flight),
            in_flight: in_flight.ceil() as u32,
            held: 0,
            streams: 0,
            stable,
            canary,
            release: self.service().canary.map(|canary| canary.began).unwrap_or_default(),
        };
        self.planner.reports.measurements().add_route(NodeId(1), &usage, self.world.now);
    }

    /// The numbers of tasks that follow each other in that time.
    fn run(&mut self, seconds: u64, mut measure: impl FnMut(&Self)) -> Vec<usize> {
        let mut counts = vec![self.running().len()];
        for _ in 0..seconds / INTERVAL.as_secs() {
            self.world.pass(INTERVAL);
            measure(self);
            self.plan();
            counts.push(self.running().len());
        }
        counts.dedup();
        counts
    }

    fn update(&mut self, image: &str) {
        let state = self.world.view();
        self.world.update_service(self.id, |service| {
            let mut spec = service.spec.clone();
            spec.task.containers[0].image = image.into();
            canary::on_update(service, &spec, false, &state);
            service.spec = spec;
        });
        self.plan();
    }

    fn images(&self) -> Vec<String> {
        let mut all: Vec<_> = self.running().iter().map(|task| task.spec.containers[0].image.clone()).collect();
        all.sort();
        all
    }
}

fn requests(in_flight: f64) -> impl Fn(&Site) {
    move |site| site.report(in_flight, Tally::default(), Tally::default())
}

/// That many thousandths of a CPU, shared by the tasks.
fn cpu(total: u64) -> impl Fn(&Site) {
    move |site| {
        let tasks = site.running();
        for task in &tasks {
            let usage = TaskUsage { task: task.id, cpu: total / tasks.len() as u64, memory: 0 };
            site.planner.reports.measurements().add_task(site.id, usage, site.world.now);
        }
    }
}

fn tally(requests: u64, failures: u64) -> Tally {
    Tally { requests, failures }
}

#[test]
fn a_tenfold_load_is_followed_within_15_seconds_and_left_after_the_window() {
    let mut site = Site::new(1, "autoscale.max=50 autoscale.requests=10");
    assert_eq!(site.run(120, requests(9.0)), [1]);
    let counts = site.run(14, requests(90.0));
    assert!(counts.is_sorted() && counts.last() >= Some(&6), "{counts:?}");
    assert_eq!(site.run(300, requests(90.0)).last(), Some(&9));
    assert_eq!(site.run(290, requests(9.0)), [9]);
    assert_eq!(site.run(120, requests(9.0)).last(), Some(&1));
}

#[test]
fn a_steady_load_with_noise_never_oscillates() {
    for mean in [9.0, 20.0, 33.0, 55.0, 100.0] {
        let mut site = Site::new(1, "autoscale.max=50 autoscale.requests=10");
        let mut rng = StdRng::seed_from_u64(1);
        let mut noisy = |site: &Site| requests(mean * rng.random_range(0.8..1.2))(site);
        site.run(600, &mut noisy);
        let counts = site.run(1800, &mut noisy);
        assert!(counts.len() <= 2, "{mean}: {counts:?}");
    }
}

/// The examples of "Algorithm details" in Kubernetes' documentation: 200m doubles and 50m halves, for a target of 100m.
#[test]
fn cpu_scales_as_in_kubernetes_and_silence_is_not_idleness() {
    let mut site = Site::new(4, "autoscale.max=20 autoscale.cpu=100m autoscale.window=30s");
    assert_eq!(site.run(60, cpu(436)), [4], "within the tolerance");
    assert_eq!(site.run(60, cpu(800)).last(), Some(&8));
    assert!(site.decision().ends_with("m, and the target is 100m for each task"), "{}", site.decision());
    assert_eq!(site.run(600, |_| {}), [8]);
    assert_eq!(site.run(60, cpu(400)), [8, 4]);
    assert_eq!(site.run(60, cpu(100_000)).last(), Some(&20));
    assert!(site.service().previous.is_none(), "scaling is no update");
}

#[test]
fn an_idle_service_sleeps_until_a_request_and_a_new_leader_waits() {
    let mut site = Site::new(1, "autoscale.min=0 autoscale.max=3 autoscale.idle=60s");
    assert_eq!(site.run(50, |_| {}), [1]);
    site.planner = Autoscaler::new(Arc::default());
    assert_eq!(site.run(50, |_| {}), [1]);
    assert_eq!(site.run(20, |_| {}), [1, 0]);
    assert_eq!(site.run(2, requests(1.0)), [0, 1]);
    assert_eq!(site.decision(), "scaled from 0 to 1: a request has arrived");
}

#[test]
fn a_good_canary_takes_its_steps_and_then_replaces_all_tasks() {
    let mut site = Site::new(4, "canary.steps=10,50 canary.interval=10s");
    site.update("new");
    assert_eq!(site.images(), ["image", "image", "image", "image", "new"]);
    // Both versions suffer from the same ill database.
    let ill = |site: &Site| site.report(1.0, tally(900, 180), tally(100, 20));
    assert_eq!(site.run(12, ill), [5, 6]);
    assert!(
        site.decision().starts_with("the canary goes from 10 % to 50 %: it failed 100 of 500"),
        "{}",
        site.decision()
    );
    site.run(60, ill);
    assert_eq!((site.images(), site.service().canary), (vec!["new".to_owned(); 4], None));
}

#[test]
fn a_bad_canary_is_rolled_back_without_touching_the_old_tasks() {
    for ends in [false, true] {
        let mut site = Site::new(2, "canary.steps=10");
        let before: Vec<_> = site.running().iter().map(|task| task.id).collect();
        site.update("first");
        site.update("second");
        assert_eq!(site.images(), ["image", "image", "second"]);
        match site.running().into_iter().find(|task| !before.contains(&task.id)) {
            Some(task) if ends => site.world.end(&task, TaskState::Failed, "exit 1"),
            _ => site.report(1.0, tally(225, 0), tally(25, 5)),
        }
        site.plan();
        let expected = if ends { "has ended" } else { "canary failed 5 of 25 requests, before 0 of 225" };
        assert!(site.decision().ends_with(expected), "{}", site.decision());
        site.run(30, |_| {});
        assert_eq!(site.running().iter().map(|task| task.id).collect::<Vec<_>>(), before);
        assert_eq!((site.service().canary, &*site.service().spec.task.containers[0].image), (None, "image"));
    }
}

#[test]
fn a_canary_without_requests_passes_late_or_waits() {
    for (choice, passes) in [("continue", true), ("pause", false)] {
        let mut site = Site::new(1, &format!("canary.steps=10 canary.interval=10s canary.no-traffic={choice}"));
        site.update("new");
        assert_eq!(site.run(48, |_| {}), [2]);
        site.run(60, |_| {});
        assert_eq!(site.service().canary.is_none(), passes);
    }
}

#[test]
fn an_update_of_a_sleeping_service_is_judged_when_it_wakes() {
    let mut site = Site::new(1, "autoscale.min=0 autoscale.max=3 autoscale.idle=60s canary.steps=10");
    assert_eq!(site.run(70, |_| {}), [1, 0]);
    site.update("new");
    assert_eq!(site.run(600, |_| {}), [0]);
    site.run(4, requests(1.0));
    assert_eq!(site.images(), ["image", "new"]);
    site.report(1.0, tally(225, 0), tally(25, 25));
    site.run(30, |_| {});
    assert_eq!(site.images(), ["image"]);
}

#[test]
fn tasks_that_start_during_a_canary_have_the_stable_spec() {
    let mut site = Site::new(2, "canary.steps=10 canary.no-traffic=pause");
    site.update("new");
    for _ in 0..2 {
        let stable = site.running().into_iter().filter(|task| task.spec.containers[0].image == "image");
        let oldest = stable.min_by_key(|task| task.meta.created_at).unwrap();
        site.world.end(&oldest, TaskState::Failed, "exit 1");
        site.run(20, |_| {});
        assert_eq!(site.images(), ["image", "image", "new"]);
    }
    site.world.update_service(site.id, |service| service.spec.mode = ServiceMode::Replicated { replicas: 3 });
    site.plan();
    assert_eq!(site.images(), ["image", "image", "image", "new"]);
}

#[test]
fn the_canary_is_left_out_when_the_stable_spec_keeps_failing() {
    let mut site = Site::new(1, "canary.steps=10 canary.no-traffic=pause");
    site.update("new");
    for _ in 0..2 {
        let stable = site.running().into_iter().find(|task| task.spec.containers[0].image == "image").unwrap();
        site.world.end(&stable, TaskState::Failed, "exit 1");
        site.run(20, |_| {});
    }
    assert_eq!((site.images(), site.service().canary), (vec!["new".to_owned()], None));
}

#[test]
fn a_rollback_to_any_spec_takes_no_steps() {
    let mut site = Site::new(1, "canary.steps=10 canary.no-traffic=pause");
    site.update("new");
    let state = site.world.view();
    site.world.update_service(site.id, |service| {
        let mut spec = service.spec.clone();
        spec.task.containers[0].image = "older".into();
        canary::on_update(service, &spec, true, &state);
        service.spec = spec;
    });
    site.run(20, |_| {});
    assert_eq!(site.images(), ["older"]);
}

/// Each run is judged after every request of the canary, which has a tenth of 20,000.
#[test]
fn chance_alone_rarely_rolls_back() {
    let mut rng = StdRng::seed_from_u64(2);
    for share in [0.001, 0.01, 0.2] {
        let is_rolled_back = |_: &u32| {
            let mut old = Tally::default();
            let mut new = Tally::default();
            (0..20_000).any(|n| {
                Tally::add(if n % 10 == 0 { &mut new } else { &mut old }, tally(1, rng.random_bool(share).into()));
                n % 10 == 0 && canary::is_worse(old, new)
            })
        };
        let count = (0..100).filter(is_rolled_back).count();
        assert!(count <= 3, "{count} of 100 at {share}");
    }
}

#[test]
fn a_leader_does_not_take_its_own_pause_for_idleness() {
    let mut site = Site::new(1, "autoscale.min=0 autoscale.max=3 autoscale.idle=60s");
    site.world.pass(Duration::from_secs(100));
    assert_eq!(site.run(50, |_| {}), [1]);
    assert_eq!(site.run(20, |_| {}), [1, 0]);
}

/// A site with a background of errors, a minute of its requests, and the four reports of a watch.
fn fails_in_watch(rng: &mut StdRng, per_second: u64, (before, after): (f64, f64)) -> bool {
    let mut tally = |seconds: u64, share: f64| {
        let requests = per_second * seconds;
        Tally { requests, failures: (0..requests).map(|_| u64::from(rng.random_bool(share))).sum() }
    };
    let old = tally(45, before);
    let mut new = Tally::default();
    (0..4).any(|_| {
        new.add(tally(2, after));
        answers::is_clearly_worse(old, new)
    })
}

#[test]
fn the_usual_errors_of_a_site_do_not_fail_its_update_and_many_more_do() {
    let mut rng = StdRng::seed_from_u64(0);
    for per_second in [1, 5, 20, 200] {
        let mut failed =
            |shares| (0..1000).map(|_| usize::from(fails_in_watch(&mut rng, per_second, shares))).sum::<usize>();
        let counts = [(0.02, 0.02), (0.5, 0.5), (1.0, 1.0), (0.02, 1.0)].map(&mut failed);
        assert!(counts == [0, 0, 0, 1000], "{per_second}: {counts:?}");
    }
}

impl Site {
    /// A site as `skep apply` makes it, in a stack.
    fn applied() -> Self {
        let mut site = Self::new(1, "start-timeout=3m");
        site.world.update_service(site.id, |service| {
            service.spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
            service.spec.task.restarts_in_place = true;
            service.spec.update = Some(UpdateConfig::of_apply(UpdateOrder::StartFirst));
        });
        site.visit(60, |_| 0);
        site
    }

    /// Ten requests a second. `failures` of each twenty depend on the image that runs.
    fn visit(&mut self, seconds: u64, failures: impl Fn(&str) -> u64) {
        self.run(seconds, |site| {
            let failed = failures(&site.running()[0].spec.containers[0].image);
            let counts = Counts { responses: vec![0, 20 - failed, 0, 0, failed], ..Counts::default() };
            let usage = RouteUsage {
                service: site.id,
                route: "a.test".into(),
                counts,
                span: INTERVAL,
                busy: INTERVAL,
                in_flight: 0,
                held: 0,
                streams: 0,
                stable: Tally::default(),
                canary: Tally::default(),
                release: Default::default(),
            };
            site.planner.reports.measurements().add_route(NodeId(1), &usage, site.world.now);
        });
    }

    /// Updates it to a version that fails a third of the requests. Returns whether that is in force after `seconds`.
    fn keeps_bad_version(&mut self, seconds: u64) -> bool {
        let old = self.service();
        let mut spec = old.spec.clone();
        spec.task.containers[0].image = "bad".into();
        self.world.execute(Step::UpdateService(self.id, old.meta.version, spec).into()).unwrap();
        self.plan();
        self.visit(seconds, |image| if image == "bad" { 7 } else { 0 });
        self.service().spec.task.containers[0].image == "bad"
    }
}

#[test]
fn the_errors_of_undone_updates_do_not_excuse_the_next_one() {
    let mut site = Site::applied();
    (0..20).for_each(|attempt| assert!(!site.keeps_bad_version(8), "{attempt}"));
}

#[test]
fn errors_beside_a_database_that_starts_are_judged_once_it_has_had_its_time() {
    let mut site = Site::applied();
    site.world.add_service("db", ServiceMode::Replicated { replicas: 1 }, |spec| {
        spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.containers[0].image = "postgres".into();
        crate::volumes::tests::mount("data", None)(spec);
    });
    assert!(site.keeps_bad_version(50));
    site.visit(30, |image| if image == "bad" { 7 } else { 0 });
    assert_ne!(site.service().spec.task.containers[0].image, "bad");
}

#[test]
fn a_new_leader_watches_an_update_again_and_fails_it_for_many_errors() {
    for (failures, stays) in [(1, true), (10, false)] {
        let mut site = Site::applied();
        let mut spec = site.service().spec.clone();
        spec.task.containers[0].image = "new".into();
        site.world.execute(Step::UpdateService(site.id, site.service().meta.version, spec).into()).unwrap();
        site.visit(8, |_| 0);
        site.planner = Autoscaler::new(Arc::default());
        site.plan();
        site.visit(20, |image| if image == "new" { failures } else { 0 });
        assert_eq!(site.service().spec.task.containers[0].image == "new", stays, "{failures}");
    }
}
