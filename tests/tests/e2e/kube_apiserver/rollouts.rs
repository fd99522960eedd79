//! Random rollouts beside Kubernetes' controller manager. The test decides which pods are ready: in the lab by a file
//! that their probe asks for, and in Kubernetes by writing their status. After each step both must have the same pods.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_tests::chaos::Random;
use skep_tests::kubernetes::{Client, JSON, MERGE_PATCH, Server};
use skep_tests::{Lab, TIMEOUT, images, shared_folder};

use super::{beside, enter, for_seeds, items, name};

const STEPS: usize = 10;
/// How long both must agree. Kubernetes orders ReplicaSets by their times of creation, which are whole seconds.
const QUIET: Duration = Duration::from_millis(1200);

#[test]
#[ignore = "needs root"]
fn random_rollouts_have_the_same_pods() {
    let lab = Lab::up(1, 2, &[Server::LAB_OPTION]);
    let ready = shared_folder();
    images::load_busybox(&lab);
    let (mut peer, servers) = beside(&lab);
    for node in lab.nodes() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}});
        peer.server.connect().unwrap().call("POST", "/api/v1/nodes", JSON, &node).unwrap();
    }
    peer.control("deployment,replicaset,statefulset,daemonset,serviceaccount").unwrap();
    for_seeds(10, |seed| compare(&servers, ready.path(), seed));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Deployment,
    StatefulSet,
    DaemonSet,
}

