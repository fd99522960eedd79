use skep_backend::stacks::Step as Write;

use crate::decide::decide;
use crate::record::{Object, Stage, Target};
use crate::testing::Cluster;
use crate::{Request, kept_images};

/// `app` sorts before `migrate`, which it waits for.
fn file(release: u32) -> String {
    let waits = "depends_on: {migrate: {condition: service_completed_successfully}}";
    format!("services: {{app: {{image: 'x:{release}', {waits}}}, migrate: {{image: 'x:{release}'}}}}")
}

#[test]
fn a_service_is_written_after_those_that_it_depends_on() {
    let mut cluster = Cluster::new();
    cluster.apply(&file(1));
    cluster.store(&file(2), Stage::Running);
    let mut rounds = Vec::new();
    while let actions @ [_, ..] = &cluster.plan()[..] {
        let names = actions.iter().filter_map(|action| match &action.step {
            Write::UpdateService(_, _, spec) => Some(spec.annotations.name.clone()),
            _ => None,
        });
        rounds.push(Vec::from_iter(names).join(" "));
        actions.iter().for_each(|action| cluster.execute(action.clone()).unwrap());
    }
    rounds.retain(|names| !names.is_empty());
    assert_eq!(rounds, ["demo_migrate", "demo_app"]);
}

#[test]
fn a_rollback_names_older_secrets_and_can_keep_those_of_today() {
    let file = |release: u32, key: &str| {
        format!("services: {{app: {{image: 'x:{release}', secrets: [key]}}}}\nsecrets: {{key: {{environment: {key}}}}}")
    };
    let mut cluster = Cluster::new();
    cluster.apply(&file(1, "KEY"));
    let mut request = cluster.request(&file(2, "KEY"));
    request.contents[0].as_mut().unwrap().data.0 = b"rotated".to_vec();
    cluster.run(request);
    let note = "gets an older secret again (demo_key in place of demo_key-2); --keep-secrets keeps today's";
    assert!(cluster.under_new_leader().roll_back(None).text.contains(note));

    let revisions = cluster.history().revisions;
    let kept = revisions[0].with_secrets_of(std::slice::from_ref(&cluster.service("demo_app").spec));
    assert!(!cluster.run(Request::of_rollback(&kept, &revisions[1])).text.contains("older secret"));
    let app = cluster.service("demo_app");
    let container = &app.spec.task.containers[0];
    assert_eq!((container.image.as_str(), container.secrets[0].name.as_str()), ("x:1", "demo_key-2"));
}

#[test]
fn a_revision_has_the_digest_that_its_tag_stood_for() {
    let (mut cluster, pinned) = (Cluster::new(), format!("x:latest@sha256:{}", "a".repeat(64)));
    let mut targets = decide(
        &cluster.request("services: {app: {image: x}}"),
        Default::default(),
        &*cluster.state(),
        cluster.world.now,
    )
    .unwrap()
    .targets;
    for target in &mut targets {
        if let Object::Service { spec, .. } = &mut target.wanted {
            spec.0.task.containers[0].image.clone_from(&pinned);
        }
    }
    kept_images::record(&mut targets, &*cluster.state());
    let Some(Target { name, wanted: Object::File(_, content), .. }) =
        targets.into_iter().find(|target| target.name == "demo.revision.1.1")
    else {
        panic!("the revision is stored");
    };
    let annotations = skep_proto::model::Annotations { name, labels: content.labels };
    let config = skep_proto::model::ConfigSpec { annotations, data: content.data.0.into(), templating: None };
    cluster.execute(Write::CreateConfig(config).into()).unwrap();
    assert_eq!(kept_images::of_revisions(&*cluster.state()), [pinned.clone()].into());
    let revision = cluster.history().revisions.remove(0);
    assert_eq!(Request::of_rollback(&revision, &revision).wanted.images(), [pinned].into());
}
