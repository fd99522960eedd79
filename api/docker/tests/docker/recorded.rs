//! Replays exchanges between the docker CLI and dockerd 20.10 (API 1.41) that were recorded.
//!
//! Status, content type and JSON are compared. Recorded ids are replaced by the present ones; times, versions and
//! addresses must exist but may differ. [`INTENDED`] lists intended differences with reasons.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use serde_json::Value;
use skep_proto::model::container::Driver;
use skep_proto::model::secret::SecretData;
use skep_proto::model::*;
use tower::ServiceExt;

use crate::fake::World;

/// Intended differences: the end of a value's path, below its reason.
const INTENDED: [&str; 10] = [
    // dockerd fills it in later, and only for a service with a network
    ".Endpoint.Spec",
    // the routing mesh needs none
    ".Endpoint.VirtualIPs",
    // skep always shows the pool; dockerd does unless the request to init had an empty list
    ".DefaultAddrPool",
    // skep uses 2 s, to detect a lost node within 6 s
    ".Dispatcher.HeartbeatPeriod",
    // the exchanges that rotate the root are not replayed
    ".CAConfig.ForceRotate",
    // unset fields are not null, and those that skep lacks are absent
    ".Privileges",
    // skep shows the default of 5 s when none is given
    ".RollbackConfig.Monitor",
    // as above
    ".UpdateConfig.Monitor",
    // the progress of an update depends on time
    ".UpdateStatus",
    // skep numbers iterations by the version of the spec
    ".JobStatus.JobIteration.Index",
];

/// Values that must only have the recorded type.
const VOLATILE: [&str; 17] = [
    "ID",
    "Id",
    "Index",
    "CreatedAt",
    "UpdatedAt",
    "Created",
    "NetworkID",
    "Subnet",
    "Gateway",
    "Timestamp",
    "vxlanid_list",
    "Addr",
    "RunningTasks",
    "StartedAt",
    "CompletedAt",
    "LastExecution",
    "DesiredTasks",
];

/// Answers about the daemon itself: only their keys are compared.
const OWN_VALUES: [&str; 2] = ["/info", "/version"];
/// Keys that are names of dockerd's parts.
const PARTS_OF_DOCKERD: [&str; 4] =
    ["io.containerd.runc.v2", "io.containerd.runtime.v1.linux", "127.0.0.1:5055", "GoVersion"];

type Difference = String;

struct Replay {
    router: Router,
    /// Recorded ids with the present ones.
    ids: BTreeMap<String, String>,
    compared: usize,
    differences: Vec<Difference>,
}

struct Answer {
    status: u16,
    content_type: String,
    body: Vec<u8>,
}

impl Replay {
    fn of(world: &Arc<World>) -> Self {
        Self { router: world.router(), ids: BTreeMap::new(), compared: 0, differences: Vec::new() }
    }

    fn translate(&self, text: &str) -> String {
        self.ids.iter().fold(text.to_owned(), |text, (theirs, ours)| text.replace(theirs, ours))
    }

