//! Plans of real files.

mod several_files;

use std::sync::Arc;

use serde_json::{Value, json};
use skep_core::apply::plan::{FileSeen, NetworkSeen, Observed, ServiceSeen, VolumeSeen, plan, remembered};
use skep_core::world::sample::Sample;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::plan::Shown;
use skep_proto::labels::{DOCUMENT_LABEL, OBJECT_LABEL};
use skep_proto::model::stack::plan::{How, Plan, PlanStep, Prune, Refusal};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::task::Platform;
use skep_proto::model::{FileKind, Node, NodeRole, ServiceMode};

use crate::fake::{self, FakeDisk};

fn wanted(text: &str) -> Wanted {
    let stack = fake::read(&[("stack.yml", text)], &fake::options(), &FakeDisk::default());
    Wanted::from(&stack.unwrap_or_else(|p| panic!("{p}")))
}

/// Executes a plan on `observed`, and stores the revision.
pub fn carried_out(plan: &Plan, wanted: &Wanted, mut observed: Observed) -> Observed {
    for step in &plan.steps {
        match step.clone() {
            PlanStep::MakeNetwork { name, spec } => {
                observed.networks.insert(name, NetworkSeen { id: "n".into(), spec });
            }
            PlanStep::MakeFile { kind, name, file } => {
                let same_as = Some(wanted.files[file].name.clone());
                observed.files.push(FileSeen { kind, id: name.clone(), name, same_as, is_ours: true });
            }
            PlanStep::MakeService { name, spec, .. } => {
                observed.services.insert(name, ServiceSeen { id: "s".into(), version: 1, spec });
            }
            PlanStep::ChangeService { name, spec, .. } => observed.services.get_mut(&name).unwrap().spec = spec,
            PlanStep::RemoveService { name, .. } => drop(observed.services.remove(&name)),
            PlanStep::RemoveNetwork { name, .. } => drop(observed.networks.remove(&name)),
            PlanStep::SetNamespace { name, pods: Some(pods), .. } => drop(observed.namespaces.insert(name, *pods)),
            PlanStep::SetNamespace { name, pods: None, .. } => drop(observed.namespaces.remove(&name)),
            PlanStep::RemoveFile { name, .. } => observed.files.retain(|f| f.name != name),
        }
    }
    observed.last = Some(wanted.resolved(&plan.names));
    observed.held.extend(observed.last.as_ref().unwrap().references());
    observed
}

fn applied(text: &str) -> (Wanted, Observed) {
    let wanted = wanted(text);
    let plan = plan(&wanted, &Observed::default(), How::default());
    let observed = carried_out(&plan, &wanted, Observed::default());
    (wanted, observed)
}

fn nodes(names: &[&str]) -> Vec<Arc<Node>> {
    let mut world = Sample::new(names);
    for name in names {
        world.node(name).spec.role = if name.starts_with('m') { NodeRole::Manager } else { NodeRole::Worker };
    }
    world.nodes.into_iter().map(Arc::new).collect()
}

const PRUNE: How = How { force: false, prune: Prune::Owned };
const TWO: &str = "services: {web: {image: nginx, deploy: {replicas: 2}}, db: {image: mysql:8, environment: {A: 1}}}\n";

#[test]
fn a_first_apply_creates_and_a_second_does_nothing() {
    let wanted = wanted(TWO);
    let first = plan(&wanted, &Observed::default(), PRUNE);
    assert_eq!(
        Shown(&first).to_string(),
        "+ create network demo_default\n+ create service demo_db\n    image: mysql:8\n    tasks: 1\n\
         + create service demo_web\n    image: nginx\n    tasks: 2\n\
         note: without a `restart` key, a crash leaves demo_db and demo_web stopped until the next apply; \
         `restart: unless-stopped` keeps a service running\nstack demo: 3 to create\n"
    );
    let observed = carried_out(&first, &wanted, Observed::default());
    let second = plan(&wanted, &observed, PRUNE);
    assert_eq!(Shown(&second).to_string(), "stack demo: no changes\n");
}

