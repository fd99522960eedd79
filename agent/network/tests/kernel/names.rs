//! DNS in containers while the view changes, and while `skep net` or the daemon fails.
#![expect(clippy::unwrap_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use skep_network::dns::patch::{NamePatch, ZonePatch, ZonesPatch};
use skep_network::dns::zone::{Zone, ZoneKey, Zones};
use skep_network::netd::{Client, ClientConfig};
use skep_network::{NodeIdentity, NodeNetwork, SandboxDns, SandboxId};
use skep_proto::model::view::{EndpointAddress, EndpointView};
use skep_proto::model::{NetworkId, NodeId, ServiceId, TaskId};
use skep_test_support::programs;

use crate::world::{self, World, eventually, within};

/// `skep net` in the namespace of a node; the process is killed when the value is dropped.
struct Netd {
    dir: tempfile::TempDir,
    exe: PathBuf,
}

impl Netd {
    fn new(netns: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = programs::netd();
        let exe = dir.path().join("netd-in-node");
        let text = format!("#!/bin/sh\nexec nsenter --net={} {} \"$@\"\n", netns.display(), program.display());
        fs::write(&exe, text).unwrap();
        fs::set_permissions(&exe, fs::Permissions::from_mode(0o755)).unwrap();
        Self { dir, exe }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("netd").join(name)
    }

    async fn client(&self) -> Arc<Client> {
        let config = ClientConfig::new(self.dir.path().join("netd"), &self.exe);
        Arc::new(Client::start(config).await.unwrap())
    }

    /// Starts the process directly, without a daemon.
    fn start(&self) -> Child {
        let dir = self.path("");
        let log = fs::File::create(self.dir.path().join("log")).unwrap();
        let mut command = Command::new(&self.exe);
        command.arg("net").arg("--dir").arg(dir).stdout(log.try_clone().unwrap()).stderr(log);
        command.spawn().unwrap()
    }

    fn processes(&self) -> Vec<i32> {
        let dir = self.dir.path().to_str().unwrap();
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let is_ours = |pid: &i32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&words).contains(dir)
        };
        pids.filter(is_ours).collect()
    }

    fn kill(&self) {
        for pid in self.processes() {
            let pid = rustix::process::Pid::from_raw(pid).unwrap();
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }
}

impl Drop for Netd {
    fn drop(&mut self) {
        // A new process may have been starting.
        while !self.processes().is_empty() {
            self.kill();
        }
    }
}

