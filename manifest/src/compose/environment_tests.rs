//! Environments, stored variables, and routes without a host.

use proptest::prelude::*;
use skep_docker_json::stack::WantedJson;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::sources::Environment;

use crate::fake::{self, FakeDisk};
use crate::sources::read_again;
use crate::{Options, Problems, Stack};

const SHOP: &str = "
services:
  web:
    image: web
    env_file: .env
    container_name: shop
    x-route: [shop.example.com -> 8000, {host: www.example.com, redirect-to: 'https://shop.example.com'}]
    labels: {traefik.enable: 'true'}
    secrets: [key]
    networks: [proxy]
  db:
    image: db
    environment: {PASSWORD: $PASSWORD}
    ports: ['${PORT:-5432}:5432']
    volumes: [data:/data, /srv/dumps:/dumps, /etc/localtime:/etc/localtime]
volumes: {data: {name: shop-data, external: true}}
networks: {proxy: {external: true}}
secrets: {key: {file: key}}
";

fn options(environment: Option<&str>, has_override: bool) -> Options {
    let own_environment = environment.map(|name| Environment { name: name.to_owned(), has_override });
    Options { own_environment, domain: "apps.test".into(), ..fake::options() }
}

fn staging(files: &[(&str, &str)], own: Option<&str>) -> Result<Stack, Problems> {
    let production = [(".env", "PASSWORD=of-production"), ("key", "of-production")];
    let inputs: Vec<_> =
        [("compose.yml", SHOP)].into_iter().chain(own.map(|own| ("compose.staging.yml", own))).collect();
    fake::read(&inputs, &options(Some("staging"), own.is_some()), &FakeDisk::with(&[&production, files].concat()))
}

fn hosts(stack: &Stack) -> Vec<String> {
    let routes = stack.parts.services.iter().flat_map(|service| service.spec.routes());
    routes.map(|route| format!("{}:{} {}", route.host, route.port, route.redirect_to).trim().to_owned()).collect()
}

#[test]
fn an_environment_has_nothing_of_production() {
    let stack = staging(&[(".env.staging", "PASSWORD=own"), ("key.staging", "own")], None).unwrap();
    let redirect = "www-demo-staging.apps.test:80 https://demo-staging.apps.test";
    assert_eq!(
        (&*stack.name, hosts(&stack)),
        ("demo-staging", vec!["demo-staging.apps.test:8000".into(), redirect.into()])
    );
    let wanted = Wanted::from(&stack);
    let specs = serde_json::to_string(&WantedJson(Wanted { sources: None, checkout: None, ..wanted.clone() })).unwrap();
    for shared in ["shop-data", "/srv/dumps", "PublishedPort", "traefik", "example.com", "container-name"] {
        assert!(!specs.contains(shared), "{shared}: {specs}");
    }
    assert!(specs.contains("/etc/localtime") && wanted.external_networks.is_empty());
    assert!(!serde_json::to_string(&WantedJson(wanted.clone())).unwrap().contains("of-production"));
    assert_eq!(stack.parts.files[0].content.as_ref().unwrap().0, b"own");
}

#[test]
fn no_mount_shows_production_s_values_or_data() {
    let file = "services:
      writer: {image: x, volumes: [/srv/both:/both, ./.env:/app/.env:ro]}
      reader: {image: x, volumes: [/srv/both:/both:ro, /srv/fonts:/fonts:ro]}";
    let disk = FakeDisk::with(&[(".env", "A=1"), (".env.staging", "A=2")]);
    let stack = fake::read(&[("compose.yml", file)], &options(Some("staging"), false), &disk).unwrap();
    let sources: Vec<_> =
        stack.parts.services.iter().flat_map(|one| one.spec.mounts()).map(|one| &*one.source).collect();
    assert!(sources[0].starts_with("demo-staging_"), "{sources:?}");
    assert_eq!(sources[1..], ["/project/.env.staging", sources[0], "/srv/fonts"]);
}

#[test]
fn a_stored_variable_does_not_rename_the_stack() {
    let read = |stored: &[(&str, &str)]| {
        let stored = stored.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let options = Options { stack: None, stored, ..fake::options() };
        fake::read(&[("compose.yml", "services: {web: {image: x}}")], &options, &FakeDisk::default()).unwrap().name
    };
    assert_eq!(read(&[("COMPOSE_PROJECT_NAME", "other")]), read(&[]));
}