#[test]
fn a_change_lists_each_field() {
    let (_, observed) = applied(TWO);
    let new = wanted(
        "services: {web: {image: 'nginx:2', deploy: {replicas: 3}}, db: {image: mysql:8, environment: {B: 1}}}\n",
    );
    let text = Shown(&plan(&new, &observed, PRUNE)).to_string();
    let expected = "~ change service demo_db\n    variable A: (hidden) -> (none)\n    variable B: (none) -> (hidden)\n\
        ~ change service demo_web\n    replicas: 2 -> 3\n    image: nginx:latest -> nginx:2\n\
        stack demo: 2 to change\n";
    assert_eq!(text, expected);
}

#[test]
fn objects_that_left_the_files_are_removed_last() {
    let (_, mut observed) = applied(TWO);
    let by_hand = ServiceSeen {
        id: "h".into(),
        version: 1,
        spec: wanted("services: {hand: {image: x, network_mode: none}}").services["demo_hand"].clone(),
    };
    observed.services.insert("demo_hand".into(), by_hand);
    let new = wanted("services: {web: {image: nginx, deploy: {replicas: 2}, network_mode: host}}\n");
    let removing = plan(&new, &observed, PRUNE);
    let steps: Vec<String> =
        removing.steps.iter().map(|s| format!("{s:?}").split_whitespace().next().unwrap().to_owned()).collect();
    assert_eq!(steps, ["ChangeService", "RemoveService", "RemoveNetwork"]);
    assert!(removing.notes[0].contains("demo_hand is not in the files and is left alone"));
    assert_eq!(plan(&new, &observed, How::default()).steps.len(), 1, "not without prune");
    let all = plan(&new, &observed, How { prune: Prune::Labelled, ..PRUNE });
    assert!(all.steps.contains(&PlanStep::RemoveService { name: "demo_hand".into(), id: "h".into() }));
}

#[test]
fn changes_outside_of_the_files_are_kept_and_reported_until_forced() {
    let (same, mut observed) = applied(TWO);
    let spec = &mut observed.services.get_mut("demo_web").unwrap().spec;
    spec.mode = ServiceMode::Replicated { replicas: 5 };
    spec.task.force_update = 7;
    let nothing = plan(&same, &observed, PRUNE);
    assert_eq!(
        Shown(&nothing).to_string(),
        "! service demo_web was changed outside of the files and keeps the change; --force undoes it:\n    replicas: 5, the files say 2\nstack demo: no changes\n"
    );
    let image = wanted(
        "services: {web: {image: 'nginx:2', deploy: {replicas: 2}}, db: {image: mysql:8, environment: {A: 1}}}\n",
    );
    let keeping = plan(&image, &observed, PRUNE);
    let PlanStep::ChangeService { spec, .. } = &keeping.steps[0] else { panic!("{keeping:?}") };
    assert_eq!(
        (&spec.to_json()["Mode"]["Replicated"]["Replicas"], &spec.to_json()["TaskTemplate"]["ForceUpdate"]),
        (&json!(5), &json!(7))
    );
    assert_eq!(spec.to_json()["TaskTemplate"]["ContainerSpec"]["Image"], "nginx:2");
    let back = plan(&same, &observed, How { force: true, ..PRUNE });
    let PlanStep::ChangeService { spec, .. } = &back.steps[0] else { panic!("{back:?}") };
    assert_eq!(spec.to_json()["Mode"]["Replicated"]["Replicas"], 2);
    assert!(back.drift.is_empty());
    let scaled = wanted(&TWO.replace("replicas: 2", "replicas: 3"));
    assert!(
        Shown(&plan(&scaled, &observed, PRUNE)).to_string().contains("replicas: 5 -> 3"),
        "the files changed later"
    );
}

#[test]
fn a_stack_of_another_client_can_be_applied() {
    let (same, mut observed) = applied(TWO);
    observed.last = None;
    let spec = &mut observed.services.get_mut("demo_web").unwrap().spec;
    spec.task.containers[0].image = "nginx:latest@sha256:abc".into();
    spec.task.placement.platforms = vec![Platform { architecture: "amd64".into(), os: "linux".into() }];
    assert!(plan(&same, &observed, PRUNE).is_empty());
    let scaled = wanted(&TWO.replace("replicas: 2", "replicas: 3"));
    let change = plan(&scaled, &observed, PRUNE);
    let PlanStep::ChangeService { spec, .. } = &change.steps[0] else { panic!("{change:?}") };
    assert_eq!(
        spec.to_json()["TaskTemplate"],
        observed.services["demo_web"].spec.to_json()["TaskTemplate"],
        "no task is replaced"
    );

    let (_, observed) = applied("services: {web: {image: nginx, platform: linux/amd64}}\n");
    let change = plan(&wanted("services: {web: {image: nginx}}\n"), &observed, PRUNE);
    assert!(
        Shown(&change).to_string().contains("placement.platforms"),
        "what the files had goes with them: {change:?}"
    );
}

