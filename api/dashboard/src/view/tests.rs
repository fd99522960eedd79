//! Pages of a small cluster whose names and texts look like HTML.

use skep_core::world::sample::Sample;
use skep_observe::findings::{self, Outputs};
use skep_observe::overview::testing::overview_of;
use skep_proto::model::backup::BackupStatus;
use skep_proto::model::finding::{Code, Finding, Object};
use skep_proto::model::gateway::{CertificateStatus, RouteStatus};
use skep_proto::model::history::{Failure, Failures, Line, LoadHistory, LoadSeries, Origin};
use skep_proto::model::stack::previews::Settings;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::standby::StandbyStatus;
use skep_proto::model::status::Reason;
use skep_proto::model::storage::{StorageReport, StoredImage, StoredVolume};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::model::{TaskState, Timestamp};
use skep_stack::Revision;
use skep_stack::previews::Listing;

use super::*;
use crate::live::without_marks;

/// With the control character that pieces are marked with.
const BOLD: &str = "\u{1}<b>bold</b>";

fn snapshot() -> Snapshot {
    let mut world = Sample::new(&["m1", "w1"]);
    world.node("w1").description.hostname = BOLD.into();
    world.node("m1").spec.annotations.labels.insert("zone".into(), BOLD.into());
    let service = world.add_service("web", 2).stack(BOLD).updated(|spec| {
        let container = &mut spec.task.containers[0];
        container.image = BOLD.into();
        container.env = vec![format!("PASSWORD=secret {BOLD}"), BOLD.into()];
        container.args = vec![BOLD.into(), "--password=secret".into()];
        let side = container.clone();
        spec.task.containers.push(side);
    });
    service
        .failed(1, "m1", 1, 9)
        .failed(1, "m1", 1, 5)
        .task(1, "m1", TaskState::Running)
        .waiting(2, &Reason::other(BOLD));
    let overview = overview_of(&world.state(), &[]);
    let outputs: Outputs = [(world.services[0].id, vec![BOLD.to_owned()])].into();
    let findings = findings::find(&overview, &outputs);
    let certificate = Some(CertificateStatus { error: BOLD.into(), ..Default::default() });
    let service = "web".into();
    let routes = vec![RouteStatus { route: BOLD.into(), service, certificate, ..RouteStatus::default() }];
    let mut snapshot = Snapshot::of(overview);
    snapshot.findings = findings;
    snapshot.routes = routes;
    snapshot
}

/// Two releases, of which the second crashes three times.
fn past(snapshot: &Snapshot) -> stack::Past {
    let at = Timestamp(snapshot.made_at.0 - 1000);
    let revision = |number: u64| {
        let container = serde_json::json!({"Image": format!("{BOLD}{number}"), "Env": [format!("KEY=secret{number}")]});
        let spec = serde_json::json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}});
        let wanted = Wanted {
            services: [("web".to_owned(), skep_docker_json::requests::read_service_spec(spec).unwrap())].into(),
            ..Wanted::default()
        };
        Revision { number, author: Some(BOLD.into()), source: BOLD.into(), wanted, ..Revision::default() }
    };
    let origin = Origin { service: "web".into(), slot: 1, node: BOLD.into(), ..Origin::default() };
    let failure = Failure {
        origin: origin.clone(),
        at,
        reason: Reason::other(BOLD),
        exit_code: Some(3),
        is_restart: false,
        health_output: String::new(),
        lines: vec![BOLD.into()],
        repeats: 0,
    };
    let line = Line::new(at.0 * 1_000_000, true, format!("\x1b[31mred\x1b[0m {BOLD}\n").as_bytes());
    stack::Past {
        stack: BOLD.into(),
        production: None,
        environments: Vec::new(),
        window: stack::Window::new(stack::Choice { q: BOLD.into(), ..Default::default() }, at, snapshot.made_at),
        revisions: Ok(vec![revision(1), revision(2)]),
        failures: Ok(Failures { failures: vec![failure; 3], ..Failures::default() }),
        load: Ok(LoadHistory { services: [(BOLD.to_owned(), LoadSeries::new())].into(), ..LoadHistory::default() }),
        variables: Ok([(BOLD.to_owned(), BOLD.to_owned())].into()),
        previews: Ok(Listing {
            problem: Some(BOLD.into()),
            settings: Settings { branches: vec![BOLD.into()], ..Settings::default() },
            ..Listing::default()
        }),
        logs: Ok(stack::Logs { lines: vec![(origin, line)], missing: Vec::new() }),
    }
}

