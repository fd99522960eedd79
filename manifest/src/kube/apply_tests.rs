//! Manifests under `skep apply`, for a cluster that has the network of pods.

use serde_json::{Value, json};
use skep_core::apply::plan::{Observed, plan, remembered};
use skep_docker_json::as_json::AsJson;
use skep_docker_json::plan::Shown;
use skep_docker_json::stack::WantedJson;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{POD_NETWORK, PolicyPeer};
use skep_proto::model::stack::plan::{How, Plan, PlanStep, Prune};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{FileKind, ServiceSpec};

use super::known::{ClusterContext, Model, PresentPods, StackContext};
use crate::export::{Export, ExportedFile};
use crate::fake::{self, FakeDisk};
use crate::plan_tests::carried_out;
use crate::reader::{self, Input};
use crate::stack::{Object, Stack};

const SHOP: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data: {index.html: one, COLOUR: red}
---
apiVersion: v1
kind: Secret
metadata: {name: site}
stringData: {PIN: 4711, unused: hunter2}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: own}
spec:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      shareProcessNamespace: true
      volumes: [{name: site, configMap: {name: site, defaultMode: 0440}}]
      containers:
      - name: web
        image: nginx:1
        ports: [{name: http, containerPort: 8080}]
        volumeMounts: [{name: site, mountPath: /site}]
        env:
        - {name: PIN, valueFrom: {secretKeyRef: {name: site, key: PIN}}}
        - {name: HOME_OF, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: PASSWORD, value: first}
"#;

fn read(text: &str, cluster: &StackContext, earlier: &[Object]) -> Stack {
    read_as("shop.yml", text, cluster, earlier)
}

fn read_as(name: &str, text: &str, cluster: &StackContext, earlier: &[Object]) -> Stack {
    let options = fake::options();
    let disk = FakeDisk::default();
    let input = Input { name: name.into(), text: text.into(), directory: "/project".into() };
    reader::open(&[input], &options, &disk).within(cluster.clone()).read(earlier).unwrap_or_else(|why| panic!("{why}"))
}

fn with_web(model: Model) -> StackContext {
    let present = PresentPods { model, images: ["nginx:1@sha256:0".into()].into() };
    StackContext { services: [("demo_web".into(), present)].into(), ..StackContext::of_any_cluster() }
}

/// The plan, and the cluster after it. `changed` are the files whose content differs from that in the cluster.
fn apply(stack: &Stack, mut observed: Observed, changed: &[&str]) -> (Plan, Observed) {
    observed.files.iter_mut().filter(|file| changed.contains(&&*file.name)).for_each(|file| file.same_as = None);
    let wanted = Wanted::from(stack);
    let plan = plan(&wanted, &observed, How { force: false, prune: Prune::Owned });
    let last = Some(remembered(&wanted, &plan, &observed));
    let after = Observed { last, ..carried_out(&plan, &wanted, observed) };
    (plan, after)
}

fn web(observed: &Observed) -> ServiceSpec {
    observed.services["demo_web"].spec.clone()
}

#[test]
fn a_manifest_makes_the_same_pod_as_under_kubectl() {
    let cluster = StackContext::of_any_cluster();
    let names = ["guestbook", "log-collector", "migration-job", "pod-sidecar", "postgres-claim", "redis-cluster"];
    let recorded = names.iter().chain(&["web-probes", "backup-cronjob", "replication-controller"]).map(|name| {
        std::fs::read_to_string(format!("{}/src/kube/testdata/{name}.yml", env!("CARGO_MANIFEST_DIR"))).unwrap()
    });
    for text in recorded.chain([SHOP.to_owned()]) {
        // kubectl gives each object its namespace.
        let in_stack = |mut object: Value| {
            object["metadata"]["namespace"] = json!("demo");
            object
        };
        let items = |node: std::rc::Rc<crate::yaml::Node>| {
            let object = super::earlier::to_typed_json("", &node);
            object["items"].as_array().cloned().unwrap_or_else(|| vec![object])
        };
        let mut problems = crate::Problems::new();
        let nodes = crate::yaml::parse(problems.file("", &text), &text, &mut problems);
        let objects: Vec<_> = nodes.into_iter().filter(|node| !node.is_null()).flat_map(items).map(in_stack).collect();
        let known = ClusterContext { subnet: cluster.subnet, ..ClusterContext::default() };
        let stored = super::objects::read_with("demo", &objects.iter().collect::<Vec<_>>(), known);
        let files = objects.iter().map(Value::to_string).collect::<Vec<_>>().join("\n---\n");
        let applied = read(&files, &cluster, &[]);
        assert_eq!(applied.parts.services.len(), stored.parts.services.len());
        for (applied, stored) in applied.parts.services.iter().zip(&stored.parts.services) {
            // They differ in where the node finds the values of ConfigMaps and Secrets.
            let mut spec = applied.whole_spec();
            for container in &mut spec.task.containers {
                container.secrets = Vec::new();
                container.configs = Vec::new();
                let pod = container.pod.as_mut().unwrap().details.as_mut().unwrap();
                let files = pod.folders.iter_mut().flat_map(|folder| &mut folder.files).map(|file| &mut file.from);
                let all = pod.variables.iter_mut().map(|variable| &mut variable.from).chain(files);
                all.flatten().for_each(|from| from.is_attached = false);
            }
            // And in that a failure ends the rollout of an apply.
            let mut stored = stored.whole_spec();
            if let Some(pace) = stored.order.as_mut().and_then(|order| order.pace.as_mut()) {
                pace.deadline = None;
                pace.waits_out_failures = false;
            }
            assert_eq!(spec, stored);
        }
    }
}