/// Pods are counted in the order of [`Side::pods`].
#[derive(Clone, Copy, Debug)]
enum RolloutStep {
    Release(u64),
    Toggle(usize),
    Delete(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pod {
    revision: u64,
    is_ready: bool,
}

fn compare(servers: &[Server; 2], ready: &Path, seed: u64) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let kind = *random.pick(&[Kind::Deployment, Kind::Deployment, Kind::StatefulSet, Kind::DaemonSet]);
    let settings = settings(kind, &mut random);
    let namespace = &format!("seed-{seed}");
    let side = |server, ready| enter(server, namespace).map(|client| Side { client, kind, namespace, ready });
    let mut sides = [side(&servers[0], Some(ready))?, side(&servers[1], None)?];
    for side in &mut sides {
        side.client.call("POST", &side.collection(), JSON, &workload(kind, settings.clone(), ready))?;
    }
    let mut history = vec![format!("{kind:?} {settings}")];
    let result = play(&mut sides, &settings, &mut random, &mut history);
    sides[0].client.call("DELETE", &format!("/api/v1/namespaces/{namespace}"), JSON, &Value::Null)?;
    result.with_context(|| history.join("\n"))
}

fn play(
    sides: &mut [Side<'_>; 2],
    settings: &Value,
    random: &mut Random,
    history: &mut Vec<String>,
) -> anyhow::Result<()> {
    let kind = sides[0].kind;
    let mut pods = agreed(sides)?;
    let mut revision = 1;
    let mut take = |step: RolloutStep, pods: &[Pod]| {
        history.push(format!("{pods:?}: {step:?}"));
        sides.iter_mut().try_for_each(|side| side.take(step))?;
        agreed(sides)
    };
    while let Some(pod) = pods.iter().position(|pod| !pod.is_ready) {
        pods = take(RolloutStep::Toggle(pod), &pods)?;
    }
    for _ in 0..STEPS {
        let mut steps = std::iter::repeat_with(|| match (random.below(8), random.below(pods.len() as u64) as usize) {
            (0, _) => RolloutStep::Release(revision + 1),
            (1..=3, _) if pods.iter().all(|pod| pod.revision == revision) => RolloutStep::Release(revision + 1),
            (1..=3, pod) => RolloutStep::Toggle(pods.iter().rposition(|pod| !pod.is_ready).unwrap_or(pod)),
            (4..=6, pod) => RolloutStep::Toggle(pod),
            (_, pod) => RolloutStep::Delete(pod),
        });
        let step =
            steps.find(|step| !is_known_to_differ(kind, settings, *step, &pods, revision)).expect("they never end");
        revision += u64::from(matches!(step, RolloutStep::Release(_)));
        pods = take(step, &pods)?;
    }
    Ok(())
}

/// The differences that docs/reference/kubernetes.md lists.
fn is_known_to_differ(kind: Kind, settings: &Value, step: RolloutStep, pods: &[Pod], revision: u64) -> bool {
    let partition = settings["updateStrategy"]["rollingUpdate"]["partition"].as_u64().unwrap_or(0) as usize;
    let awaits_update = |index: usize| {
        pods[index].revision != revision && index >= partition && settings["updateStrategy"]["type"] != "OnDelete"
    };
    match (kind, step) {
        // A ready member returns with the template that it had.
        (Kind::StatefulSet, RolloutStep::Delete(pod)) => awaits_update(pod) && pods[pod].is_ready,
        // An unready member is replaced when it is its turn.
        (Kind::StatefulSet, RolloutStep::Toggle(pod)) => (0..pods.len()).rfind(|pod| awaits_update(*pod)) == Some(pod),
        (Kind::StatefulSet, RolloutStep::Release(_)) => pods.last().is_some_and(|pod| !pod.is_ready),
        // Kubernetes takes the daemons of several earlier revisions in a random order.
        (Kind::DaemonSet, RolloutStep::Release(_)) => {
            pods.iter().filter(|pod| pod.is_ready).map(|pod| pod.revision).collect::<BTreeSet<_>>().len() > 1
        }
        _ => false,
    }
}

fn settings(kind: Kind, random: &mut Random) -> Value {
    let pace =
        |surge: Value, unavailable: Value| json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    let mut strategies =
        vec![json!({}), pace(0.into(), 2.into()), pace(1.into(), 0.into()), pace(0.into(), "50%".into())];
    match kind {
        Kind::Deployment => {
            strategies.extend([
                pace(2.into(), 1.into()),
                pace("100%".into(), "34%".into()),
                json!({"type": "Recreate"}),
            ]);
            json!({"replicas": 1 + random.below(4), "strategy": random.pick(&strategies)})
        }
        Kind::StatefulSet => {
            let strategies =
                [json!({}), json!({}), json!({"rollingUpdate": {"partition": 1}}), json!({"type": "OnDelete"})];
            json!({"replicas": 2 + random.below(2), "updateStrategy": random.pick(&strategies)})
        }
        Kind::DaemonSet => {
            strategies.push(json!({"type": "OnDelete"}));
            json!({"updateStrategy": random.pick(&strategies)})
        }
    }
}

fn workload(kind: Kind, mut spec: Value, ready: &Path) -> Value {
    let container = json!({"name": "main", "image": "busybox:test",
        "command": ["sh", "-c", "ln -s /ready/$POD /ok; exec httpd -f -h /"],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}],
        "readinessProbe": {"httpGet": {"port": 80, "path": "/ok"}, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1},
        "volumeMounts": [{"name": "ready", "mountPath": "/ready", "readOnly": true}]});
    spec["selector"] = json!({"matchLabels": {"app": "app"}});
    spec["template"] = json!({"metadata": {"labels": {"app": "app", "revision": "1"}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0, "tolerations": [{"operator": "Exists"}],
            "volumes": [{"name": "ready", "hostPath": {"path": ready}}]}});
    json!({"apiVersion": "apps/v1", "kind": format!("{kind:?}"), "metadata": {"name": "app"}, "spec": spec})
}

/// Waits until both have had the same pods and the same status for a while.
fn agreed([ours, theirs]: &mut [Side<'_>; 2]) -> anyhow::Result<Vec<Pod>> {
    let began = Instant::now();
    let mut before = None;
    loop {
        std::thread::sleep(if before.is_some() { QUIET } else { QUIET / 3 });
        let found = ours.picture()?;
        let expected = theirs.picture()?;
        if found == expected && before.as_ref() == Some(&expected) {
            return Ok(expected.0);
        }
        ensure!(began.elapsed() < TIMEOUT, "\nskep has {found:?},\nKubernetes {expected:?}");
        // Until its successor starts, skep may still keep a member.
        let have_started = ours.pods()?.iter().all(|pod| pod["status"]["phase"] == "Running");
        before = (found == expected && have_started && !expected.0.is_empty()).then_some(expected);
    }
}

/// One namespace of one server.
struct Side<'a> {
    client: Client,
    kind: Kind,
    namespace: &'a str,
    /// In the lab, the folder with a file for each ready pod.
    ready: Option<&'a Path>,
}