#[test]
fn changed_content_creates_a_config_and_keeps_the_old_one_while_a_revision_needs_it() {
    let text = |content: &str| {
        format!("services: {{web: {{image: x, configs: [conf]}}}}\nconfigs: {{conf: {{content: {content}}}}}\n")
    };
    let (_, mut observed) = applied(&text("a"));
    assert_eq!(observed.files[0].name, "demo_conf");
    observed.files[0].same_as = None;
    let second = wanted(&text("b"));
    let rolled = plan(&second, &observed, PRUNE);
    assert_eq!(
        Shown(&rolled).to_string(),
        "+ create config demo_conf-2\n~ change service demo_web\n    config /conf: demo_conf -> demo_conf-2\nstack demo: 1 to create, 1 to change\n"
    );
    let mut observed = carried_out(&rolled, &second, observed);
    assert!(plan(&second, &observed, PRUNE).is_empty());
    observed.held.remove(&(FileKind::Config, "demo_conf".into()));
    assert_eq!(plan(&second, &observed, PRUNE).steps.len(), 1, "the first is unused");
    observed.files[0].same_as = Some("demo_conf".into());
    observed.files[1].same_as = None;
    let back = plan(&wanted(&text("a")), &observed, How::default());
    assert!(Shown(&back).to_string().contains("config /conf: demo_conf-2 -> demo_conf\n"), "{back:?}");
}

#[test]
fn impossible_changes_are_refused() {
    let (_, observed) = applied(TWO);
    let global =
        wanted("services: {web: {image: nginx, deploy: {mode: global}}, db: {image: mysql:8, environment: {A: 1}}}\n");
    assert!(plan(&global, &observed, PRUNE).refusals[0].message.contains("the mode cannot change"));
    let foreign = Observed { foreign: [("demo_web".to_owned(), "other".to_owned())].into(), ..Observed::default() };
    assert!(plan(&wanted(TWO), &foreign, PRUNE).refusals[0].message.contains("belongs to the stack other"));
}

#[test]
fn a_new_service_is_described() {
    let observed = Observed { nodes: nodes(&["w2", "m1", "w1"]), ..Observed::default() };
    let text = "services:\n  web:\n    image: nginx\n    environment: {PASSWORD: sesame}\n    ports: ['8080:80', {target: 53, published: 53, protocol: udp, mode: host}]\n\
                \x20   volumes: ['./data:/data', 'v:/v:ro']\n    deploy: {placement: {constraints: [node.role==worker]}}\nvolumes: {v: }\n";
    let plan = plan(&wanted(text), &observed, PRUNE);
    let expected = "+ create service demo_web\n    image: nginx\n    tasks: 1\n    port 8080 of every node -> 80/tcp\n    port 53 of the task's node -> 53/udp\n\
        \x20   mount /data: /project/data of w1 or w2, created if it is missing\n    mount /v: volume demo_v, read-only\n    nodes: node.role==worker (w1 and w2)\n";
    assert!(Shown(&plan).to_string().contains(expected), "{plan:?}");
    let shown = json!(Shown(&plan).report());
    let service = &shown["changes"][1];
    assert_eq!(service["nodes"], json!(["w1", "w2"]));
    assert!(
        service["fields"].to_string().contains("/project/data") && !shown.to_string().contains("sesame"),
        "{shown}"
    );
}

/// skep adds fields to files for a single host that `docker stack deploy` does not add. They alone must not replace
/// tasks.
#[test]
fn a_stack_of_another_client_keeps_its_tasks() {
    let text = "services: {web: {image: x, container_name: n, volumes: ['/srv:/srv']}}\n";
    let (same, mut observed) = applied(text);
    observed.last = None;
    let spec = &mut observed.services.get_mut("demo_web").unwrap().spec;
    spec.task.networks[0].aliases = vec!["web".into()];
    spec.task.containers[0].mounts[0].bind = None;
    assert!(plan(&same, &observed, PRUNE).is_empty());
    // Both are applied together with another change, and when tasks fail because of the missing directory.
    let other = plan(&wanted(&text.replace("image: x", "image: y")), &observed, PRUNE);
    let PlanStep::ChangeService { spec, .. } = &other.steps[0] else { panic!("{other:?}") };
    assert_eq!(spec.to_json()["TaskTemplate"]["Networks"][0]["Aliases"], json!(["web", "n"]));
    observed.lacks_folder.insert("demo_web".into());
    assert_eq!(plan(&same, &observed, PRUNE).steps.len(), 1);
    // After an apply, the field belongs to the files.
    observed.lacks_folder.clear();
    observed.last = Some(wanted("services: {web: {image: x, volumes: ['/srv:/srv']}}\n"));
    assert!(Shown(&plan(&same, &observed, PRUNE)).to_string().contains("aliases"));
}