#[test]
fn values_of_secrets_are_neither_in_the_spec_nor_in_the_revision() {
    let stack = read(SHOP, &StackContext::of_any_cluster(), &[]);
    let stored = serde_json::to_string(&WantedJson(Wanted::from(&stack))).unwrap();
    assert!(!stored.contains("4711") && !stored.contains("hunter2"), "{stored}");
    let container = &stack.parts.services[0].spec.task.containers[0];
    let secrets: Vec<_> = container.secrets.iter().map(|secret| &*secret.name).collect();
    let configs: Vec<_> = container.configs.iter().map(|config| &*config.name).collect();
    assert_eq!((secrets, configs), (vec!["demo_site.PIN"], vec!["demo_site.COLOUR", "demo_site.index.html"]));
    assert_eq!(stack.warnings, [""; 0]);
}

#[test]
fn a_policy_or_a_service_takes_effect_without_a_workload() {
    for (position, line) in [(2, "Service web: (none)"), (3, "NetworkPolicy: (none)")] {
        let alone = read(SHOP.split("---").nth(position).unwrap(), &StackContext::of_any_cluster(), &[]);
        let plan = Shown(&apply(&alone, Observed::default(), &[]).0).to_string();
        assert!(plan.contains("+ create namespace demo") && plan.contains(line), "{plan:?}");
    }
}

#[test]
fn a_prune_leaves_the_workloads_of_kubectl() {
    let stack = read(SHOP, &StackContext::of_any_cluster(), &[]);
    let mut observed = apply(&stack, Observed::default(), &[]).1;
    let mut other = observed.services["demo_web"].clone();
    other.spec.annotations.labels.insert(skep_proto::labels::DOCUMENT_LABEL.into(), "1".into());
    observed.services.insert("demo_other".into(), other);
    let plan = plan(&Wanted::from(&stack), &observed, How { force: false, prune: Prune::Labelled });
    assert_eq!(Shown(&plan).to_string(), "stack demo: no changes\n");
}

#[test]
fn the_plan_shows_services_and_policies_and_no_value_of_a_variable() {
    let cluster = StackContext::of_any_cluster();
    let (first, observed) = apply(&read(SHOP, &cluster, &[]), Observed::default(), &[]);
    let lines = "+ create namespace demo\n    Service web: (none) -> port 80:http of app=web\n    \
                 NetworkPolicy: (none) -> one for all pods\n+ create service demo_web\n";
    assert!(Shown(&first).to_string().contains(lines), "{first:?}");
    let policy = &observed.namespaces["demo"].policies[0];
    let PolicyPeer::Pods { namespaces, .. } = &policy.ingress.as_ref().unwrap()[0].peers[0] else { panic!() };
    assert_eq!(namespaces.as_ref().unwrap().requirements[0].values, ["demo"]);
    assert!(apply(&read(SHOP, &cluster, &[]), observed.clone(), &[]).0.is_empty());

    let (changed, _) = apply(&read(&SHOP.replace("value: first", "value: second"), &cluster, &[]), observed, &[]);
    let shown = format!("{}{}", Shown(&changed), json!(Shown(&changed).report()));
    assert!(shown.contains("~ change service demo_web") && !shown.contains("second"), "{shown}");
}

