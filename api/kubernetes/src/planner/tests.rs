mod routes;
mod unreadable;

use proptest::prelude::*;
use serde_json::{Value, json};
use skep_core::release::{Field, as_configs, has_history};
use skep_proto::model::ServiceMode;
use skep_proto::model::document::{DOCUMENT_LABEL, Kind};
use skep_proto::model::stack::packed::Specs;
use skep_proto::model::stack::release::Release;
use skep_proto::model::task::Platform;

use crate::kinds::known;
use crate::testing::Cluster;
use crate::view::origin::Origin;
use crate::view::revision::TEMPLATE_LABEL;
use crate::view::workload::DOCKER;
use crate::watch::tests::Picture;

fn deployment(name: &str, replicas: u64, image: &str, uses: Option<&str>) -> Value {
    let from: Vec<Value> = uses.iter().map(|name| json!({"secretRef": {"name": name}})).collect();
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "a", "image": image, "envFrom": from}]}}}})
}

fn workload(kind: &str, name: &str) -> Value {
    let mut object = deployment(name, 1, "x:1", None);
    object["kind"] = kind.into();
    if kind == "Job" {
        object["apiVersion"] = "batch/v1".into();
        object["spec"] = json!({"template": object["spec"]["template"]});
        object["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    }
    object
}

fn secret(name: &str, value: &str) -> Value {
    use base64::Engine;
    let value = base64::prelude::BASE64_STANDARD.encode(value);
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": {"KEY": value}})
}

fn replicas(cluster: &Cluster, name: &str) -> u64 {
    match cluster.service(name).expect("the service exists").spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        _ => 0,
    }
}

#[test]
fn a_deployment_becomes_a_service_and_goes_with_it() {
    let mut cluster = Cluster::without_pod_network();
    cluster.put(deployment("web", 3, "x:1", None));
    assert!(cluster.settle() > 0);
    assert_eq!((replicas(&cluster, "shop_web"), cluster.settle()), (3, 0), "a settled cluster plans nothing");
    cluster.remove("Deployment", "web");
    cluster.settle();
    assert!(cluster.service("shop_web").is_none());
    cluster.allow_pod_network();
    let world = cluster.world();
    assert_eq!((world.0.networks().len(), world.0.documents("").len()), (0, 0), "nothing is left");
}

#[test]
fn a_preferred_anti_affinity_is_stored_with_the_namespace_and_not_in_the_spec() {
    use skep_proto::model::kube::namespace::Namespace;

    let planned = |preferences: Value| {
        let mut cluster = Cluster::default();
        let mut object = deployment("web", 1, "x:1", None);
        object["spec"]["template"]["spec"]["affinity"] =
            json!({"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}});
        cluster.put(object);
        cluster.settle();
        let namespace: Namespace = cluster.world().0.document(&Namespace::path("shop")).unwrap().read().unwrap();
        let terms = namespace.workloads[0].avoids.iter().map(|one| (one.weight, one.term.namespaces.join(" ")));
        let task = &cluster.service("shop_web").unwrap().spec.task;
        (terms.collect::<Vec<_>>(), task.placement.clone(), task.containers[0].pod.clone())
    };
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}});
    // A stored term may lack its topologyKey.
    let with = planned(
        json!([{"weight": 30, "podAffinityTerm": term}, {"weight": 1, "podAffinityTerm": {"namespaces": ["a"]}}]),
    );
    let without = planned(json!([]));
    assert_eq!(with, (vec![(30, "shop".to_owned())], without.1, without.2));
}