#[test]
fn a_release_that_the_cluster_rolled_back_is_tried_again_and_manual_changes_stay() {
    let release = |image: &str| format!("services: {{web: {{image: '{image}'}}}}\n");
    let (good, mut observed) = applied(&release("x:1"));
    let bad = wanted(&release("x:2"));
    observed.last = Some(bad.clone());
    observed.services.get_mut("demo_web").unwrap().spec.mode = ServiceMode::Replicated { replicas: 5 };
    assert!(plan(&bad, &observed, PRUNE).is_empty(), "somebody went back by hand");
    observed
        .rolled_back
        .insert("demo_web".into(), [&good, &bad].map(|stack| stack.services["demo_web"].clone()).into());
    let again = plan(&bad, &observed, PRUNE);
    let [PlanStep::ChangeService { spec, .. }] = again.steps.as_slice() else { panic!("{again:?}") };
    assert_eq!(spec.to_json()["TaskTemplate"]["ContainerSpec"]["Image"], "x:2");
    assert_eq!(spec.to_json()["Mode"]["Replicated"]["Replicas"], 5);
}

#[test]
fn start_first_on_a_written_volume_is_noted() {
    let notes = |mount: &str, more: &str| {
        let text = format!(
            "services: {{db: {{image: x, restart: always, volumes: ['{mount}'], deploy: {{{more} update_config: {{order: start-first}}}}}}}}
volumes: {{data: {{}}}}"
        );
        plan(&wanted(&text), &Observed::default(), PRUNE).notes
    };
    assert!(
        notes("data:/d", "")[0].starts_with("service demo_db asks for start-first and writes to the volume demo_data")
    );
    for (mount, more) in [("data:/d:ro", ""), ("/d", ""), ("data:/d", "labels: [skep.volume-writers=many],")] {
        assert_eq!(notes(mount, more), Vec::<String>::new(), "{mount} {more}");
    }
}

#[test]
fn a_pull_policy_of_never_is_set_exported_and_removed() {
    let (never, observed) = applied("services: {web: {image: x, pull_policy: never}}\n");
    assert_eq!(never.services["demo_web"].to_json()["TaskTemplate"]["Pod"]["First"]["pull"], "Never");
    let services = never.services.to_json();
    let from = crate::export::Export { stack: "demo", services, ..Default::default() };
    assert!(crate::compose::export::export(&from).unwrap().contains("pull_policy: never"));
    let plain = wanted("services: {web: {image: x}}\n");
    let after = carried_out(&plan(&plain, &observed, PRUNE), &plain, observed);
    assert_eq!(after.services["demo_web"].spec.task.containers[0].pod, None);
    assert_eq!(Shown(&plan(&plain, &after, PRUNE)).to_string(), "stack demo: no changes\n");
}

#[test]
fn links_order_the_start_unless_they_form_a_cycle() {
    let order = |db: &str, web: &str| {
        let stack =
            wanted(&format!("services: {{db: {{image: x, {db}}}, web: {{image: x, links: ['db:sql'], {web}}}}}"));
        stack.services["demo_web"].to_json()["Labels"]["skep.depends-on"].clone()
    };
    assert_eq!(order("", ""), "demo_db:service_started");
    assert_eq!(order("", "depends_on: {db: {condition: service_healthy}}"), "demo_db:service_healthy");
    assert_eq!(order("links: [web]", ""), Value::Null);
}