    async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Answer {
        let client = ("user-agent", "Docker-Client/20.10.24+dfsg1 (linux)");
        let mut request = http::Request::builder().method(method).uri(path).header(client.0, client.1);
        let body = match body {
            Some(json) => {
                request = request.header("content-type", "application/json");
                Body::from(self.translate(&json.to_string()))
            }
            None => Body::empty(),
        };
        let response = self.router.clone().oneshot(request.body(body).unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let content_type = response.headers().get("content-type").map_or("", |v| v.to_str().unwrap()).to_owned();
        let body = axum::body::to_bytes(response.into_body(), 1 << 24).await.unwrap().to_vec();
        Answer { status, content_type, body }
    }

    /// Replaces the version in an update by the object's current one.
    async fn at_current_version(&self, path: &str) -> String {
        let Some((object, query)) = path.split_once("/update?") else { return path.to_owned() };
        let body = self.send("GET", object, None).await.body;
        let current: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
        let version = current["Version"]["Index"].as_u64().unwrap_or(0);
        let query: Vec<_> = query
            .split('&')
            .map(|p| if p.starts_with("version=") { format!("version={version}") } else { p.to_owned() })
            .collect();
        format!("{object}/update?{}", query.join("&"))
    }

    async fn exchange(&mut self, command: &str, recorded: &Value) {
        let method = recorded["method"].as_str().unwrap();
        let path = recorded["path"].as_str().unwrap();
        let path = self.at_current_version(&self.translate(path)).await;
        let body = recorded["req_body"].get("json");
        let Answer { status, content_type: kind, body: bytes } = self.send(method, &path, body).await;
        let at = format!("{command:.40} | {method} {path:.90}");
        self.compared += 1;
        if recorded["status"].as_u64() != Some(status.into()) {
            let text = String::from_utf8_lossy(&bytes);
            self.differences.push(format!("{at}: {} was recorded, not {status} {text:.200}", recorded["status"]));
            return;
        }
        if let Some(theirs) = recorded["resp_headers"]["Content-Type"].as_str()
            && theirs != kind
        {
            self.differences.push(format!("{at}: content type {theirs} was recorded, not {kind}"));
        }
        let Some(theirs) = recorded["resp_body"].get("json") else { return };
        let ours: Value = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
        self.learn(theirs, &ours);
        let mut found = Vec::new();
        let tasks = path.contains("/tasks");
        if OWN_VALUES.iter().any(|own| path.ends_with(own)) {
            compare_keys("", theirs, &ours, &mut found);
        } else if let (true, Some(theirs)) = (path.contains("/tasks"), self.translated(theirs).as_array()) {
            compare_tasks(theirs, &ours, &mut found);
        } else {
            compare("", &self.translated(theirs), &ours, tasks, &mut found);
        }
        self.differences.extend(found.into_iter().map(|d| format!("{at}: {d}")));
    }

    fn translated(&self, value: &Value) -> Value {
        serde_json::from_str(&self.translate(&value.to_string())).unwrap()
    }

    /// Pairs the ids in a recorded answer with those in the present one.
    fn learn(&mut self, theirs: &Value, ours: &Value) {
        match (theirs, ours) {
            (Value::Object(a), Value::Object(b)) => {
                for (key, theirs) in a {
                    let Some(ours) = b.get(key) else { continue };
                    if let (true, Some(x), Some(y)) =
                        (["ID", "Id"].contains(&key.as_str()), theirs.as_str(), ours.as_str())
                        && x.len() >= 25
                    {
                        self.ids.insert(x.to_owned(), y.to_owned());
                    }
                    self.learn(theirs, ours);
                }
            }
            (Value::Array(a), Value::Array(b)) => {
                for theirs in a {
                    if let Some(ours) = b.iter().find(|o| name(o).is_some() && name(o) == name(theirs)) {
                        self.learn(theirs, ours);
                    }
                }
            }
            // The answer to `swarm init`.
            (Value::String(x), Value::String(y)) if x.len() == 25 && y.len() == 25 && !self.ids.contains_key(x) => {
                self.ids.insert(x.clone(), y.clone());
            }
            _ => {}
        }
    }
}

/// The name of an object in a list.
fn name(object: &Value) -> Option<&str> {
    object["Spec"]["Name"]
        .as_str()
        .or_else(|| object["Name"].as_str())
        .or_else(|| object["Description"]["Hostname"].as_str())
}

/// Compares the keys of each service's tasks. Fake tasks run at once; the recorded ones were still starting.
fn compare_tasks(theirs: &[Value], ours: &Value, found: &mut Vec<Difference>) {
    let progress_keys = ["Spec", "NodeID", "NetworksAttachments", "Status"];
    let shape = |task: &Value| -> Value {
        let mut shape = task.clone();
        if let Some(map) = shape.as_object_mut() {
            map.retain(|key, _| !progress_keys.contains(&key.as_str()));
        }
        shape
    };
    for task in theirs {
        let same = |other: &&Value| other["ServiceID"] == task["ServiceID"] && other["Slot"] == task["Slot"];
        if let Some(other) = ours.as_array().and_then(|list| list.iter().find(same)) {
            compare_keys("[]", &shape(task), &shape(other), found);
            for key in ["Timestamp", "State", "Message", "PortStatus"] {
                if other["Status"][key].is_null() {
                    found.push(format!("[].Status.{key} is missing"));
                }
            }
        }
    }
}

/// Compares keys and ignores values.
fn compare_keys(path: &str, theirs: &Value, ours: &Value, found: &mut Vec<Difference>) {
    let (Value::Object(a), Value::Object(b)) = (theirs, ours) else { return };
    for (key, theirs) in a {
        let at = format!("{path}.{key}");
        match b.get(key) {
            Some(ours) => compare_keys(&at, theirs, ours, found),
            None if PARTS_OF_DOCKERD.contains(&key.as_str()) || INTENDED.iter().any(|end| at.ends_with(end)) => {}
            None => found.push(format!("{at} is missing, it was recorded as {theirs:.80}")),
        }
    }
    for key in b.keys().filter(|key| !a.contains_key(*key)) {
        found.push(format!("{path}.{key} was not recorded: {:.80}", b[key]));
    }
}

fn compare(path: &str, theirs: &Value, ours: &Value, tasks: bool, found: &mut Vec<Difference>) {
    let leaf = path.rsplit('.').next().unwrap_or("");
    if INTENDED.iter().any(|end| path.ends_with(end)) {
        return;
    }
    // Recorded after dockerd rolled the service back by itself. Fake tasks do not fail.
    if theirs["UpdateStatus"]["State"].as_str().is_some_and(|s| s.starts_with("rollback")) {
        return;
    }
    match (theirs, ours) {
        (Value::Array(a), Value::Array(b))
            if leaf == "NetworksDeleted" && a.len() == b.len() && a.iter().all(|name| b.contains(name)) => {}
        (Value::Object(a), Value::Object(b)) => {
            for (key, theirs) in a {
                // The routing mesh is no VXLAN with a subnet of its own.
                if ["Options", "IPAM"].contains(&key.as_str()) && a.get("Ingress") == Some(&Value::Bool(true)) {
                    continue;
                }
                // Fake tasks run at once; the recorded ones were still starting.
                if tasks && ["Status", "NodeID", "NetworksAttachments", "DesiredState"].contains(&key.as_str()) {
                    continue;
                }
                match b.get(key) {
                    Some(ours) => compare(&format!("{path}.{key}"), theirs, ours, tasks, found),
                    None if INTENDED.iter().any(|end| format!("{path}.{key}").ends_with(end)) => {}
                    None => found.push(format!("{path}.{key} is missing, it was recorded as {theirs:.80}")),
                }
            }
            for key in b.keys().filter(|key| !a.contains_key(*key)) {
                let at = format!("{path}.{key}");
                let running = tasks && ["NodeID"].contains(&key.as_str());
                if !running && !INTENDED.iter().any(|end| at.ends_with(end)) {
                    found.push(format!("{at} was not recorded: {:.80}", b[key]));
                }
            }
        }
        (Value::Array(a), Value::Array(b)) => {
            let cut = a.iter().any(|v| v.as_str().is_some_and(|s| s.starts_with("... ")));
            if !cut && a.len() != b.len() && !tasks {
                found.push(format!("{path} has {} elements, {} were recorded", b.len(), a.len()));
            }
            for (i, theirs) in a.iter().enumerate() {
                let ours = match name(theirs) {
                    Some(_) => b.iter().find(|o| name(o) == name(theirs)),
                    None => b.get(i),
                };
                if theirs.as_str().is_some_and(|s| s.starts_with("... ")) {
                    continue;
                }
                match ours {
                    Some(ours) => compare(&format!("{path}[]"), theirs, ours, tasks, found),
                    None if tasks => {}
                    None => found.push(format!("{path}[{i}] is missing")),
                }
            }
        }
        (Value::String(a), Value::String(b)) if a.contains("<redacted") => {
            if b.is_empty() {
                found.push(format!("{path} is empty"));
            }
        }
        (a, b) if VOLATILE.contains(&leaf) => {
            if std::mem::discriminant(a) != std::mem::discriminant(b) {
                found.push(format!("{path} is {b:.60}, {a:.60} was recorded"));
            }
        }
        (a, b) if a == b || (a.as_f64().is_some() && a.as_f64() == b.as_f64()) => {}
        (a, b) => found.push(format!("{path} is {b:.120}, {a:.120} was recorded")),
    }
}

/// Replays all exchanges of a file, except those that `skip` selects.
async fn replay(world: &Arc<World>, text: &str, skip: impl Fn(&str, &Value) -> bool) {
    let family: Value = serde_json::from_str(text).unwrap();
    let mut replay = Replay::of(world);
    for (host, recorded) in [("nodeA", "v5fqohmhmohm03hkc1fyngjqr"), ("nodeB", "vgq197rtt3nb0808fqbf6wufd")] {
        if let Some(control) = world.control()
            && let Ok(status) = control.node(host).await
        {
            replay.ids.insert(recorded.into(), status.node.id.to_string());
        }
    }
    for command in family["commands"].as_array().unwrap() {
        let line = command["cmd"].as_str().unwrap();
        for exchange in command["exchanges"].as_array().unwrap() {
            if !skip(line, exchange) {
                replay.exchange(line, exchange).await;
            }
        }
    }
    let Replay { compared, differences, .. } = replay;
    assert!(compared > 3, "{compared} exchanges were compared");
    assert!(differences.is_empty(), "{compared} compared:\n{}", differences.join("\n"));
}

/// Two nodes; the second has the label `zone`.
async fn world_with_a_zone() -> Arc<World> {
    let world = World::ready(&["nodeA", "nodeB"]).await;
    let status = world.control().unwrap().node("nodeB").await.unwrap();
    let mut spec = status.node.spec.clone();
    spec.annotations.labels.insert("zone".into(), "a".into());
    world.control().unwrap().update_node(status.node.id, status.node.meta.version, spec).await.unwrap();
    world
}

async fn world_with_networks_and_files() -> Arc<World> {
    let world = world_with_a_zone().await;
    for name in ["ov1", "ov2"] {
        let annotations = Annotations { name: name.into(), ..Annotations::default() };
        let driver = Driver { name: "overlay".into(), ..Driver::default() };
        let attachable = name == "ov1";
        world
            .control()
            .unwrap()
            .create_network(NetworkSpec { annotations, driver, attachable, ..NetworkSpec::default() })
            .await
            .unwrap();
    }
    let labels = Labels::from([("a".into(), "b".into())]);
    let annotations = |name: &str| Annotations { name: name.into(), labels: labels.clone() };
    let data = SecretData(b"hidden".as_slice().into());
    world
        .control()
        .unwrap()
        .create_secret(SecretSpec { annotations: annotations("s1"), data, ..SecretSpec::default() })
        .await
        .unwrap();
    let data = b"conf".as_slice().into();
    world
        .control()
        .unwrap()
        .create_config(ConfigSpec { annotations: annotations("c1"), data, ..ConfigSpec::default() })
        .await
        .unwrap();
    world
}

#[tokio::test]
async fn services_answer_as_recorded() {
    let world = world_with_networks_and_files().await;
    replay(&world, include_str!("recorded/service.json"), |_, exchange| {
        // The message contains socket paths of the machine it was recorded on.
        exchange["path"].as_str().unwrap().contains("nosuchimage")
            // skep has the text of Docker 28, which names no service.
            || exchange["resp_body"].to_string().contains("service minimal already exists")
    })
    .await;
}

#[tokio::test]
async fn stacks_answer_as_recorded() {
    let world = world_with_a_zone().await;
    // The second stack has the subnet of the first. dockerd accepts such a network, and never allocates it.
    replay(&world, include_str!("recorded/stack.json"), |command, _| command.ends_with("st2")).await;
}

#[tokio::test]
async fn networks_answer_as_recorded() {
    let world = World::ready(&["nodeA", "nodeB"]).await;
    replay(&world, include_str!("recorded/network.json"), |command, exchange| {
        let path = exchange["path"].as_str().unwrap();
        // A wait ends only with its container, which nothing stops here.
        let is_wait = path.contains("/wait");
        // With a name and a scope together, dockerd returns an empty list; lists without a name cover this route.
        is_wait || command == "docker network inspect br1" || path.contains("scope%22%3A")
    })
    .await;
}

#[tokio::test]
async fn secrets_answer_as_recorded() {
    let world = World::ready(&["nodeA"]).await;
    replay(&world, include_str!("recorded/secret.json"), |_, _| false).await;
}

#[tokio::test]
async fn configs_answer_as_recorded() {
    let world = World::ready(&["nodeA"]).await;
    replay(&world, include_str!("recorded/config.json"), |_, _| false).await;
}

#[tokio::test]
async fn nodes_answer_as_recorded() {
    let world = World::ready(&["nodeA", "nodeB"]).await;
    replay(&world, include_str!("recorded/node.json"), |command, exchange| {
        // The recorded node became a manager, and was stopped. These nodes have no daemons to do that.
        let answer = exchange["resp_body"].to_string();
        command.contains("node rm") || ["heartbeat failure", "10.99.0.2:2377"].iter().any(|text| answer.contains(text))
    })
    .await;
}

#[tokio::test]
async fn swarm_answers_as_recorded() {
    let world = World::new(&["nodeA"]);
    replay(&world, include_str!("recorded/swarm.json"), |command, exchange| {
        // From the join on, the recorded answers are the second node's, except for the manager that tries to leave.
        let path = exchange["path"].as_str().unwrap();
        let answer = exchange["resp_body"].to_string();
        let second = command.contains("swarm join --token")
            || answer.contains("Worker nodes can't be used")
            || (path.ends_with("/leave") && exchange["status"] == 200);
        second
            || command.contains("ca --rotate")
            || answer.contains("not part of a swarm")
            || answer.contains("to connect this")
    })
    .await;
}

#[tokio::test]
async fn system_answers_as_recorded() {
    let world = World::new(&["nodeA"]);
    replay(&world, include_str!("recorded/system.json"), |command, exchange| {
        // These answers depend on the recorded machine's content.
        ["system df", "events", "info --format"].iter().any(|left_out| command.contains(left_out))
            || ["/containers/prune", "/networks/prune", "/images/prune", "/volumes/prune"]
                .iter()
                .any(|prune| exchange["path"].as_str().unwrap().contains(prune))
    })
    .await;
}

#[tokio::test]
async fn without_a_cluster_requests_fail_with_dockers_messages() {
    let replay = Replay::of(&World::new(&["nodeA"]));
    let join = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to \
                swarm and try again.";
    let cases = [
        ("GET", "/v1.41/nodes", 503, join),
        ("GET", "/v1.41/services?status=true", 503, join),
        ("POST", "/v1.41/swarm/leave", 503, "This node is not part of a swarm"),
        ("GET", "/v1.99/info", 400, "client version 1.99 is too new. Maximum supported API version is 1.52"),
        ("GET", "/v1.41/nowhere", 404, "page not found"),
        ("DELETE", "/v1.41/info", 404, "page not found"),
        (
            "GET",
            "/v1.41/distribution/skep/whoami:latest/json",
            404,
            "skep/whoami:latest is built in: it is in no registry and has no digest",
        ),
        ("POST", "/v1.41/commit", 400, "bad parameter: 'container' cannot be empty"),
        ("POST", "/v1.41/commit?container=x", 404, "No such container: x"),
        ("GET", "/v1.41/containers/x/archive", 400, "bad parameter: 'path' cannot be empty"),
        ("GET", "/v1.41/containers/x/archive?path=/", 404, "No such container: x"),
        ("GET", "/v1.41/containers/x/checkpoints", 501, "checkpoints is not supported by skep yet"),
        ("GET", "/v1.41/containers/x/stats", 404, "No such container: x"),
        ("GET", "/v1.41/services?filters={", 400, "invalid filter"),
    ];
    for (method, path, status, message) in cases {
        let Answer { status: got, content_type: kind, body } =
            replay.send(method, &path.replace('{', "%7B"), None).await;
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((got, kind.as_str()), (status, "application/json"), "{path}");
        let text = body["message"].as_str().unwrap();
        assert!(text.ends_with(message), "{path}: {text}");
    }
}

#[tokio::test]
async fn unsupported_and_invalid_settings_of_a_spec_are_named() {
    let world = World::ready(&["nodeA"]).await;
    let replay = Replay::of(&world);
    let spec = |extra: Value| {
        let mut container = serde_json::json!({"Image": "bb:1"});
        container.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        serde_json::json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}})
    };
    let cases = [
        (
            serde_json::json!({"Privileges": {"CredentialSpec": {"File": "x"}}}),
            501,
            "Privileges.CredentialSpec is not supported by skep yet",
        ),
        (serde_json::json!({"Image": ""}), 400, "ContainerSpec: image reference must be provided"),
        (
            serde_json::json!({"Mounts": [{"Type": "bind", "Source": "a", "Target": "/b"}]}),
            400,
            "invalid bind mount source",
        ),
        (serde_json::json!({"Mounts": 7}), 400, "invalid JSON: invalid type"),
    ];
    for (extra, status, message) in cases {
        let Answer { status: got, body, .. } = replay.send("POST", "/services/create", Some(&spec(extra))).await;
        let text = String::from_utf8(body).unwrap();
        assert!(got == status && text.contains(message), "{got} {text}");
    }
}