#[test]
fn a_missing_file_of_values_is_named() {
    let problems = staging(&[], None).unwrap_err().to_string();
    assert!(problems.contains("/project/.env.staging") && problems.contains("/project/key.staging"), "{problems}");
}

#[test]
fn what_its_own_file_or_its_variables_say_stays() {
    let own = "services: {web: {x-route: !override beta.example.com}}\nvolumes: {data: {name: beta-data}}";
    let stack = staging(&[(".env.staging", "PASSWORD=own\nPORT=15432"), ("key.staging", "own")], Some(own)).unwrap();
    let db = &stack.parts.services[1].spec;
    assert_eq!(hosts(&stack), ["beta.example.com:80"]);
    assert_eq!(db.ports().map(|port| port.published).collect::<Vec<_>>(), [Some(15432)]);
    assert!(db.mounts().any(|mount| mount.source == "beta-data"));
}

#[test]
fn a_route_with_only_a_port_gets_a_name_below_the_base_domain() {
    let file = "services: {web: {image: x, x-route: 8000}, api_v2: {image: x, x-route: {port: 81}}}";
    let read = |options| fake::read(&[("compose.yml", file)], &options, &FakeDisk::default());
    assert_eq!(hosts(&read(options(None, false)).unwrap()), ["demo.apps.test:8000", "api-v2-demo.apps.test:81"]);
    assert_eq!(hosts(&read(options(Some("pr-1"), false)).unwrap())[0], "demo-pr-1.apps.test:8000");
    assert!(read(fake::options()).unwrap_err().to_string().contains("--domain"), "only one can answer all hosts");
}

#[test]
fn kept_files_lack_unused_variables_and_follow_stored_ones() {
    let file = "services: {web: {image: x, environment: [URL]}}";
    let disk = FakeDisk::with(&[(".env", "DEPLOY_KEY='two\nlines'\nPASSWORD=old\nURL=db://${PASSWORD}@db\n")]);
    let mut kept = fake::read(&[("compose.yml", file)], &fake::options(), &disk).unwrap().kept.unwrap();
    assert_eq!(kept.dotenv().unwrap(), "PASSWORD=old\nURL=db://${PASSWORD}@db\n");
    kept.stored.insert("PASSWORD".into(), "new".into());
    assert_eq!(read_again(&kept).unwrap().parts.services[0].spec.task.containers[0].env, ["URL=db://new@db"]);
}

proptest! {
    #[test]
    fn no_two_environments_share_a_name_a_host_a_port_or_a_volume(one in "[a-z][a-z0-9]{0,8}", other in "[a-z][a-z0-9]{0,8}") {
        prop_assume!(one != other);
        let claims = |environment: Option<&str>| {
            let suffix = environment.map(|name| format!(".{name}")).unwrap_or_default();
            let disk = FakeDisk::with(&[(&format!(".env{suffix}"), "PASSWORD=x"), (&format!("key{suffix}"), "x")]);
            let wanted = Wanted::from(&fake::read(&[("compose.yml", SHOP)], &options(environment, false), &disk).unwrap());
            let mut all: Vec<_> = wanted.networks.keys().chain(&wanted.external_networks).cloned().collect();
            all.extend(wanted.files.iter().map(|file| file.name.clone()));
            for (name, spec) in &wanted.services {
                all.extend(spec.routes().iter().map(|route| route.host.clone()).chain([name.clone()]));
                all.extend(spec.mounts().map(|mount| mount.source.clone()).filter(|source| source != "/etc/localtime"));
                all.extend(spec.ports().map(|port| format!("{:?}", port.published)));
            }
            all
        };
        let [own, others @ ..] = [Some(&*one), Some(&*other), None].map(claims);
        prop_assert_eq!(own.iter().find(|claim| others.iter().any(|all| all.contains(claim))), None);
    }

    #[test]
    fn the_kept_lines_of_any_file_have_its_used_values(text in "([AB#]?[= ]?['\"]?[a-z\n]{0,3}['\"]?\r?\n?){0,6}") {
        let read = |text: &str| {
            let mut all = Default::default();
let mut problems = Problems::new();
            super::dotenv::read(Default::default(), text, &Default::default(), &mut all, &mut problems);
            (problems.count() == 0).then_some(all)
        };
        let kept = super::dotenv::only(&text, |name| name == "A");
        if let Some(mut all) = read(&text) {
            all.retain(|name, _| name == "A");
            prop_assert_eq!(read(&kept), Some(all));
        }
    }
}
