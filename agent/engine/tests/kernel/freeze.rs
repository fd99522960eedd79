//! Freezes and leases, on a real kernel.
#![allow(clippy::unwrap_used)] // A test may panic.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use skep_engine::containers::{ContainerError, Frozen, NewContainer, boot_time};
use skep_engine::volumes::Leases;
use skep_proto::model::ContainerId;
use skep_proto::model::container::Healthcheck;
use skep_proto::model::engine::{ContainerConfig, ContainerRestart, ContainerStatus, ExecConfig, ResolvedMount};
use skep_test_support::eventually_async;

use crate::support::{Node, now, within};

const LONG: Duration = Duration::from_secs(3600);
/// Init records SIGTERM, and its child counts.
const COUNTER: &str = "trap 'echo > /v/handled; exit 7' TERM; while :; do echo >> /v/count; usleep 2000; done & wait";

/// A container that counts in the volume `data`.
struct World {
    node: Node,
    id: ContainerId,
    volume: PathBuf,
    leases: Leases,
}

impl World {
    async fn created(words: &[&str]) -> Self {
        Self::configured(words, |_| ()).await
    }

    async fn configured(words: &[&str], change: impl FnOnce(&mut ContainerConfig)) -> Self {
        let node = Node::new().await;
        let leases = Leases::default();
        node.containers.enforce_leases(leases.clone());
        let volume = node.dir.path().join("volume");
        fs::create_dir(&volume).unwrap();
        fs::write(volume.join("count"), "").unwrap();
        rustix::fs::chmod(volume.join("count"), rustix::fs::Mode::from_raw_mode(0o666)).unwrap();
        let mount = ResolvedMount {
            kind: "volume",
            name: "data".into(),
            source: volume.clone(),
            target: "/v".into(),
            writable: true,
            propagation: String::new(),
        };
        let mut config = node.config(words);
        change(&mut config);
        let id = config.id;
        node.containers.create(NewContainer { config, image: node.image.clone(), mounts: vec![mount] }).await.unwrap();
        Self { node, id, volume, leases }
    }

    async fn new() -> Self {
        let world = Self::created(&["sh", "-c", COUNTER]).await;
        world.node.start(world.id).await;
        world.counts().await;
        world
    }

    fn count(&self) -> u64 {
        fs::metadata(self.volume.join("count")).unwrap().len()
    }

    async fn counts(&self) {
        let before = self.count();
        eventually_async("the container counts", async || self.count() > before).await;
    }

    fn is_frozen(&self) -> bool {
        let dir = self.node.cgroups().dir("freezer", &self.id.to_string()).unwrap();
        let has = |file, word| fs::read_to_string(dir.join(file)).is_ok_and(|text| text.contains(word));
        has("freezer.state", "FROZEN") || has("cgroup.events", "frozen 1")
    }

    /// The counter does not move during the whole life of another container.
    async fn stands_still(&self) {
        let before = self.count();
        self.node.sh("true").await;
        assert_eq!((self.count(), self.is_frozen()), (before, true));
    }

    async fn freeze(&self, at_most: Duration) -> Result<Frozen, ContainerError> {
        self.node.containers.freeze_writers(&["data".into()], at_most).await
    }

    async fn lease(&self, time: Duration) {
        self.leases.renew("data", boot_time() + time);
        self.leases.set_required("data", true);
        self.node.containers.send_leases("data").await.unwrap();
    }

    async fn expire(&self) {
        self.lease(Duration::from_millis(200)).await;
        eventually_async("the lease expires", async || self.is_frozen()).await;
    }

    async fn pause(&self, paused: bool) {
        self.node.containers.pause(self.id, paused).await.unwrap();
    }

    fn status(&self) -> ContainerStatus {
        self.node.containers.inspect(self.id).unwrap().state.status
    }

