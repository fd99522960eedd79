//! 10,000 custom objects under 100 watchers, in one manager and in kube-apiserver with etcd.
//!
//! `tests/scripts/bench-objects` runs it. Both flush each write, to the same disk.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_tests::kubernetes::{Apiserver, Client, JSON, MERGE_PATCH, Server, Watch};
use skep_tests::{Lab, eventually};

const OBJECTS: usize = 10_000;
const WATCHERS: usize = 100;
const WRITERS: usize = 16;
const COLLECTION: &str = "/apis/example.com/v1/namespaces/default/widgets";

fn main() -> anyhow::Result<()> {
    let parent = std::env::var_os("TMPDIR").unwrap_or("/var/tmp".into());
    println!(
        "| | creations a second | status patches a second | list of all | memory | peak |\n|---|---|---|---|---|---|"
    );
    {
        let mut lab = Lab::up_below(Path::new(&parent), 1, 0, &[Server::LAB_OPTION]);
        measure("skep", &Server::of_lab(&lab, "m1")?, &[lab.pid("m1")])?;
    }
    let peer = Apiserver::start(Path::new(&parent))?;
    measure("kube-apiserver and etcd", &peer.server, &peer.pids())
}

fn measure(name: &str, server: &Server, pids: &[u64]) -> anyhow::Result<()> {
    eventually("the API answers", || server.connect().map(drop));
    let mut client = server.connect()?;
    client.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", JSON, &definition())?;
    eventually("the kind is served", || client.get(COLLECTION).map(drop));

    let creations = rate(server, |client, number| {
        let spec = json!({"size": number, "note": "x".repeat(200)});
        let metadata = json!({"name": format!("w{number}"), "labels": {"app": "bench"}});
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": spec});
        client.call("POST", COLLECTION, JSON, &widget)
    })?;
    let patches = rate(server, |client, number| {
        client.call("PATCH", &format!("{COLLECTION}/w{number}/status"), MERGE_PATCH, &json!({"status": {"seen": 1}}))
    })?;
    let mut client = server.connect()?;
    let began = Instant::now();
    let list = client.ask("GET", COLLECTION, JSON, &Value::Null)?;
    let listing = began.elapsed().as_secs_f64();
    ensure!(list.json()?["items"].as_array().map(Vec::len) == Some(OBJECTS), "the list lacks objects");
    // Both give memory back after a moment.
    std::thread::sleep(Duration::from_secs(10));
    let now = mebibytes(pids, "VmRSS:")?;
    let peak = mebibytes(pids, "VmHWM:")?;
    println!("| {name} | {creations:.0} | {patches:.0} | {listing:.2} s | {now} MiB | {peak} MiB |");
    Ok(())
}

/// Writes each object once. The time ends when every watcher has seen every write.
fn rate(server: &Server, write: impl Fn(&mut Client, usize) -> anyhow::Result<Value> + Sync) -> anyhow::Result<f64> {
    // Otherwise the watches could begin with the last writes of the round before.
    let mut client = server.connect()?;
    let mark = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "round-"}});
    client.call("POST", "/api/v1/namespaces/default/configmaps", JSON, &mark)?;
    let version = client.version_of(COLLECTION)?;
    let watches = (0..WATCHERS).map(|_| server.watch(COLLECTION, &version)).collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    let write = &write;
    let version = &version;
    std::thread::scope(|scope| {
        let watchers = watches.into_iter().map(|watch| scope.spawn(move || follow(server, watch, version)));
        let writers = (0..WRITERS).map(|first| {
            scope.spawn(move || {
                let mut client = server.connect()?;
                (first..OBJECTS).step_by(WRITERS).try_for_each(|number| write(&mut client, number).map(drop))
            })
        });
        let threads: Vec<_> = watchers.chain(writers).collect();
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a client has panicked")?)
    })?;
    Ok(f64::from(u32::try_from(OBJECTS)?) / began.elapsed().as_secs_f64())
}

/// Returns when each object has had an event. Both servers end a watch that lags, and its client resumes.
fn follow(server: &Server, mut watch: Watch, from: &str) -> anyhow::Result<()> {
    let mut seen = HashSet::new();
    let mut version = from.to_owned();
    while seen.len() < OBJECTS {
        let Ok(event) = watch.event() else {
            watch = server.watch(COLLECTION, &version)?;
            continue;
        };
        // Parsing all of it would measure this client.
        let event = str::from_utf8(event)?;
        let field = |key: &str| event.split_once(key).and_then(|(_, rest)| Some(rest.split_once('"')?.0));
        let (name, own) =
            field(r#""name":"w"#).zip(field(r#""resourceVersion":""#)).with_context(|| event.to_owned())?;
        seen.insert(name.parse::<usize>()?);
        own.clone_into(&mut version);
    }
    Ok(())
}

/// The sum of a line of `/proc/PID/status`.
fn mebibytes(pids: &[u64], field: &str) -> anyhow::Result<u64> {
    let mut kibibytes = 0;
    for pid in pids {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let value = status.lines().find_map(|line| line.strip_prefix(field)).context("no such line")?;
        kibibytes += value.trim_end_matches("kB").trim().parse::<u64>()?;
    }
    Ok(kibibytes / 1024)
}

fn definition() -> Value {
    let spec = json!({"type": "object", "required": ["size"], "x-kubernetes-validations": [{"rule": "self.size >= 0"}],
        "properties": {"size": {"type": "integer"}, "note": {"type": "string"}, "color": {"type": "string", "default": "red"}}});
    let status = json!({"type": "object", "properties": {"seen": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema}}]}})
}