impl Side<'_> {
    fn collection(&self) -> String {
        format!("/apis/apps/v1/namespaces/{}/{:?}s", self.namespace, self.kind).to_lowercase()
    }

    /// The pods, and the numbers that `kubectl rollout status` reads.
    fn picture(&mut self) -> anyhow::Result<(Vec<Pod>, [u64; 3])> {
        let counts = match self.kind {
            Kind::Deployment => ["observedGeneration", "updatedReplicas", "availableReplicas"],
            Kind::StatefulSet => ["observedGeneration", "updatedReplicas", "readyReplicas"],
            Kind::DaemonSet => ["observedGeneration", "updatedNumberScheduled", "numberAvailable"],
        };
        let status = self.client.get(&format!("{}/app", self.collection()))?["status"].take();
        Ok((self.pods()?.iter().map(summary).collect(), counts.map(|count| status[count].as_u64().unwrap_or(0))))
    }

    /// Members by their names. Other pods by their states, with the daemons of one node together.
    fn pods(&mut self) -> anyhow::Result<Vec<Value>> {
        const NODE: &str = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
        let mut groups = BTreeMap::<String, Vec<Value>>::new();
        for pod in items(&self.client.get(&format!("/api/v1/namespaces/{}/pods", self.namespace))?["items"]) {
            let node = if self.kind == Kind::DaemonSet {
                pod["spec"].get("nodeName").or(pod["spec"].pointer(NODE))
            } else {
                None
            };
            groups.entry(node.map_or(name(pod).to_owned(), Value::to_string)).or_default().push(pod.clone());
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        if self.kind != Kind::StatefulSet {
            groups.iter_mut().for_each(|group| group.sort_by_key(summary));
            groups.sort_by_key(|group| group.iter().map(summary).collect::<Vec<_>>());
        }
        Ok(groups.concat())
    }

    fn take(&mut self, step: RolloutStep) -> anyhow::Result<()> {
        let pods = self.pods()?;
        let pod = |index: usize| pods.get(index).context("a pod has vanished");
        match step {
            RolloutStep::Release(revision) => {
                let patch = json!({"spec": {"template": {"metadata": {"labels": {"revision": revision.to_string()}}}}});
                self.client.call("PATCH", &format!("{}/app", self.collection()), MERGE_PATCH, &patch).map(drop)
            }
            RolloutStep::Toggle(index) => self.toggle(pod(index)?),
            RolloutStep::Delete(index) => {
                self.client.call("DELETE", &self.path(pod(index)?), JSON, &Value::Null).map(drop)
            }
        }
    }

    fn path(&self, pod: &Value) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", self.namespace, name(pod))
    }

    fn toggle(&mut self, pod: &Value) -> anyhow::Result<()> {
        let was_ready = summary(pod).is_ready;
        if let Some(folder) = self.ready {
            let file = folder.join(pod["metadata"]["uid"].as_str().context("a pod has a uid")?);
            return Ok(if was_ready { std::fs::remove_file(file) } else { std::fs::write(file, "") }?);
        }
        let ready = json!({"type": "Ready", "status": if was_ready { "False" } else { "True" },
            "lastTransitionTime": pod["metadata"]["creationTimestamp"]});
        let status = json!({"status": {"phase": "Running", "conditions": [ready]}});
        self.client.call("PATCH", &format!("{}/status", self.path(pod)), MERGE_PATCH, &status).map(drop)
    }
}

fn summary(pod: &Value) -> Pod {
    Pod {
        revision: pod["metadata"]["labels"]["revision"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0),
        is_ready: items(&pod["status"]["conditions"]).iter().any(|is| is["type"] == "Ready" && is["status"] == "True"),
    }
}
