//! The same random requests to skep and to Kubernetes' own API server. Answers, stored objects and watches must agree.
//!
//! `SKEP_SEEDS=FIRST..END` runs other sequences.

mod objects;
mod requests;
mod reviewer;
mod rollouts;
mod webhooks;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use skep_tests::chaos::Random;
use skep_tests::kubernetes::{Apiserver, Client, JSON, Server, Watch};
use skep_tests::{Lab, TIMEOUT, eventually};

use objects::Kind;
use requests::{Request, comparable, is_tolerated, is_wrong_twice};

const STEPS: usize = 60;
const KINDS_IN_A_SEQUENCE: usize = 3;

#[test]
#[ignore = "needs root"]
fn random_requests_have_the_same_results() {
    let lab = Lab::up(1, 0, &[Server::LAB_OPTION]);
    let (mut peer, servers) = beside(&lab);
    let kinds = objects::kinds();
    define(&servers, &objects::definition());
    peer.collect_garbage().unwrap();
    for_seeds(1, |seed| compare(&servers, &kinds, seed));
}

/// Starts Kubernetes. The lab's server is the first of the two.
fn beside(lab: &Lab) -> (Apiserver, [Server; 2]) {
    let peer = Apiserver::start(&std::env::temp_dir()).expect("Kubernetes starts");
    let servers = [Server::of_lab(lab, "m1").expect("m1 is a manager"), peer.server.clone()];
    eventually("the API answers", || servers[0].connect().map(drop));
    (peer, servers)
}

fn define(servers: &[Server; 2], widgets: &Value) {
    for server in servers {
        let mut client = server.connect().expect("the server runs");
        client
            .call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", JSON, widgets)
            .expect("it is valid");
        eventually("the kind is served", || client.get("/apis/example.com/v1/widgets").map(drop));
    }
}

fn for_seeds(threads: usize, compare: impl Fn(u64) -> anyhow::Result<()> + Sync) {
    let seeds = std::env::var("SKEP_SEEDS").unwrap_or("0..20".into());
    let range = seeds.split_once("..").and_then(|(first, end)| first.parse().ok().zip(end.parse::<u64>().ok()));
    let (first, end) = range.expect("SKEP_SEEDS is a range");
    let next = AtomicU64::new(first);
    let failures = AtomicU64::new(0);
    let work = || {
        for seed in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| *seed < end) {
            if let Err(error) = compare(seed) {
                eprintln!("seed {seed}: {error:#}\n");
                failures.fetch_add(1, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    assert_eq!(failures.into_inner(), 0, "sequences differ");
}

/// Connects, and creates a namespace.
fn enter(server: &Server, namespace: &str) -> anyhow::Result<Client> {
    let mut client = server.connect()?;
    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    client.call("POST", "/api/v1/namespaces", JSON, &object)?;
    Ok(client)
}

fn compare(servers: &[Server; 2], kinds: &[Kind], seed: u64) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let mut kinds: Vec<_> = kinds.iter().collect();
    let kinds = [(); KINDS_IN_A_SEQUENCE].map(|()| kinds.swap_remove(random.below(kinds.len() as u64) as usize));
    let namespace = format!("seed-{seed}");
    let mut ours = Side::new(&servers[0], &kinds, &namespace)?;
    let mut theirs = Side::new(&servers[1], &kinds, &namespace)?;
    let mut before = Value::Null;
    for step in 0..STEPS {
        let request = Request::random(&mut random, &kinds, &namespace);
        let context = || format!("step {step}, {request:?}\nbefore: {before}\n");
        let (answer, message) = request.send(&mut ours.client)?;
        let (expected, expected_message) = request.send(&mut theirs.client)?;
        if is_tolerated(&answer, &expected_message) {
            return Ok(());
        }
        if !is_wrong_twice(&answer, &expected) {
            same(&answer, &expected)
                .with_context(|| format!("{}skep: {message}\nKubernetes: {expected_message}\n", context()))?;
        }
        let expected = theirs.settled().with_context(context)?;
        same(&ours.settled().with_context(context)?, &expected)
            .with_context(|| format!("afterwards, {}", context()))?;
        before = expected;
    }
    same(&ours.watched()?, &theirs.watched()?).context("the watch")
}

/// Names the first place at which two values differ.
fn same(ours: &Value, theirs: &Value) -> anyhow::Result<()> {
    match (ours, theirs) {
        _ if ours == theirs => Ok(()),
        (Value::Object(a), Value::Object(b)) => {
            a.keys().chain(b.keys()).try_for_each(|key| same(&ours[key], &theirs[key]).context(key.clone()))?;
            bail!("only one of them has a null: skep has {ours}, Kubernetes {theirs}")
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().try_for_each(|(index, (a, b))| same(a, b).context(index))
        }
        _ => bail!("skep has {ours}, Kubernetes {theirs}"),
    }
}

/// One namespace of one server.
struct Side<'a> {
    client: Client,
    kinds: &'a [&'a Kind],
    namespace: &'a str,
    /// Of the first kind, whose objects have no owners: the collector may take other steps for dependents.
    watch: Watch,
}

