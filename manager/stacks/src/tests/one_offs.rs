use skep_core::apply::Object;

use crate::testing::Cluster;
use crate::transactions::Transactions;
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
    let changes = cluster.decide(&cluster.request(&file(2))).apply.unwrap().changes;
    let services = changes.iter().filter(|change| change.service().is_some());
    assert_eq!(services.map(|change| &change.name).collect::<Vec<_>>(), ["demo_migrate", "demo_app"]);
}

#[test]
fn a_revision_has_the_digest_that_its_tag_stood_for() {
    let mut cluster = Cluster::new();
    let pinned = format!("x:latest@sha256:{}", "a".repeat(64));
    let mut apply = cluster.decide(&cluster.request("services: {app: {image: x}}")).apply.unwrap();
    for change in &mut apply.changes {
        if let Object::Service { spec, .. } = &mut change.wanted {
            spec.task.containers[0].image.clone_from(&pinned);
        }
    }
    kept_images::record(&mut apply, &cluster.state());
    cluster.write(&mut Transactions::of(apply, &cluster.state()), usize::MAX).unwrap();
    assert_eq!(kept_images::of_revisions(&cluster.state()), [pinned.clone()].into());
    let revision = cluster.history().revisions.remove(0);
    assert_eq!(Request::of_rollback(&revision, &revision).wanted.images(), [pinned].into());
}