#[test]
fn a_config_map_of_a_later_file_is_rolled_out_and_the_pod_keeps_its_address() {
    let cluster = StackContext::of_any_cluster();
    let (_, observed) = apply(&read(SHOP, &cluster, &[]), Observed::default(), &[]);
    let later = "{apiVersion: v1, kind: ConfigMap, metadata: {name: site}, data: {index.html: two, COLOUR: red}}";
    let stack = read_as("site.yml", later, &cluster, &observed.last.as_ref().unwrap().objects);
    let (_, after) = apply(&stack, observed.clone(), &["demo_site.index.html"]);
    let mut before = web(&observed).task;
    let after = web(&after).task;
    assert_eq!(after.networks[0].target, POD_NETWORK);
    before.containers[0].configs[1].name = "demo_site.index.html-2".into();
    before.containers[0].env.sort();
    assert_eq!(after.containers, before.containers);
}

#[test]
fn pods_of_the_docker_model_stay_until_they_are_replaced_anyway() {
    let plain = SHOP.replace("      shareProcessNamespace: true\n", "");
    let (without_policy, _) = plain.split_once("---\napiVersion: networking").unwrap();
    let earlier = format!("{without_policy}---\n{}", &plain[plain.find("apiVersion: apps/v1").unwrap()..]);
    let (_, observed) = apply(&read(&earlier, &StackContext::default(), &[]), Observed::default(), &[]);
    let cluster = with_web(Model::Docker);
    let (again, _) = apply(&read(&earlier, &cluster, &[]), observed.clone(), &[]);
    assert_eq!(Shown(&again).to_string(), "stack demo: no changes\n");

    let (guarded, _) = apply(&read(&plain, &cluster, &[]), observed.clone(), &[]);
    assert!(matches!(&guarded.steps[..], [PlanStep::SetNamespace { .. }]), "{guarded:?}");
    for replaced in [earlier.replace("nginx:1", "nginx:2"), SHOP.to_owned()] {
        let task = web(&apply(&read(&replaced, &cluster, &[]), observed.clone(), &[]).1).task;
        // Pods that have not changed yet cannot reach the shared network.
        assert_eq!((PodDetails::of_task(&task).is_some(), &*task.networks[0].target), (true, "demo_default"));
    }
}

#[test]
fn the_namespaces_of_the_files_belong_to_the_stack() {
    let text = SHOP.replace("metadata: {name: ", "metadata: {namespace: front, name: ");
    let stack = read(&text, &StackContext::of_any_cluster(), &[]);
    let spec = &stack.parts.services[0].spec;
    let pod = PodDetails::of_task(&spec.task).unwrap();
    assert_eq!((&*spec.annotations.name, &*pod.namespace), ("demo_front-web", "demo-front"));
    assert!(spec.task.networks[1].aliases.contains(&"web.front.svc.cluster.local".to_owned()));
    let (_, mut observed) = apply(&stack, Observed::default(), &[]);
    observed.namespaces.get_mut("demo-front").unwrap().stack = "demo-front".into();
    let refusals = apply(&stack, observed, &[]).0.refusals;
    assert!(refusals[0].message.contains("has pods of the stack demo-front"), "{refusals:?}");
}

#[test]
fn an_export_has_the_policies_and_changes_nothing() {
    let stack = read(SHOP, &StackContext::of_any_cluster(), &[]);
    let (_, observed) = apply(&stack, Observed::default(), &[]);
    let stack = read(&SHOP.replace("one", "two"), &StackContext::of_any_cluster(), &[]);
    let (_, observed) = apply(&stack, observed, &["demo_site.index.html"]);
    let exported = |seen: &skep_core::apply::plan::FileSeen| {
        let file = stack.parts.files.iter().find(|file| Some(&file.name) == seen.same_as.as_ref())?;
        let content = if file.kind == FileKind::Config { file.content.clone() } else { None };
        Some((
            (seen.kind, seen.name.clone()),
            ExportedFile { key: Some(file.key.clone()), content, is_template: false },
        ))
    };
    let from = Export {
        stack: "demo",
        services: observed.services.iter().map(|(name, seen)| (name.clone(), seen.spec.to_json())).collect(),
        networks: observed.networks.iter().map(|(name, seen)| (name.clone(), seen.spec.to_json())).collect(),
        files: observed.files.iter().filter_map(exported).collect(),
        objects: observed.last.as_ref().unwrap().objects.clone(),
        cluster: with_web(Model::Kubernetes {
            has_shared_address: true,
            has_termination_messages: true,
            has_host_relay: true,
        }),
    };
    let text = super::export::export(&from).unwrap_or_else(|why| panic!("{why}")).text;
    for part in ["kind: NetworkPolicy", "defaultMode: 288", "containerPort: 8080"] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    assert!(!text.contains("skep.spec") && !text.contains("4711"), "{text}");
    let (again, _) = apply(&read_as("export.yml", &text, &from.cluster, &from.objects), observed, &[]);
    assert_eq!(Shown(&again).to_string(), "stack demo: no changes\n");
}