/// All pages of a snapshot as somebody with this role sees them.
fn pages(snapshot: &Snapshot, role: Role) -> Vec<String> {
    let loads = ContainerLoads::new();
    let cx = Context { snapshot, role, limit: None, path: "/", loads: &loads };
    let service = &snapshot.overview.services[0];
    let mains = [
        overview::page(&cx),
        services::page(&cx),
        service::page(&cx, service),
        nodes::page(&cx, ""),
        networks::page(&cx, None),
        routes::page(&cx),
        events::page(&cx, BOLD),
        terminal::page(&cx, snapshot.overview.tasks().next().unwrap(), BOLD),
        stack::page(&cx, &past(snapshot)),
    ];
    mains.iter().map(|main| without_marks(&shell(&cx, BOLD, true, main).into_string())).collect()
}

#[test]
fn names_and_texts_of_users_stay_text() {
    for page in pages(&snapshot(), Role::Admin) {
        assert!(!page.contains("<b>bold"), "{page}");
        assert!(page.contains("&lt;b&gt;bold"), "{page}");
    }
}

#[test]
fn volumes_come_first_and_those_with_problems_before_larger_ones() {
    let stored = StoredVolume { name: "big".into(), driver: "local".into(), size: Some(1 << 30), containers: vec![] };
    let reports = vec![("m1".into(), Ok(StorageReport { volumes: vec![stored], ..StorageReport::default() }))];
    let standby = |error: &str| StandbyStatus { node: "w2".into(), behind_seconds: Some(12), error: error.into() };
    let big = VolumeCopy {
        name: "big".into(),
        state: CopyState::Current,
        node: "m1".into(),
        standbys: vec![standby("")],
        ..VolumeCopy::default()
    };
    let away = VolumeCopy {
        name: BOLD.into(),
        state: CopyState::Unavailable,
        node: BOLD.into(),
        services: vec![BOLD.into()],
        standbys: vec![standby(BOLD)],
        backup: Some(BackupStatus { error: BOLD.into(), damage: BOLD.into(), ..BackupStatus::default() }),
        recovery_error: BOLD.into(),
        ..VolumeCopy::default()
    };
    let page = storage::page(&reports, &[big, away], &[]).into_string();
    assert_eq!((page.matches("&lt;b&gt;bold").count(), page.contains("<b>")), (7, false), "{page}");
    let order = [">Volumes<", ">unavailable<", ">big<", ">1 GiB<", ">w2, 12 s behind<", ">Disks<", ">Images<"];
    assert!(order.map(|text| page.find(text).expect(text)).is_sorted(), "{page}");
}

#[test]
fn a_viewer_sees_commands_but_neither_buttons_nor_values_of_variables() {
    let snapshot = snapshot();
    for page in pages(&snapshot, Role::Viewer) {
        assert!(!page.contains("secret"), "{page}");
        let page = page.replace("<button>Sign out<span></span></button>", "");
        assert!(!page.contains("<button>") && !page.contains("/terminal/"), "{page}");
    }
    let service = &pages(&snapshot, Role::Viewer)[2];
    assert!(service.contains("skep service rollback web") && service.contains("PASSWORD"), "{service}");
    let operator = &pages(&snapshot, Role::Operator)[2];
    assert!(!operator.contains("secret"), "{operator}");
    assert!(pages(&snapshot, Role::Admin)[2].contains("--password=secret"));
    assert!(operator.contains(">Roll back</button>") && !operator.contains(">Remove</button>"), "{operator}");
}

#[test]
fn a_cluster_without_services_says_how_to_start_one() {
    let empty = Snapshot::of(overview_of(&Sample::new(&["m1"]).state(), &[]));
    let loads = ContainerLoads::new();
    let cx = Context { snapshot: &empty, role: Role::Viewer, limit: None, path: "/", loads: &loads };
    assert!(overview::page(&cx).into_string().contains("skep service create --name hello"));
}