impl<'a> Side<'a> {
    fn new(server: &Server, kinds: &'a [&'a Kind], namespace: &'a str) -> anyhow::Result<Self> {
        let mut client = enter(server, namespace)?;
        let collection = kinds[0].collection(namespace);
        let watch = server.watch(&collection, &client.version_of(&collection)?)?;
        Ok(Self { client, kinds, namespace, watch })
    }

    /// Waits until the garbage collector has nothing to do, and returns all objects.
    fn settled(&mut self) -> anyhow::Result<Value> {
        let began = Instant::now();
        loop {
            let objects = self.objects()?;
            // The lists are not of one moment.
            if !objects.values().any(|object| awaits_collector(object, &objects)) && objects == self.objects()? {
                return Ok(objects.into_iter().map(|(name, object)| (name, comparable(object))).collect());
            }
            if began.elapsed() > TIMEOUT {
                bail!("the collector does not finish: {}", json!(objects));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn objects(&mut self) -> anyhow::Result<BTreeMap<String, Value>> {
        let mut objects = BTreeMap::new();
        for kind in self.kinds {
            let path = format!("{}?fieldSelector=metadata.name!=kube-root-ca.crt", kind.collection(self.namespace));
            let list = self.client.get(&path)?;
            objects.extend(
                items(&list["items"]).iter().map(|item| (format!("{} {}", kind.name, name(item)), item.clone())),
            );
        }
        Ok(objects)
    }

    /// Returns the events of each object so far, without those that show no change.
    fn watched(&mut self) -> anyhow::Result<Value> {
        let kind = self.kinds[0];
        let mut last = kind.base.clone();
        last["apiVersion"] = json!(kind.version);
        last["kind"] = json!(kind.name);
        last["metadata"] = json!({"name": "last"});
        self.client.call("POST", &kind.collection(self.namespace), JSON, &last)?;
        let mut events: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        loop {
            let mut event: Value = serde_json::from_slice(self.watch.event()?)?;
            let object = event["object"].take();
            match name(&object).to_owned().as_str() {
                "last" => return Ok(json!(events)),
                "kube-root-ca.crt" => {}
                name => {
                    let shown = if event["type"] == "DELETED" { Value::Null } else { comparable(object) };
                    let known = events.entry(name.to_owned()).or_default();
                    if known.last().is_none_or(|last| last[1] != shown) {
                        known.push(json!([event["type"], shown]));
                    }
                }
            }
        }
    }
}

fn awaits_collector(object: &Value, all: &BTreeMap<String, Value>) -> bool {
    let is_deleted = |object: &Value| !object["metadata"]["deletionTimestamp"].is_null();
    let has = |object: &Value, finalizer: &str| items(&object["metadata"]["finalizers"]).contains(&finalizer.into());
    let owners = |object: &Value| items(&object["metadata"]["ownerReferences"]).to_vec();
    if is_deleted(object) {
        let blocks = |owner: &Value| owner["uid"] == object["metadata"]["uid"] && owner["blockOwnerDeletion"] == true;
        return has(object, "orphan")
            || has(object, "foregroundDeletion") && !all.values().flat_map(owners).any(|owner| blocks(&owner));
    }
    owners(object).iter().any(|reference| {
        let owner = all.values().find(|owner| owner["metadata"]["uid"] == reference["uid"]);
        owner.is_none_or(|owner| is_deleted(owner) && has(owner, "foregroundDeletion"))
    })
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}
