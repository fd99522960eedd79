use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::stack::StackChange;
use skep_proto::model::stack::points::{Points, Restore, Stage, Work};
use skep_proto::model::stack::policy::Policy;

use super::copy;
use super::jobs::{self, StoredJob};
use super::point::{Part, Point};
use crate::testing::Cluster;

const SHOP: &str = "
services:
  db: {image: 'db:1', volumes: ['rows:/pg', '/srv/media:/media', '/srv/other:/other', '/etc/ssl:/ssl:ro'], container_name: pg}
  web:
    image: web:1
    ports: ['8080:80']
    x-route: {host: shop.example.com, port: 80}
    depends_on: [db]
    configs: [conf]
  mail: {image: 'mail:1', deploy: {mode: replicated-job, x-schedule: '@daily'}}
volumes: {rows: {labels: {skep.backup: '@daily'}}}
configs: {conf: {content: one}}
";

fn point(cluster: &Cluster) -> Point {
    Point::decode(&Point::of(&cluster.state(), "demo", |_| None).unwrap().encode()).unwrap()
}

fn policy(cluster: &Cluster) -> Option<(bool, u64)> {
    cluster.state().policy("demo").unwrap().map(|policy| (policy.is_on, policy.protection().interval.as_secs()))
}

#[test]
fn a_point_has_the_content_of_the_version_that_ran() {
    let mut cluster = Cluster::new();
    cluster.apply(SHOP);
    cluster.apply(&SHOP.replace("content: one", "content: two"));
    let point = point(&cluster);
    assert_eq!((point.revision, &point.contents[0].data.0[..]), (2, &b"two"[..]));
    assert_eq!(point.wanted.references().map(|(_, name)| name).collect::<Vec<_>>(), ["demo_conf"]);
    assert!(Point::decode(br#"{"format":3}"#).is_err_and(|error| error.to_string().contains("upgrade skep")));
}

#[test]
fn a_closed_copy_has_only_internal_networks() {
    let mut cluster = Cluster::new();
    cluster.apply(SHOP);
    let mut point = point(&cluster);
    copy::rename(&mut point, "test").unwrap();
    copy::close(&mut point);
    let networks = point.wanted.services.values().flat_map(|spec| &spec.task.networks);
    let targets: Vec<_> = networks.map(|network| &network.target).collect();
    assert!(!targets.is_empty());
    assert!(targets.iter().all(|target| point.wanted.networks[*target].internal), "{targets:?}");
}

#[test]
fn a_copy_takes_no_route_port_schedule_or_storage_of_the_original() {
    let mut cluster = Cluster::new();
    cluster.apply(SHOP);
    let mut point = point(&cluster);
    point.parts = vec![Part { folder: Some("/srv/media".into()), ..Part::default() }];
    assert_eq!(copy::rename(&mut point, "test").unwrap(), ["the copy has an empty volume in place of /srv/other"]);
    let [db, web, mail] = ["test_db", "test_web", "test_mail"].map(|name| &point.wanted.services[name]);
    let source = |target: &str| db.mounts().find(|mount| mount.target == target).unwrap().source.clone();
    assert_eq!(["/pg", "/media", "/ssl"].map(source), ["test_rows", &point.parts[0].record, "/etc/ssl"]);
    assert!(source("/other").starts_with("test_srv-other-"));
    assert_eq!(mail.annotations.labels["skep.schedule.suspended"], "true");
    assert!(web.annotations.labels["skep.depends-on"].starts_with("test_db"));
    let all = serde_json::to_string(&skep_docker_json::stack::WantedJson(point.wanted.clone())).unwrap();
    for taken in
        ["shop.example.com", "8080", "skep.backup", "skep.container-name", "demo_default", "demo_conf", r#""demo""#]
    {
        assert!(!all.contains(taken), "{taken} in {all}");
    }
}

#[test]
fn only_a_changed_key_in_the_file_changes_the_policy() {
    let mut cluster = Cluster::new();
    let mut apply = |key: &str| {
        cluster.apply(&format!("services: {{a: {{image: 'x:1'}}}}\n{key}"));
        policy(&cluster)
    };
    assert_eq!(apply("x-protect: {security_opt: [no-new-privileges]}"), None);
    assert_eq!(apply("x-protect: true"), Some((true, 10)));
    assert_eq!(apply("x-protect: {every: 3s}"), Some((true, 3)));
    assert_eq!(apply(""), Some((true, 3)));
    assert_eq!(apply("x-protect: false"), Some((false, 10)));
}

#[test]
fn a_guard_that_is_newer_than_the_point_stays_also_under_another_name() {
    for service in ["  web:", "  site:"] {
        let mut cluster = Cluster::new();
        cluster.apply(SHOP);
        let mut point = point(&cluster);
        cluster.apply(&SHOP.replace("port: 80}", "port: 80, allow: 192.0.2.0/24}").replace("  web:", service));
        let present = super::guards::present(&point, &cluster.state()).unwrap();
        assert_eq!(super::guards::keep(&mut point, &present).len(), 1);
        assert_eq!(
            point.request("").wanted.services["demo_web"].annotations.labels["skep.route.allow"],
            "192.0.2.0/24"
        );
    }
}

#[test]
fn a_closed_path_returns_only_with_a_guard() {
    for (guard, served) in [("", 0), (", allow: 192.0.2.0/24", 1)] {
        let routes = |point: &Point| point.wanted.services["demo_web"].routes().to_vec();
        let mut cluster = Cluster::new();
        cluster.apply(&SHOP.replace("port: 80}", &format!("port: 80{guard}}}")));
        let mut point = point(&cluster);
        let closed =
            ClosedRoute { address: routes(&point).remove(0).into(), service: "demo_web".into(), stack: "demo".into() };
        cluster.put(&Kind::ClosedRoute.path("", "one"), closed.content());
        cluster.remove_services();
        let present = super::guards::present(&point, &cluster.state()).unwrap();
        super::guards::keep(&mut point, &present);
        assert_eq!(routes(&point).len(), served);
    }
}

#[test]
fn a_limited_client_can_turn_protection_on_but_not_change_it() {
    let mut cluster = Cluster::new();
    let change = StackChange { protection: Some(Policy::default()), ..StackChange::default() };
    assert_eq!(super::check_limited(&cluster.state(), "demo", &change, false), Ok(()));
    cluster.apply(&format!("{SHOP}x-protect: true"));
    assert_eq!(
        [false, true]
            .map(|is_repository| super::check_limited(&cluster.state(), "demo", &change, is_repository).is_ok()),
        [false, true]
    );
}

#[test]
fn a_plan_names_the_failed_restore_that_has_removed_the_services() {
    let mut cluster = Cluster::new();
    let mut points = Points::default();
    cluster.apply(SHOP);
    points.begin(Work::Restore(Restore::default()));
    points.job.as_mut().unwrap().error = Some("no space".into());
    cluster.put(&Points::path("demo"), points.content());
    assert_eq!(super::failed_restore("demo", &cluster.state()), None);
    cluster.remove_services();
    assert!(super::failed_restore("demo", &cluster.state()).unwrap().contains("no space"));
}

#[test]
fn a_cancellation_replaces_the_run_of_a_job_and_its_end_removes_it() {
    let mut cluster = Cluster::new();
    let mut stored = |points: &Points| {
        cluster.put(&Points::path("demo"), points.content());
        jobs::stored(&cluster.state()).pop_first()
    };
    let job = |is_cancelled| Some(StoredJob { stack: "demo".into(), number: 1, is_cancelled });
    let mut points = Points::default();
    points.begin(Work::Restore(Restore::default()));
    assert_eq!(stored(&points), job(false));
    points.job.as_mut().unwrap().error = Some(super::CANCELLED.into());
    assert_eq!(stored(&points), job(true));
    points.job.as_mut().unwrap().stage = Stage::Ended;
    assert_eq!(stored(&points), None);
}
