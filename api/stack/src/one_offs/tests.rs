use std::sync::Arc;

use skep_backend::stacks::Step as Write;
use skep_proto::model::release::{PreDeployRun, Release};

use crate::decide::decide;
use crate::fake::Fake;
use crate::record::{Object, Stage, Target};
use crate::{Request, kept_images};

/// `app` sorts before `migrate`, which it waits for.
fn file(release: u32) -> String {
    let waits = "depends_on: {migrate: {condition: service_completed_successfully}}";
    format!("services: {{app: {{image: 'x:{release}', {waits}}}, migrate: {{image: 'x:{release}'}}}}")
}

fn set_release(fake: &mut Fake, name: &str, release: Release) {
    Arc::make_mut(fake.services.get_mut(name).unwrap()).release = Some(release);
}

#[test]
fn a_service_is_written_after_those_that_it_depends_on() {
    let mut fake = Fake::default();
    fake.apply(&file(1));
    fake.store(&file(2), Stage::Running);
    let mut rounds = Vec::new();
    while let actions @ [_, ..] = &fake.plan()[..] {
        let names = actions.iter().filter_map(|action| match &action.step {
            Write::UpdateService(_, _, spec) => Some(spec.annotations.name.clone()),
            _ => None,
        });
        rounds.push(Vec::from_iter(names).join(" "));
        actions.iter().for_each(|action| fake.execute(action.clone()).unwrap());
    }
    rounds.retain(|names| !names.is_empty());
    assert_eq!(rounds, ["demo_migrate", "demo_app"]);
}

#[test]
fn a_rollback_runs_only_the_one_offs_that_had_not_completed() {
    for (number, has_completed) in [(1, true), (2, false)] {
        let mut fake = Fake::default();
        fake.apply(&file(1));
        set_release(&mut fake, "demo_migrate", Release { has_completed: true, ..Release::CLEARED });
        fake.apply(&file(2));
        fake.apply(&file(3));
        let awaited = fake.roll_back(Some(number)).accepted.unwrap().awaited;
        assert_eq!(fake.services["demo_migrate"].release, Some(Release { has_completed, ..Release::CLEARED }));
        assert_eq!(fake.services["demo_app"].release, Some(Release::CLEARED));
        assert_eq!(awaited.contains("demo_migrate"), !has_completed);
    }
}

#[test]
fn the_same_files_run_a_failed_step_again() {
    let (mut fake, text) = (Fake::default(), "services: {app: {image: x, x-pre-deploy: {command: migrate}}}");
    fake.apply(text);
    assert_eq!(fake.apply(text).text, "stack demo: no changes\n");
    let pre_deploy = Some(PreDeployRun { has_failed: true, ..PreDeployRun::default() });
    set_release(&mut fake, "demo_app", Release { pre_deploy, ..Release::default() });
    let answer = fake.apply(text);
    assert!(answer.text.contains("its pre-deploy step has failed, and runs again"), "{}", answer.text);
    assert_eq!(fake.services["demo_app"].spec.task.force_update, 1);
}

#[test]
fn a_rollback_names_older_secrets_and_can_keep_those_of_today() {
    let file = |release: u32, key: &str| {
        format!("services: {{app: {{image: 'x:{release}', secrets: [key]}}}}\nsecrets: {{key: {{environment: {key}}}}}")
    };
    let mut fake = Fake::default();
    fake.apply(&file(1, "KEY"));
    let mut request = fake.request(&file(2, "KEY"));
    request.contents[0].as_mut().unwrap().data.0 = b"rotated".to_vec();
    fake.run(request);
    let note = "gets an older secret again (demo_key in place of demo_key-2); --keep-secrets keeps today's";
    assert!(fake.clone().roll_back(None).text.contains(note));

    let revisions = fake.history().revisions;
    let kept = revisions[0].with_secrets_of(std::slice::from_ref(&fake.services["demo_app"].spec));
    assert!(!fake.run(Request::of_rollback(&kept, &revisions[1])).text.contains("older secret"));
    let container = &fake.services["demo_app"].spec.task.containers[0];
    assert_eq!((container.image.as_str(), container.secrets[0].name.as_str()), ("x:1", "demo_key-2"));
}

#[test]
fn a_revision_has_the_digest_that_its_tag_stood_for() {
    let (mut fake, pinned) = (Fake::default(), format!("x:latest@sha256:{}", "a".repeat(64)));
    let mut targets =
        decide(&fake.request("services: {app: {image: x}}"), Default::default(), &fake, fake.now).unwrap().targets;
    for target in &mut targets {
        if let Object::Service { spec, .. } = &mut target.wanted {
            spec.0.task.containers[0].image.clone_from(&pinned);
        }
    }
    kept_images::record(&mut targets, &fake);
    let Some(Target { name, wanted: Object::File(_, content), .. }) =
        targets.into_iter().find(|target| target.name == "demo.revision.1.1")
    else {
        panic!("the revision is stored");
    };
    let annotations = skep_proto::model::Annotations { name, labels: content.labels };
    let config = skep_proto::model::ConfigSpec { annotations, data: content.data.0.into(), templating: None };
    fake.execute(Write::CreateConfig(config).into()).unwrap();
    assert_eq!(kept_images::of_revisions(&fake), [pinned.clone()].into());
    let revision = fake.history().revisions.remove(0);
    assert_eq!(Request::of_rollback(&revision, &revision).wanted.images(), [pinned].into());
}