/// The addresses of a name; `None` if there is no reply.
fn ask(netns: &Path, port: u16, name: &str) -> Option<BTreeSet<IpAddr>> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_str(&format!("{name}.")).unwrap(), RecordType::A));
    let question = message.to_vec().unwrap();
    let answer = within(netns, move || {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket.connect(SocketAddr::from(([127, 0, 0, 11], port))).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.send(&question).ok()?;
        let mut buffer = [0; 4096];
        let length = socket.recv(&mut buffer).ok()?;
        Some(Message::from_vec(&buffer[..length]).unwrap())
    });
    let answer = answer.join().unwrap()?;
    Some(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

fn answers(netns: &Path, name: &str, lasts: &[u8]) -> bool {
    let wanted = lasts.iter().map(|last| IpAddr::from([10, 0, 1, *last])).collect();
    ask(netns, 53, name) == Some(wanted)
}

/// A task on another node.
fn elsewhere(number: u8, service: ServiceId, network: NetworkId) -> EndpointView {
    let address = format!("10.0.1.{number}/24").parse().unwrap();
    EndpointView {
        task: TaskId(number.into()),
        service: Some(service),
        node: NodeId(9),
        name: format!("task{number}"),
        addresses: vec![EndpointAddress { network, address, aliases: Vec::new(), names: Vec::new() }],
        mesh: None,
        serving: true,
        is_canary: false,
        is_starting: false,
        spec_version: 0,
    }
}

fn start(w: &World, netd: &Arc<Client>) -> NodeNetwork {
    let node = &w.nodes[0];
    let identity = NodeIdentity { node: Some(node.id), data_path: vec![IpAddr::V4(node.address)] };
    let config = node.config.clone();
    let netd = netd.clone();
    within(&node.netns, move || NodeNetwork::start(config, identity, netd)).join().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn names_follow_the_view_and_survive_failures_of_daemon_and_name_server() {
    // Dropped last, because the client would start the process again.
    let netd;
    let mut w = World::new(1);
    netd = Netd::new(&w.nodes[0].netns);
    let client = netd.client().await;
    w.nodes[0].network = start(&w, &client);
    let net = w.plain_network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[]);
    for number in 20..22 {
        w.view.endpoints.insert(TaskId(number.into()), elsewhere(number, service, net));
    }
    w.apply().await;
    let inside = w.task(1, 0, None, net, "10.0.1.10/24").await.netns;
    w.apply().await;
    assert!(answers(&inside, "service1", &[200]) && answers(&inside, "tasks.service1", &[20, 21]));

    // Differences are appended, and the existing record stays unchanged.
    let step = |w: &mut World, old: u8, new: u8| {
        w.view.endpoints.remove(&TaskId(old.into()));
        w.view.endpoints.insert(TaskId(new.into()), elsewhere(new, service, net));
    };
    let record = || fs::read(netd.path("zones")).unwrap();
    let whole = record();
    step(&mut w, 20, 22);
    w.apply().await;
    assert!(answers(&inside, "tasks.service1", &[21, 22]) && answers(&inside, "task20.net1", &[]));
    assert_eq!(record(), whole);

    // The process dies between two changes, and continues from its records without any call from the daemon.
    netd.kill();
    eventually("names after a crash", || answers(&inside, "tasks.service1", &[21, 22]));
    assert!(answers(&inside, "task22", &[22]) && answers(&inside, "task20.net1", &[]));
    client.process_id().await.unwrap();
    let whole = record();
    step(&mut w, 21, 23);
    w.apply().await;
    assert!(answers(&inside, "tasks.service1", &[22, 23]));
    assert_eq!(record(), whole, "the process had the revision that the patch is based on");

    // Without a daemon.
    w.restart(0);
    eventually("the end of the daemon", || Arc::strong_count(&client) == 1);
    drop(client);
    netd.kill();
    eventually("the end of the process", || netd.processes().is_empty());
    assert_eq!(ask(&inside, 53, "service1"), None);
    let mut by_hand = netd.start();
    eventually("names without a daemon", || answers(&inside, "tasks.service1", &[22, 23]));

    // A new daemon sends the missed changes.
    let client = netd.client().await;
    w.nodes[0].network = start(&w, &client);
    // Calls before the first view must not remove names.
    w.nodes[0].network.create_bridge(world::bridge("mine", None, false)).await.unwrap();
    assert!(answers(&inside, "tasks.service1", &[22, 23]));
    step(&mut w, 22, 24);
    w.apply().await;
    assert!(answers(&inside, "tasks.service1", &[23, 24]) && answers(&inside, "service1", &[200]));

    // The process loses its records. Applying the same view again restores them.
    for name in ["zones", "zones.journal"] {
        fs::remove_file(netd.path(name)).unwrap();
    }
    netd.kill();
    by_hand.wait().unwrap();
    eventually("a process without names", || ask(&inside, 53, "tasks.service1").is_some_and(|found| found.is_empty()));
    w.apply().await;
    assert!(answers(&inside, "tasks.service1", &[23, 24]) && answers(&inside, "service1", &[200]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn zones_are_sent_in_full_once_and_again_after_they_were_lost() {
    let mut w = World::new(1);
    let net = w.plain_network(1);
    let service = w.service(1, net, "10.0.1.200/24", &[]);
    w.apply().await;
    let netd = w.nodes[0].netd.clone();
    assert_eq!(netd.zone_calls(), (1, 0));
    let has = |lasts: &[u8]| {
        let wanted: Vec<Ipv4Addr> = lasts.iter().map(|last| Ipv4Addr::new(10, 0, 1, *last)).collect();
        let zones = netd.zones();
        zones.get(&ZoneKey::Overlay(net)).and_then(|zone| zone.resolve("tasks.service1")).map(|known| known.v4.to_vec())
            == Some(wanted)
    };
    for number in 20..25 {
        w.view.endpoints.insert(TaskId(number.into()), elsewhere(number, service, net));
        w.apply().await;
    }
    assert!(has(&[20, 21, 22, 23, 24]));
    assert_eq!(netd.zone_calls(), (1, 5));
    // A change that does not affect any name.
    w.view.endpoints.get_mut(&TaskId(20)).unwrap().node = NodeId(8);
    w.apply().await;
    assert_eq!(netd.zone_calls(), (1, 5));
    // A bridge and a sandbox on this node.
    w.nodes[0].network.create_bridge(world::bridge("mine", None, false)).await.unwrap();
    w.task(1, 0, Some(service), net, "10.0.1.10/24").await;
    assert_eq!(netd.zone_calls(), (1, 6));
    assert_eq!(netd.zones()[&ZoneKey::Bridge("mine".into())], Zone::new("mine"));

    netd.forget_zones();
    w.view.endpoints.remove(&TaskId(20));
    w.apply().await;
    assert!(has(&[10, 21, 22, 23, 24]));
    // First all zones without the removed task, then the new one.
    assert_eq!(netd.zone_calls(), (2, 7));
    // Applying the same view again detects lost zones.
    netd.forget_zones();
    w.apply().await;
    assert!(has(&[10, 21, 22, 23, 24]));
    assert_eq!(netd.zone_calls(), (3, 7));
    w.apply().await;
    assert_eq!(netd.zone_calls(), (3, 8));
}

fn address(number: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + number).into()
}

/// A patch that changes the address of the name.
fn patch(number: u32) -> ZonesPatch {
    let names = NamePatch { known: true, gone: vec![address(number - 1)], new: vec![address(number)] };
    let names = BTreeMap::from([("web".to_owned(), names)]);
    let there = ZonePatch::Update { network: "back".into(), names, pointers: BTreeMap::new() };
    ZonesPatch(BTreeMap::from([(ZoneKey::Bridge("back".into()), there)]))
}

/// Has a process serve the name in the node's namespace; returns the port.
async fn serve(w: &World, client: &Client) -> u16 {
    let key = ZoneKey::Bridge("back".into());
    let mut zone = Zone::new("back");
    zone.add("web", address(0));
    client.put_zones(Zones::from([(key.clone(), zone)])).await.unwrap();
    let id = SandboxId::new("one").unwrap();
    let sandbox = SandboxDns { id, netns: w.nodes[0].netns.clone(), zones: vec![key], servers: Vec::new() };
    client.put_sandbox(sandbox).await.unwrap().udp
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "needs root"]
async fn no_patch_is_lost_during_a_handover_between_processes() {
    let w = World::new(1);
    let netd = Netd::new(&w.nodes[0].netns);
    let client = netd.client().await;
    let port = serve(&w, &client).await;
    let mut number = 0;
    for _ in 0..8 {
        let replacing = client.clone();
        let taking_over = tokio::spawn(async move { replacing.replace().await.unwrap() });
        let mut has_ended = false;
        // Patches are sent during each handover, and one after it.
        while !has_ended {
            has_ended = taking_over.is_finished();
            number += 1;
            assert!(client.patch_zones(patch(number)).await.unwrap(), "patch {number} was not applied");
            // The old process may still answer.
            eventually("the change", || ask(&w.nodes[0].netns, port, "web") == Some([address(number)].into()));
        }
        taking_over.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "needs root"]
async fn every_acknowledged_patch_survives_a_crash() {
    let w = World::new(1);
    let netd = Netd::new(&w.nodes[0].netns);
    let client = netd.client().await;
    let port = serve(&w, &client).await;
    for number in 1..=10 {
        assert!(client.patch_zones(patch(number)).await.unwrap(), "patch {number} was not applied");
        netd.kill();
        eventually("the change", || ask(&w.nodes[0].netns, port, "web") == Some([address(number)].into()));
    }
}