    fn children_of_shim(&self) -> usize {
        let parent = format!("PPid:\t{}\n", self.node.shim_of(self.id));
        let states = fs::read_dir("/proc").unwrap().flatten().flat_map(|p| fs::read_to_string(p.path().join("status")));
        states.filter(|status| status.contains(&parent)).count()
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_is_frozen_until_the_last_freeze_ends_and_an_exec_waits_for_that() {
    let w = World::new().await;
    let first = w.freeze(LONG).await.unwrap();
    let second = w.freeze(LONG).await.unwrap();
    let began = boot_time();
    let exec = ExecConfig { command: vec!["touch".into(), "/v/exec".into()], ..ExecConfig::default() };
    let thaw = async {
        w.stands_still().await;
        first.thaw().await.unwrap();
        w.stands_still().await;
        assert_eq!((w.status(), w.volume.join("exec").exists()), (ContainerStatus::Running, false));
        assert!(w.node.containers.was_frozen_since(w.id, began).await);
        drop(second);
    };
    let ((code, ..), ()) = within(async { tokio::join!(w.node.exec(w.id, exec), thaw) }).await;
    assert_eq!(code, 0);
    w.counts().await;
    assert!(!w.node.containers.was_frozen_since(w.id, boot_time()).await);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_shim_ends_a_freeze_at_its_time_and_the_thaw_then_fails() {
    let w = World::new().await;
    assert!(w.freeze(Duration::ZERO).await.is_err());
    // An overloaded machine may need longer to freeze it.
    let mut frozen = None;
    eventually_async("it freezes", async || {
        frozen = w.freeze(Duration::from_millis(500)).await.ok();
        frozen.is_some()
    })
    .await;
    w.node.containers.leave().await;
    w.counts().await;
    assert!(frozen.unwrap().thaw().await.is_err());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_stop_ends_a_freeze_and_runs_the_handler() {
    let w = World::new().await;
    let frozen = w.freeze(LONG).await.unwrap();
    within(w.node.containers.stop(w.id, None, Some(LONG))).await.unwrap();
    assert_eq!(w.node.wait(w.id).await, 7);
    assert!(frozen.thaw().await.is_err());
    w.freeze(LONG).await.unwrap().thaw().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn expiry_freezes_and_a_renewal_or_a_release_thaws() {
    let w = World::new().await;
    w.expire().await;
    w.stands_still().await;
    assert!(w.node.containers.inspect(w.id).unwrap().lacks_lease);
    w.leases.set_required("data", false);
    assert!(!w.node.containers.inspect(w.id).unwrap().lacks_lease);
    w.node.containers.send_leases("data").await.unwrap();
    w.counts().await;
    assert_eq!(w.children_of_shim(), 1, "a container without a lease has no guard");
    w.expire().await;
    w.lease(LONG).await;
    w.counts().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_start_needs_a_lease_which_a_restarted_daemon_does_not_shorten() {
    let mut w = World::created(&["sh", "-c", COUNTER]).await;
    w.leases.set_required("data", true);
    assert!(w.node.containers.start(w.id, Node::start_with()).await.is_err());
    assert_eq!(w.count(), 0);
    w.lease(LONG).await;
    w.node.start(w.id).await;
    w.node.reopen().await;
    w.leases = Leases::default();
    w.node.containers.enforce_leases(w.leases.clone());
    w.lease(Duration::ZERO).await;
    w.counts().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_without_its_lease_ends_without_running_again() {
    for (is_paused, is_stop) in [(false, true), (true, true), (false, false), (true, false)] {
        let w = World::new().await;
        w.expire().await;
        if is_paused {
            w.pause(true).await;
        }
        let count = w.count();
        if is_stop {
            within(w.node.containers.stop(w.id, None, Some(LONG))).await.unwrap();
        } else {
            w.node.containers.kill_volume_users("data").await.unwrap();
        }
        assert_eq!(w.status(), ContainerStatus::Exited);
        assert_eq!((w.node.wait(w.id).await, w.count(), w.volume.join("handled").exists()), (137, count, false));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pause_neither_ends_with_the_other_reasons_nor_ends_them() {
    let w = World::new().await;
    w.pause(true).await;
    w.freeze(LONG).await.unwrap().thaw().await.unwrap();
    w.stands_still().await;
    let frozen = w.freeze(LONG).await.unwrap();
    w.pause(false).await;
    w.stands_still().await;
    w.lease(Duration::ZERO).await;
    frozen.thaw().await.unwrap();
    w.pause(true).await;
    w.pause(false).await;
    w.stands_still().await;
    w.pause(true).await;
    w.lease(LONG).await;
    w.stands_still().await;
    w.pause(false).await;
    w.counts().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_leased_container_that_changed_its_user_dies_with_its_shim() {
    let w = World::created(&["su", "web", "-c", COUNTER]).await;
    w.lease(LONG).await;
    w.node.start(w.id).await;
    w.counts().await;
    w.node.containers.leave().await;
    kill_process(Pid::from_raw(w.node.shim_of(w.id)).unwrap(), Signal::KILL).unwrap();
    eventually_async("its processes end", async || w.node.cgroups().pids(&w.id.to_string()).is_empty()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_lease_ends_also_while_the_shim_hangs() {
    let w = World::new().await;
    let shim = Pid::from_raw(w.node.shim_of(w.id)).unwrap();
    w.lease(Duration::from_millis(500)).await;
    kill_process(shim, Signal::STOP).unwrap();
    eventually_async("the guard freezes the container", async || w.is_frozen()).await;
    kill_process(shim, Signal::CONT).unwrap();
    w.lease(LONG).await;
    w.counts().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn health_checks_of_a_frozen_container_do_not_count() {
    let interval = Duration::from_millis(10);
    let timeout = Duration::from_millis(50);
    let check = Healthcheck { test: vec!["CMD".into(), "true".into()], interval, timeout, ..Healthcheck::default() };
    let w = World::configured(&["sh", "-c", COUNTER], |config| config.spec.healthcheck = Some(check)).await;
    w.node.start(w.id).await;
    w.expire().await;
    let frozen_at = now();
    // Lasts for several health checks.
    assert_eq!(w.node.containers.probe(w.id, vec!["true".into()], timeout * 10).await.unwrap().exit_code, -1);
    let health = w.node.containers.health(w.id).unwrap();
    let has_new_result = || health.borrow().as_ref().unwrap().log.iter().any(|result| result.start > frozen_at);
    assert!(!has_new_result());
    w.lease(LONG).await;
    eventually_async("health checks count again", async || has_new_result()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_restart_by_the_policy_waits_for_the_thaw_and_the_lease() {
    let w = World::configured(&["sh", "-c", COUNTER], |config| config.restart = ContainerRestart::Always).await;
    w.node.start(w.id).await;
    let frozen = w.freeze(LONG).await.unwrap();
    kill_process(Pid::from_raw(w.node.shim_of(w.id)).unwrap(), Signal::KILL).unwrap();
    let waits = async || {
        eventually_async("it has ended", async || w.status() == ContainerStatus::Restarting).await;
        // Lasts longer than the policy's delay.
        w.node.sh("usleep 300000").await;
        assert_eq!(w.status(), ContainerStatus::Restarting);
    };
    waits().await;
    w.lease(Duration::ZERO).await;
    assert!(frozen.thaw().await.is_err());
    waits().await;
    w.lease(LONG).await;
    w.counts().await;
    w.node.containers.kill_volume_users("data").await.unwrap();
    assert_eq!(w.status(), ContainerStatus::Exited);
}