#[test]
fn a_deleted_namespace_takes_what_other_clients_made_for_its_stack() {
    use skep_core::stacks::{Draft, Step};
    use skep_proto::model::secret::SecretData;
    use skep_proto::model::{Annotations, ConfigSpec, Document, NetworkSpec, SecretSpec};

    let mut cluster = Cluster::default();
    for stack in ["shop", "other"] {
        let labels = [(skep_manifest::stack::STACK_LABEL.to_owned(), stack.to_owned())].into();
        let named = Annotations { name: stack.to_owned(), labels };
        let data = SecretData("x".into());
        let templating = None;
        cluster.apply(Step::CreateSecret(SecretSpec { annotations: named.clone(), data, driver: None, templating }));
        cluster.apply(Step::CreateConfig(ConfigSpec {
            annotations: named.clone(),
            data: "x".into(),
            templating: None,
        }));
        cluster.apply(Step::CreateNetwork(NetworkSpec { annotations: named, ..NetworkSpec::default() }));
        let config = as_configs::for_new(stack.as_bytes(), &cluster.world().0);
        let specs = Some(Specs { packed: Field::Specs.pack(stack, 1, b"x").0, config });
        cluster.apply(Step::Put(Draft::create(stack, "1", &Release { specs, ..Release::default() })));
    }
    assert_eq!(cluster.settle(), 0, "they stay while the namespace does");
    let record =
        json!({"kind": "Namespace", "metadata": {"name": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let path = Document::path("namespaces", "", "shop");
    cluster.apply(Step::Put(Draft::new(None, path, SecretData(record.to_string().into()))));
    cluster.settle();
    let state = cluster.world().0;
    let mut left: Vec<String> = state.secrets().iter().map(|found| found.spec.annotations.name.clone()).collect();
    left.extend(state.configs().iter().map(|found| found.spec.annotations.name.clone()));
    left.extend(state.networks().iter().map(|found| found.spec.annotations.name.clone()));
    assert_eq!(left, ["other"; 3]);
    assert_eq!(["shop", "other"].map(|stack| has_history(&state, stack)), [false, true]);
    assert_eq!(state.documents(""), state.documents(&Kind::Release.prefix()));
}

#[test]
fn workloads_of_different_kinds_share_a_name() {
    let mut cluster = Cluster::default();
    let service = |cluster: &Cluster, kind: &str| {
        let world = cluster.world();
        let service = world.service_of(&*world.document(known(kind), "shop", "web")?)?;
        Some(service.spec.annotations.name.clone())
    };
    let all = |cluster: &Cluster| ["Deployment", "StatefulSet", "Job"].map(|kind| service(cluster, kind));
    let name = |name: &str| Some(name.to_owned());
    cluster.put(workload("StatefulSet", "web"));
    cluster.put(workload("Deployment", "web"));
    cluster.settle();
    cluster.put(workload("Job", "web"));
    cluster.settle();
    assert_eq!(all(&cluster), [name("shop_web_deployment"), name("shop_web"), name("shop_web_job")]);
    cluster.remove("StatefulSet", "web");
    cluster.settle();
    assert_eq!(all(&cluster), [name("shop_web_deployment"), None, name("shop_web_job")], "services keep their names");
    cluster.put(workload("StatefulSet", "web"));
    cluster.settle();
    assert_eq!(all(&cluster), [name("shop_web_deployment"), name("shop_web"), name("shop_web_job")]);
}

#[test]
fn two_services_of_docker_with_one_name_are_one_service_of_kubernetes() {
    let mut cluster = Cluster::default();
    for kind in ["Job", "Deployment"] {
        cluster.put(workload(kind, "web"));
        cluster.settle();
        let service = if kind == "Job" { "shop_web" } else { "shop_web_deployment" };
        cluster.update(service, |spec| {
            spec.annotations.labels.retain(|key, _| key != DOCUMENT_LABEL && key != TEMPLATE_LABEL)
        });
    }
    cluster.remove("Job", "web");
    cluster.remove("Deployment", "web");
    let services = cluster.world().services(None);
    let docker: Vec<_> = services.iter().map(|service| &service["metadata"]["annotations"][DOCKER]).collect();
    assert_eq!(docker, ["shop_web_deployment"]);
}

#[test]
fn a_restarted_pod_keeps_its_name_and_says_how_its_containers_ended() {
    let mut cluster = Cluster::default();
    cluster.put(deployment("web", 2, "x:1", None));
    cluster.settle();
    let pods = |cluster: &Cluster, fields: &[&str]| -> Vec<Vec<Value>> {
        let of = |pod: &Value| fields.iter().map(|field| pod.pointer(field).cloned().unwrap_or_default()).collect();
        cluster.world().pods(Some("shop")).iter().map(of).collect()
    };
    let identity = ["/metadata/name", "/metadata/uid", "/metadata/creationTimestamp"];
    let before = pods(&cluster, &identity);
    cluster.crash("shop_web");
    assert_eq!((pods(&cluster, &identity), before.len()), (before, 2));
    let container = "/status/containerStatuses/0";
    let fields = ["state/waiting/reason", "restartCount", "lastState/terminated/exitCode"];
    let fields = fields.map(|field| format!("{container}/{field}"));
    let shown = pods(&cluster, &["/status/phase", &fields[0], &fields[1], &fields[2]]);
    assert_eq!(shown, vec![vec![json!("Running"), json!("CrashLoopBackOff"), json!(1), json!(1)]; 2]);
    let name = cluster.world().pods(None)[0]["metadata"]["name"].as_str().unwrap().to_owned();
    assert!(cluster.world().pod("shop", &name).is_some(), "{name} is found");
}

/// `kubectl rollout status` ends when as many pods are updated and ready as there are replicas.
#[test]
fn a_member_whose_replacement_is_prepared_is_one_pod_that_is_not_ready() {
    let mut cluster = Cluster::default();
    let mut set = workload("StatefulSet", "store");
    cluster.put(set.clone());
    cluster.settle();
    cluster.core.agents_run = false;
    cluster.core.paused = vec!["orchestrator"];
    set["spec"]["template"]["spec"]["containers"][0]["image"] = "x:2".into();
    cluster.put(set);
    cluster.settle();
    let counts = |cluster: &Cluster| {
        let set = cluster.world().workload(crate::kinds::known("StatefulSet"), "shop", "store").unwrap();
        ["replicas", "updatedReplicas", "readyReplicas"].map(|field| set["status"][field].as_u64().unwrap())
    };
    assert_eq!(counts(&cluster), [1, 0, 1]);
    cluster.core.paused.clear();
    cluster.core.settle();
    assert_eq!(counts(&cluster), [1, 1, 0]);
}

#[test]
fn objects_may_come_in_any_order() {
    let mut cluster = Cluster::without_pod_network();
    cluster.put(deployment("web", 1, "x:1", Some("later")));
    cluster.settle();
    assert!(cluster.service("shop_web").is_none(), "it waits for the Secret");
    let events = cluster.world().events(Some("shop"));
    assert!(events[0]["message"].as_str().unwrap().contains("there is no Secret \"later\""), "{events:?}");
    cluster.put(secret("later", "1"));
    cluster.settle();
    let service = cluster.service("shop_web").expect("it has all now");
    assert_eq!(service.spec.task.containers[0].env, ["KEY=1"]);
    assert!(cluster.world().events(Some("shop")).iter().all(|event| event["type"] == "Normal"));
}

#[test]
fn a_missing_secret_holds_up_neither_the_service_nor_its_scaling() {
    let mut cluster = Cluster::default();
    for count in [2, 0] {
        cluster.put(deployment("web", count, "x:1", Some("later")));
        cluster.settle();
        assert_eq!(replicas(&cluster, "shop_web"), count);
    }
    let spec = cluster.service("shop_web").unwrap().spec.clone();
    cluster.put(secret("later", "1"));
    cluster.settle();
    assert_eq!(cluster.service("shop_web").unwrap().spec, spec, "its pods stay when the Secret comes");
}

#[test]
fn an_update_that_is_held_for_a_secret_waits_for_the_next_change() {
    let mut cluster = Cluster::default();
    let image = |cluster: &Cluster| cluster.service("shop_web").unwrap().spec.task.containers[0].image.clone();
    cluster.put(deployment("web", 1, "x:1", None));
    cluster.settle();
    cluster.put(deployment("web", 1, "x:2", Some("later")));
    let world = cluster.world();
    let generation = super::awaited_data(&world.0, "shop")[0].generation;
    let document = world.document(known("Deployment"), "shop", "web").unwrap();
    cluster.apply(super::problems::record(&world, "Deployment", &document, "held", Some(generation)).unwrap());
    cluster.settle();
    assert_eq!(image(&cluster), "x:1");
    cluster.put(deployment("web", 2, "x:2", Some("later")));
    cluster.settle();
    assert_eq!((image(&cluster).as_str(), replicas(&cluster, "shop_web")), ("x:2", 2));
    assert!(cluster.world().events(Some("shop")).iter().all(|event| event["reason"] != "FailedCreate"));
}

#[test]
fn a_pod_on_the_nodes_network_gets_a_relay_with_its_next_template() {
    let mut cluster = Cluster::default();
    let home = |replicas, image| {
        let mut home = deployment("home", replicas, image, None);
        home["spec"]["template"]["spec"]["hostNetwork"] = true.into();
        home["spec"]["template"]["spec"]["dnsPolicy"] = "ClusterFirstWithHostNet".into();
        home
    };
    let task = |cluster: &Cluster| cluster.service("shop_home").unwrap().spec.task.clone();
    cluster.put(home(1, "x:1"));
    cluster.settle();
    cluster.update("shop_home", |spec| spec.task.networks.truncate(1));
    cluster.settle();
    let earlier = task(&cluster);
    cluster.put(home(2, "x:1"));
    cluster.settle();
    assert_eq!((task(&cluster), earlier.has_host_relay()), (earlier, false), "scaling replaces no pod");
    cluster.put(home(2, "x:2"));
    cluster.settle();
    assert!(task(&cluster).has_host_relay());
    let dns = task(&cluster).containers[0].dns.clone().unwrap();
    let resolver = cluster.world().get(known("Service"), "kube-system", "kube-dns").unwrap();
    assert_eq!(
        json!([dns.nameservers, dns.search[0]]),
        json!([resolver["spec"]["clusterIPs"], "shop.svc.cluster.local"])
    );
    let status = &cluster.world().pods(Some("shop"))[0]["status"];
    assert_eq!(status["podIPs"], json!([{"ip": "10.0.0.1"}]));
}

#[test]
fn what_docker_changed_stays_until_the_manifest_changes() {
    let mut cluster = Cluster::default();
    cluster.put(deployment("web", 1, "x:1", Some("s")));
    cluster.put(secret("s", "1"));
    cluster.settle();
    cluster.update("shop_web", |spec| spec.mode = ServiceMode::Replicated { replicas: 5 });
    assert_eq!((cluster.settle(), replicas(&cluster, "shop_web")), (0, 5));
    let shown = cluster.world().get(known("Deployment"), "shop", "web").unwrap();
    assert_eq!(shown["spec"]["replicas"], 5);
    cluster.put(secret("s", "2"));
    cluster.settle();
    assert_eq!(replicas(&cluster, "shop_web"), 5, "a change of something else leaves it alone");
    cluster.put(deployment("web", 2, "x:1", Some("s")));
    cluster.settle();
    assert_eq!(replicas(&cluster, "shop_web"), 2);
}

#[test]
fn a_scaled_deployment_keeps_its_pods() {
    let mut cluster = Cluster::default();
    cluster.put(deployment("web", 1, "x:1", None));
    cluster.settle();
    cluster.update("shop_web", |spec| {
        spec.task.containers[0].image = "x:1@sha256:1".into();
        spec.task.placement.platforms = vec![Platform { architecture: "amd64".into(), os: "linux".into() }];
    });
    let pinned = cluster.service("shop_web").unwrap().spec.task.clone();
    cluster.put(deployment("web", 2, "x:1", None));
    cluster.settle();
    assert_eq!((replicas(&cluster, "shop_web"), &cluster.service("shop_web").unwrap().spec.task), (2, &pinned));
}

#[test]
fn an_undo_gives_the_old_template_the_newest_number() {
    let mut cluster = Cluster::default();
    let numbers = |cluster: &Cluster| -> Vec<(String, u64)> {
        let revisions = cluster.world().revisions(known("Deployment"), "shop", "web");
        let image = |object: &Value| {
            object.pointer("/spec/template/spec/containers/0/image").and_then(Value::as_str).unwrap().to_owned()
        };
        revisions.iter().map(|(_, object)| (image(object), crate::view::revision::number(object))).collect()
    };
    for image in ["x:1", "x:2", "x:1"] {
        cluster.put(deployment("web", 1, image, None));
        cluster.settle();
    }
    assert_eq!(numbers(&cluster), [("x:2".to_owned(), 2), ("x:1".to_owned(), 3)]);
}

#[test]
fn a_stored_workload_that_grows_beyond_its_budget_fails_alone_and_says_why() {
    let mut cluster = Cluster::default();
    let mut doubling = deployment("doubling", 1, "x:1", None);
    let env = (0..40).map(|n| json!({"name": format!("A{}", n + 1), "value": format!("$(A{n})$(A{n})")}));
    doubling["spec"]["template"]["spec"]["containers"][0]["env"] = env.collect();
    cluster.put(doubling);
    cluster.put(json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "empty"}}));
    cluster.put(deployment("web", 1, "x:1", None));
    cluster.settle();
    assert_eq!(cluster.world().0.services().len(), 1);
    let warnings = cluster.world().events(Some("shop")).into_iter().filter(|event| event["type"] == "Warning");
    let messages: Vec<String> = warnings.map(|event| event["message"].to_string()).collect();
    assert!(messages[0].contains("has no spec") && messages[1].contains("more than 1048576 bytes"), "{messages:?}");
}

