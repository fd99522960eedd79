//! Reads realistic stacks and compares the result with checked-in files: `testdata/NAME.yml` and `NAME.json`.
//! `SKEP_RECORD=1 cargo test -p skep-manifest compose` updates the results, which are reviewed like code.

use std::path::PathBuf;

use serde_json::{Value, json};
use skep_core::apply::plan::{NetworkSeen, Observed, ServiceSeen, plan};
use skep_docker_json::as_json::AsJson;
use skep_docker_json::requests;
use skep_proto::model::stack::plan::How;
use skep_proto::model::stack::wanted::Wanted;

use crate::compose::export::export;
use crate::export::Export;
use crate::fake::{self, FakeDisk};
use crate::stack::Stack;

/// The stacks. Those with `shared-` were written by users.
pub const STACKS: [&str; 16] = [
    "wordpress-mysql",
    "voting-app",
    "traefik",
    "prometheus-grafana",
    "redis-cluster",
    "elasticsearch-kibana",
    "rabbitmq",
    "flask-redis",
    "mysql-replica",
    "nextcloud",
    "gitea",
    "kafka",
    "observability",
    "shared-adminer",
    "shared-wordpress",
    "shared-middleware",
];

fn path(name: &str, ending: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/compose/testdata").join(format!("{name}.{ending}"))
}

fn disk() -> FakeDisk {
    FakeDisk::with(&[
        (".env", "DB_PASSWORD=of-env\nACME_EMAIL=ops@example.org\n"),
        ("alerts.yml", "groups: []\n"),
        ("rabbit.txt", "hare"),
        ("root.txt", "root"),
        ("nginx.conf", "events {}\n"),
        ("flask.env", "# of the page\nexport DEBUG=0\nGREETING='hello $USER'\n"),
        (
            "database.yml",
            "services:\n  db:\n    image: postgres:16\n    environment: {POSTGRES_PASSWORD: '${DB_PASSWORD}'}\n    volumes: ['db:/var/lib/postgresql/data']\n    healthcheck: {test: pg_isready}\nvolumes: {db: }\n",
        ),
    ])
}

pub fn read(name: &str) -> Stack {
    let text = std::fs::read_to_string(path(name, "yml")).unwrap();
    let mut options = fake::options();
    options.environment.insert("SECRET_KEY".into(), "of the caller".into());
    options.environment.insert("DB_PASSWORD".into(), "of the caller".into());
    if name == "kafka" {
        options.profiles = vec!["load".into()];
    }
    fake::read(&[(&format!("{name}.yml"), &text)], &options, &disk()).unwrap_or_else(|p| panic!("{name}:\n{p}"))
}

fn shown(stack: &Stack) -> Value {
    let parts = &stack.parts;
    json!({
        "services": parts.services.iter().map(|s| requests::service_spec(&s.whole_spec())).collect::<Vec<_>>(),
        "networks": parts.networks.iter().map(requests::network_create).collect::<Vec<_>>(),
        "external_networks": parts.external_networks.iter().map(|(name, _)| name).collect::<Vec<_>>(),
        "files": parts.files.iter().map(|f| json!({
            "kind": f.kind.word(), "name": f.name, "template": f.template_driver,
            "content": f.content.as_ref().map(|c| String::from_utf8_lossy(&c.0).into_owned()),
        })).collect::<Vec<_>>(),
        "volumes": parts.volumes.iter().map(|v| &v.name).collect::<Vec<_>>(),
        "warnings": stack.warnings,
    })
}

#[test]
fn stacks_become_what_was_recorded() {
    let records = std::env::var_os("SKEP_RECORD").is_some();
    for name in STACKS {
        let found = format!("{:#}\n", shown(&read(name)));
        if records {
            std::fs::write(path(name, "json"), &found).unwrap();
            continue;
        }
        let expected = std::fs::read_to_string(path(name, "json")).unwrap_or_default();
        assert!(
            found == expected,
            "{name} differs from testdata/{name}.json; if this is intended, record it again: {found}"
        );
    }
}

#[test]
fn each_stack_can_be_planned() {
    for name in STACKS {
        let wanted = Wanted::from(&read(name));
        let first = plan(&wanted, &Observed::default(), How::default());
        assert!(first.refusals.is_empty() && !first.is_empty(), "{name}: {first:?}");
    }
}

/// The dashboard's applies are never written as JSON, and their networks are compared with those of a stored revision.
#[test]
fn a_revision_stores_the_networks_of_a_stack_whole() {
    for name in STACKS {
        let networks = Wanted::from(&read(name)).networks;
        assert_eq!(AsJson::from_json(networks.to_json()), Ok(networks), "{name}");
    }
}

/// Applying the exported file must not change anything.
#[test]
fn an_exported_stack_applies_to_no_changes() {
    for name in STACKS {
        let stack = read(name);
        let wanted = Wanted::from(&stack);
        let from = Export {
            stack: "demo",
            services: wanted.services.to_json(),
            networks: wanted.networks.to_json(),
            ..Export::default()
        };
        let text = export(&from).unwrap_or_else(|problem| panic!("{name}: {problem}"));
        let again = fake::read(&[("export.yml", &text)], &fake::options(), &FakeDisk::default());
        let again = again.unwrap_or_else(|p| panic!("{name}:\n{p}\n{text}"));
        let seen =
            |spec: &skep_proto::model::ServiceSpec| ServiceSeen { id: "s".into(), version: 1, spec: spec.clone() };
        let observed = Observed {
            services: wanted.services.iter().map(|(k, v)| (k.clone(), seen(v))).collect(),
            networks: wanted
                .networks
                .iter()
                .map(|(k, v)| (k.clone(), NetworkSeen { id: "n".into(), spec: v.clone() }))
                .collect(),
            ..Observed::default()
        };
        let plan = plan(&Wanted::from(&again), &observed, How::default());
        assert!(plan.is_empty() && plan.notes.is_empty(), "{name}: {plan:?}\n{text}");
    }
}

#[test]
fn a_built_image_is_exported_by_the_name_in_its_label() {
    let stack = fake::read(&[("f.yml", "services: {web: {build: .}}")], &fake::options(), &disk()).unwrap();
    let wanted = Wanted::from(&stack);
    let mut services = wanted.services.to_json();
    let networks = wanted.networks.to_json();
    let pinned = format!("demo-web@sha256:{}", "0".repeat(64));
    services.get_mut("demo_web").unwrap()["TaskTemplate"]["ContainerSpec"]["Image"] = json!(pinned);
    let text = export(&Export { stack: "demo", services, networks, ..Export::default() }).unwrap();
    assert!(text.contains("image: demo-web\n"), "{text}");
}

#[test]
fn a_service_may_have_a_build_an_image_or_both() {
    let text = "services:\n  redis:\n    image: redis\n  web:\n    build:\n      context: .\n      dockerfile: Dockerfile\n    ports:\n      - 8080:5000\n";
    let image = |files: &[(&str, &str)]| {
        let stack = fake::read(files, &fake::options(), &disk()).unwrap();
        let web = stack.parts.services.iter().find(|service| service.key == "web").unwrap().clone();
        (web.spec.task.containers[0].image.clone(), web.build.unwrap().has_image)
    };
    assert_eq!(image(&[("web-redis.yml", text)]), ("demo-web".into(), false));
    // Another file names the built image.
    let over = "services: {web: {image: example/web}}\n";
    let files = [("web-redis.yml", text), ("over.yml", over)];
    assert_eq!(image(&files), ("example/web".into(), true));
}