#[test]
fn pages_of_a_thousand_nodes_stay_small() {
    let names: Vec<String> = (0..1000).map(|i| if i < 5 { format!("m{i}") } else { format!("w{i}") }).collect();
    let mut world = Sample::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    for i in 0..300 {
        let mut service = world.add_service(&format!("s{i}"), 20).stack(&format!("stack{}", i / 10));
        for slot in 1..=20 {
            service = service.task(slot, &format!("w{}", 5 + (i * 20 + slot as usize) % 995), TaskState::Running);
        }
    }
    let large = Snapshot::of(overview_of(&world.state(), &[]));
    for page in pages(&large, Role::Admin) {
        let title = page.find("<h1>").map_or("", |at| &page[at..at + 40]);
        assert!(page.len() < 200_000, "{title} has {} bytes", page.len());
    }
}

#[test]
fn a_stack_shows_what_each_release_changed_and_a_crash_loop_once() {
    let snapshot = snapshot();
    let [operator, admin] = [Role::Operator, Role::Admin].map(|role| pages(&snapshot, role).pop().unwrap());
    for text in ["secret1</del>", "secret2</ins>", "/rollback/1", "2 more like it", ">red &lt;b"] {
        assert!(admin.contains(text), "{text}: {admin}");
    }
    assert!(!admin.contains("/rollback/2"), "it is current: {admin}");
    assert!(operator.contains("KEY") && !operator.contains("secret") && !operator.contains("/rollback/"), "{operator}");
}

#[test]
fn storage_names_images_counts_layers_once_and_flags_a_split_volume() {
    let image =
        |id: &str| StoredImage { id: id.into(), repository: "shop-web".into(), size: 1 << 30, ..Default::default() };
    let containers = ["a", "b"].map(|id| format!("shop_web.1.{}", id.repeat(25))).into();
    let volumes = vec![StoredVolume { name: "media".into(), driver: "local".into(), size: None, containers }];
    let images = vec![image("a"), image("b")];
    let report = StorageReport { images, layers_size: Some(1 << 30), volumes, ..StorageReport::default() };
    let split = Finding::new(Code::StorageSplit, Object::Volume("media".into()));
    let page = storage::page(&vec![("m1".into(), Ok(report))], &[], &[split]).into_string();
    for text in ["Images use 1 GiB", "<code>shop-web</code>", "<small>shop_web.1</small>", "split: "] {
        assert!(page.contains(text), "{text}: {page}");
    }
}

#[test]
fn an_admin_sees_no_secret_without_a_click() {
    let closed = regex::Regex::new(r#"(?s)<details( class="secret")?>.*?</details>"#).unwrap();
    for page in pages(&snapshot(), Role::Admin) {
        assert!(!closed.replace_all(&page, "").contains("secret"), "{page}");
    }
}

#[test]
fn requests_colour_a_stack_whose_tasks_run_and_warnings_are_not_red() {
    let mut world = Sample::new(&["m1"]);
    let mut service = world.add_service("shop_web", 1).stack("shop").task(1, "m1", TaskState::Running);
    service.spec().spec.annotations.labels.insert("skep.route".into(), "shop.test".into());
    let page = |status, millis| {
        let mut route = RouteStatus { route: "shop.test".into(), service: "shop_web".into(), ..Default::default() };
        (0..50).for_each(|_| route.traffic.recent.count(status, std::time::Duration::from_millis(millis)));
        let mut overview = overview_of(&world.state(), &[]);
        overview.routes = vec![route];
        let mut snapshot = Snapshot::of(overview);
        snapshot.findings = findings::find(&snapshot.overview, &Outputs::new());
        snapshot.findings.retain(|one| one.code == Code::RouteFailing);
        let warning = Finding::new(Code::StorageSplit, Object::Volume("media".into()));
        snapshot.findings.push(Finding { outcome: Outcome::Warning, ..warning });
        let cx =
            Context { snapshot: &snapshot, role: Role::Viewer, limit: None, path: "/", loads: &ContainerLoads::new() };
        without_marks(&shell(&cx, "", true, &stack::list::section(&cx)).into_string())
    };
    for (status, millis, look, health) in
        [(200, 20, "run", "1 warning"), (200, 4000, "wait", "1 warning"), (500, 20, "bad", "1 problem")]
    {
        let page = page(status, millis);
        assert!(page.contains(&format!("cell {look}")) && page.contains(health), "{page}");
        assert_eq!(page.contains("mark-bad"), status == 500);
    }
}