#[test]
fn an_empty_value_is_an_empty_file() {
    let mut cluster = Cluster::without_pod_network();
    let mut web = deployment("web", 1, "x:1", None);
    let pod = &mut web["spec"]["template"]["spec"];
    pod["volumes"] = json!([{"name": "v", "secret": {"secretName": "s"}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    cluster.put(secret("s", ""));
    cluster.put(web);
    cluster.settle();
    let secret = &cluster.world().0.secrets()[0];
    assert!(secret.spec.annotations.labels.contains_key(skep_proto::model::secret::EMPTY_LABEL));
    assert_eq!(cluster.service("shop_web").unwrap().spec.task.containers[0].secrets[0].id, secret.id);
}

/// One random change of the cluster.
#[derive(Debug, Clone)]
enum Act {
    Put(String, u64, u8, bool),
    Other(&'static str, String),
    Secret(String, u8),
    Remove(&'static str, String),
    Scale(String, u64),
    Crash(String),
    Settle,
    /// The watchers' manager fails: they miss the previous change and resume from their version on another manager.
    Failover,
}

fn act() -> impl Strategy<Value = Act> {
    let name = || "[a-c]";
    prop_oneof![
        3 => (name(), 0..4_u64, 1..3_u8, any::<bool>()).prop_map(|(n, r, i, s)| Act::Put(n, r, i, s)),
        1 => (prop_oneof![Just("StatefulSet"), Just("Job")], name()).prop_map(|(k, n)| Act::Other(k, n)),
        1 => (name(), 0..3_u8).prop_map(|(n, v)| Act::Secret(n, v)),
        1 => (prop_oneof![Just("Deployment"), Just("StatefulSet"), Just("Secret")], name()).prop_map(|(k, n)| Act::Remove(k, n)),
        1 => (name(), 0..4_u64).prop_map(|(n, r)| Act::Scale(n, r)),
        1 => name().prop_map(Act::Crash),
        3 => Just(Act::Settle),
        1 => Just(Act::Failover),
    ]
}

fn run(cluster: &mut Cluster, act: &Act) {
    let service = |name: &str| format!("shop_{name}");
    match act {
        Act::Put(name, replicas, image, uses) => {
            cluster.put(deployment(name, *replicas, &format!("x:{image}"), uses.then_some(name.as_str())));
        }
        Act::Other(kind, name) => cluster.put(workload(kind, name)),
        Act::Secret(name, value) => cluster.put(secret(name, &value.to_string())),
        Act::Remove(kind, name) => cluster.remove(kind, name),
        // Admission lets no client change the mode of a job.
        Act::Scale(name, replicas) if cluster.service(&service(name)).is_some_and(|one| !one.spec.mode.is_job()) => {
            cluster.update(&service(name), |spec| spec.mode = ServiceMode::Replicated { replicas: *replicas });
        }
        Act::Crash(name) if cluster.service(&service(name)).is_some() => cluster.crash(&service(name)),
        Act::Scale(..) | Act::Crash(_) | Act::Failover => {}
        Act::Settle => drop(cluster.settle()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn every_namespace_settles_and_has_the_services_of_its_manifests(acts in prop::collection::vec(act(), 1..20)) {
        let mut cluster = Cluster::default();
        acts.iter().for_each(|act| run(&mut cluster, act));
        cluster.settle();
        prop_assert_eq!(cluster.settle(), 0);
        let world = cluster.world();
        for name in ["a", "b", "c"] {
            let object = world.get(known("Deployment"), "shop", name);
            for kind in ["Deployment", "StatefulSet", "Job"] {
                let document = world.document(known(kind), "shop", name);
                let has_service = document.as_ref().is_none_or(|document| world.service_of(document).is_some());
                prop_assert!(has_service, "{kind} {name}: {object:?}");
            }
        }
        for service in world.0.services() {
            let document = Origin::of(&service).document.and_then(|id| world.0.document_with(id));
            prop_assert!(document.is_some(), "{}", service.spec.annotations.name);
        }
    }

    #[test]
    fn everything_that_is_shown_fits_its_schema(acts in prop::collection::vec(act(), 1..20)) {
        let mut cluster = Cluster::default();
        acts.iter().for_each(|act| run(&mut cluster, act));
        cluster.settle();
        for kind in crate::kinds::KINDS {
            for mut object in cluster.world().list(kind, None) {
                let findings = crate::schema::check::check(kind.schema(), &mut object);
                prop_assert_eq!(findings, crate::schema::check::Findings::default(), "{}", object);
            }
        }
    }

    #[test]
    fn a_watchers_picture_is_that_of_a_new_list(acts in prop::collection::vec(act(), 1..20)) {
        let mut cluster = Cluster::default();
        let kinds = crate::kinds::KINDS.iter().filter(|kind| kind.namespaced);
        let selectors = ["", "app=a", "app!=a"];
        let mut pictures: Vec<Picture> =
            kinds.flat_map(|kind| selectors.map(|selector| Picture::new(kind, selector, &cluster.world()))).collect();
        let is_failover = |act: Option<&Act>| matches!(act, Some(Act::Failover));
        for (number, act) in acts.iter().enumerate() {
            run(&mut cluster, act);
            if is_failover(acts.get(number + 1)) {
                continue;
            }
            let world = cluster.world();
            for picture in &mut pictures {
                picture.follow(&world, is_failover(Some(act)));
                let [listed, known] = picture.compare(&world);
                prop_assert_eq!(known, listed);
            }
        }
    }
}