#[test]
fn a_service_of_kubectl_is_not_changed() {
    let (_, mut observed) = applied("services: {web: {image: x}}");
    let labels = &mut observed.services.get_mut("demo_web").unwrap().spec.annotations.labels;
    labels.insert(DOCUMENT_LABEL.into(), "1".into());
    labels.insert(OBJECT_LABEL.into(), "Deployment demo/web".into());
    let refused = plan(&wanted("services: {web: {image: y}}"), &observed, PRUNE);
    let message = "the service demo_web belongs to kubectl: change it there, or release it with \
        `kubectl -n demo delete --cascade=orphan deployment web`";
    assert_eq!(refused.refusals, [Refusal { about: "demo_web".into(), message: message.into() }]);
}

const DATABASE: &str = "services: {db: {image: x, volumes: ['data:/v'], deploy: {}}}\nvolumes: {data: {}}\n";

#[test]
fn a_change_of_backups_and_standbys_restarts_nothing() {
    let protected = DATABASE.replace("data: {}", "data: {labels: {skep.backup: '@daily', skep.standby: 2}}");
    let created = Shown(&plan(&wanted(&protected), &Observed::default(), PRUNE)).to_string();
    assert!(created.contains("mount /v: volume demo_data, backups at @daily, 2 standbys\n"), "{created}");
    let (_, observed) = applied(DATABASE);
    assert_eq!(
        Shown(&plan(&wanted(&protected), &observed, PRUNE)).to_string(),
        "~ change service demo_db\n    volume at /v, label skep.backup: (none) -> @daily\n    \
         volume at /v, label skep.standby: (none) -> 2\n\
         note: service demo_db: only the backups or standbys of its volumes change; no task is restarted\n\
         stack demo: 1 to change\n"
    );
    assert_eq!(plan(&wanted(&protected.replace("image: x", "image: y")), &observed, PRUNE).notes, [""; 0]);
}

#[test]
fn a_claim_that_several_containers_mount_changes_its_backups_without_a_restart() {
    let mounts = "image: x, volumeMounts: [{name: d, mountPath: /d}]";
    let pod = format!(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: d}}\nspec: {{}}\n---\n\
         apiVersion: v1\nkind: Pod\nmetadata: {{name: db}}\nspec:\n  containers: [{{name: a, {mounts}}}, {{name: b, {mounts}}}]\n  \
         volumes: [{{name: d, persistentVolumeClaim: {{claimName: d}}}}]\n"
    );
    let protected = wanted(&pod.replace("{name: d}", "{name: d, annotations: {skep.standby: '1'}}"));
    let changed = plan(&protected, &applied(&pod).1, PRUNE);
    assert!(Shown(&changed).to_string().contains("no task is restarted"), "{changed:?}");
}

#[test]
fn a_constraint_that_moves_a_volume_says_so() {
    let (_, mut observed) = applied(DATABASE);
    observed.nodes = nodes(&["w1", "w2", "w3"]);
    let users = vec![skep_proto::model::volume::VolumeUser { service: "demo_db".into(), slot: 1 }];
    observed.volumes.push(VolumeSeen { name: "demo_data".into(), node: observed.nodes[0].id, users });
    let notes = |constraint: &str, labels: &str| {
        let deploy =
            format!("deploy: {{placement: {{constraints: ['node.hostname{constraint}']}}, labels: [{labels}]}}");
        plan(&wanted(&DATABASE.replace("deploy: {}", &deploy)), &observed, PRUNE).notes.concat()
    };
    let start = "node w1 does not satisfy the constraints of demo_db: the volume demo_data";
    assert_eq!(notes("!=w1", ""), format!("{start} will move to w2 or w3"));
    assert_eq!(notes("==w9", ""), format!("{start} cannot move, because no other node satisfies them"));
    assert_eq!(
        notes("!=w1", "skep.volume-policy=stay"),
        format!("{start} stays there, because of skep.volume-policy=stay")
    );
    assert_eq!(notes("!=w2", ""), "");
}

#[test]
fn a_mount_that_is_added_or_of_another_type_takes_one_line() {
    let (_, observed) = applied("services: {db: {image: x, volumes: ['/srv:/a']}}\n");
    let new = wanted("services: {db: {image: x, volumes: ['a:/a', 'b:/b']}}\nvolumes: {a: {}, b: {}}\n");
    let text = Shown(&plan(&new, &observed, PRUNE)).to_string();
    let expected = "    mount /a: bind /srv -> volume demo_a\n    mount /b: (none) -> volume demo_b\n";
    assert!(text.contains(expected) && !text.contains("Mounts."), "{text}");
}
