//! Data that Compose has written: takeovers and imports.

use super::*;

#[test]
fn a_project_of_compose_is_taken_over_where_its_data_is() {
    let mut site = Site::new();
    let written =
        [("/db", MountSource::Path("/opt/demo/db".into())), ("/x", MountSource::Volume("0a1b".into(), String::new()))];
    let container = |name: &str, service: Option<&str>| FoundContainer {
        name: name.into(),
        service: service.map(str::to_owned),
        is_active: true,
        written: written.clone().map(|(target, source)| (target.to_owned(), source)).into(),
        ..FoundContainer::default()
    };
    site.facts.surveys.get_mut(&id("w1")).unwrap().containers =
        vec![container("demo-db-1", Some("db")), container("dump", None)];
    let loss = site.apply(&["db: volumes: ['./db:/db', /x]"], "").unwrap_err();
    assert!(loss.starts_with("/x was a volume of the container demo-db-1 and is now db:/x"), "{loss}");
    site.apply(&["db: volumes: ['./db:/db']"], "").unwrap();
    assert_eq!((site.mounts("db"), site.nodes("db")), (vec!["/db=/opt/demo/db".to_owned()], vec![id("w1")]));
    let expected = [
        "the container demo-db-1 on node w1 is Compose's, and the apply stops it: remove it once the stack runs",
        "the container dump on node w1 writes to /opt/demo/db too, and keeps running",
    ];
    assert_eq!(site.notes[2..], expected);
}

/// A site where w1 runs a container of the image `x` with this storage at `/db`.
fn beside_container(service: Option<&str>, source: MountSource) -> Site {
    let mut site = Site::new();
    site.facts.surveys.get_mut(&id("w1")).unwrap().containers.push(FoundContainer {
        name: "old".into(),
        service: service.map(str::to_owned),
        image: "x".into(),
        directory: "/opt/demo".into(),
        is_active: true,
        written: [("/db".into(), source)].into(),
        ..FoundContainer::default()
    });
    site
}

#[test]
fn a_takeover_finds_the_folder_of_a_renamed_service() {
    let mut site = beside_container(Some("db"), MountSource::Path("/opt/demo/data".into()));
    site.apply(&["pg: volumes: ['./data:/pg']"], "").unwrap();
    assert_eq!((site.mounts("pg"), site.nodes("pg")), (vec!["/pg=/opt/demo/data".to_owned()], vec![id("w1")]));
    assert!(site.notes.last().unwrap().contains("is Compose's, and the apply stops it"), "{:?}", site.notes);
}

#[test]
fn a_takeover_is_refused_if_it_would_wait_or_run_a_second_database() {
    let elsewhere = "db: volumes: ['v:/db'], deploy: {placement: {constraints: [node.hostname==w2]}}";
    for (service, line, expected) in [
        (Some("db"), elsewhere, "the volume demo_v cannot leave node w1"),
        (None, "db: volumes: ['v:/db']", "the container old on node w1 runs the same image"),
    ] {
        let mut site = beside_container(service, MountSource::Volume("demo_v".into(), String::new()));
        site.put_volume("w1", "demo_v");
        site.how.force = true;
        let refusal = site.apply(&[line], "v: ").unwrap_err();
        assert!(refusal.starts_with(expected), "{refusal}");
    }
}

#[test]
fn a_named_folder_is_imported_once_and_never_over_data() {
    let mut site = Site::new();
    site.imports.push("./db");
    for node in ["m1", "w2"] {
        site.put_path(node, "/opt/db", FoundPath::default());
    }
    let import = |site: &mut Site, node: &str, path: &str| {
        site.import_sources.insert("./db".into(), ImportSource { node: node.into(), path: path.into() });
        site.apply(&["db: volumes: ['./db:/db']"], "")
    };
    assert!(import(&mut site, "w9", "/opt/db").unwrap_err().contains("skep node ls"));
    assert!(import(&mut site, "w1", "/opt/db").unwrap_err().contains("missing or empty"));
    import(&mut site, "w2", "/opt/db/").unwrap();
    assert_eq!((site.mounts("db")[0].as_str(), site.nodes("db")), ("/db=demo_db/content", vec![id("w2")]));
    assert_eq!(site.spec("db").storage.as_ref().unwrap().relative[0].import, "/opt/db");
    import(&mut site, "w2", "/opt/db").unwrap();
    assert_eq!(site.changes, 0);
    assert!(import(&mut site, "w2", "/opt/other").unwrap_err().contains("the stack has ./db already"));
}

#[test]
fn an_anonymous_volume_is_copied_on_its_node_unless_an_older_copy_exists() {
    let site = || beside_container(Some("db"), MountSource::Volume("0a".repeat(32), String::new()));
    let mut first = site();
    let mut second = site();
    first.apply(&["db: volumes: [/db]"], "").unwrap();
    assert_eq!(first.nodes("db"), [id("w1")]);
    second.put_volume("w1", &first.spec("db").mounts().next().unwrap().source.replace("{{.Task.Slot}}", "1"));
    second.facts.surveys.get_mut(&id("w1")).unwrap().containers[0].is_running = true;
    assert!(second.apply(&["db: volumes: [/db]"], "").unwrap_err().contains("storage rm demo db:/db"));
}

#[test]
fn a_first_plan_points_to_the_same_volume_under_another_project_name() {
    for (volume, is_noted) in [("old_v", true), ("old_w", false), ("demo_v", false)] {
        let mut site = Site::new();
        site.put_volume("w1", volume);
        site.apply(&["db: volumes: ['v:/db']"], "v: ").unwrap();
        assert_eq!(site.notes.iter().any(|note| note.starts_with("v starts empty")), is_noted, "{volume}");
    }
}