/// The number of warnings about `text` that contain `part`.
fn warnings_with(part: &str, text: &str) -> usize {
    read(text, &StackContext::of_any_cluster(), &[]).warnings.iter().filter(|one| one.contains(part)).count()
}

#[test]
fn the_lost_guard_of_an_ingress_of_another_class_gets_a_warning() {
    let guard = json!({"nginx.ingress.kubernetes.io/allowlist-source-range": "10.0.0.0/8"});
    for (class, annotations, expected) in [("inner", &guard, 1), ("inner", &json!({}), 0), ("skep", &guard, 0)] {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "admin", "annotations": annotations},
            "spec": {"ingressClassName": class, "defaultBackend": backend}});
        assert_eq!(warnings_with("without its guard", &format!("{SHOP}---\n{ingress}")), expected, "{ingress}");
    }
}

#[test]
fn a_pod_of_the_docker_model_warns_that_it_may_run_as_root() {
    let text = SHOP.replace("shareProcessNamespace: true", "securityContext: {runAsNonRoot: true}");
    let warnings = read(&text, &with_web(Model::Docker), &[]).warnings;
    assert!(warnings.concat().contains("runAsNonRoot without runAsUser"), "{warnings:?}");
    assert_eq!(warnings_with("runAsNonRoot", &text), 0);
}

#[test]
fn raw_sockets_under_an_egress_policy_get_a_warning() {
    let limited = SHOP.replace("podSelector: {}", "podSelector: {}\n  policyTypes: [Egress]");
    let dropped = limited.replace("nginx:1", "nginx:1\n        securityContext: {capabilities: {drop: [NET_RAW]}}");
    assert_eq!([limited, dropped].map(|text| warnings_with("NET_RAW", &text)), [1, 0]);
}

#[test]
fn a_published_port_that_a_policy_restricts_gets_a_warning() {
    let published = SHOP.replace("spec: {selector:", "spec: {type: NodePort, selector:");
    let opening = |port: &str| published.replace("ingress: [", &format!("ingress: [{{ports: [{{port: {port}}}]}}, "));
    assert_eq!(["80", "8080", "http"].map(|port| warnings_with("past its policies", &opening(port))), [1, 0, 0]);
}

#[test]
fn new_labels_get_a_warning_if_they_change_the_policies_of_old_pods() {
    let cluster = StackContext::of_any_cluster();
    let text = SHOP.replace("podSelector: {}", "podSelector: {matchLabels: {tier: inner}}");
    let earlier = apply(&read(&text, &cluster, &[]), Observed::default(), &[]).1.last.unwrap().objects;
    for (label, expected) in [("tier: inner", true), ("version: two", false)] {
        let changed = text.replace("{labels: {", &format!("{{labels: {{{label}, "));
        assert_eq!(read(&changed, &cluster, &earlier).warnings.concat().contains("the old pods of web"), expected);
    }
}

#[test]
fn a_named_port_with_two_numbers_gets_a_warning() {
    let canary = SHOP.rsplit("---").next().unwrap().replace("{name: web}", "{name: canary}");
    let with = |number: &str| format!("{SHOP}---{}", canary.replace("8080", number));
    assert_eq!(["8080", "9090"].map(|number| warnings_with("only some of its pods", &with(number))), [0, 1]);
}

#[test]
fn an_only_pod_that_may_stop_for_its_successor_gets_a_warning() {
    let text = SHOP.replace("containerPort: 8080", "containerPort: 8080, hostPort: 8080");
    let specs = ["replicas: 1", "replicas: 2", "strategy: {rollingUpdate: {maxUnavailable: 0}}"];
    assert_eq!(specs.map(|spec| warnings_with("the only pod", &text.replace("replicas: 2", spec))), [1, 0, 0]);
}
