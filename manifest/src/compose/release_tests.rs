use skep_proto::model::ServiceSpec;
use skep_proto::model::pre_deploy::PreDeployStep;
use skep_proto::model::service::{FailureAction, UpdateOrder};

use crate::Options;
use crate::fake::{self, FakeDisk};

/// The service `web` with these keys, beside one that waits for `migrate` to complete.
fn read(name: &str, keys: &str, is_swarm: bool) -> Result<ServiceSpec, String> {
    let waiting = "{image: x, depends_on: {migrate: {condition: service_completed_successfully}}}";
    let other = if name == "migrate" { waiting } else { "{image: x}" };
    let text = format!("services:\n  {name}: {{image: x, {keys}}}\n  other: {other}\nvolumes: {{data: }}\n");
    let options = Options { is_swarm, ..fake::options() };
    let stack = fake::read(&[("stack.yml", &text)], &options, &FakeDisk::default()).map_err(|all| all.to_string())?;
    Ok(stack.parts.services.into_iter().find(|service| service.key == name).unwrap().spec)
}

#[test]
fn without_an_update_config_a_failed_update_is_undone_and_a_stateless_site_starts_first() {
    use UpdateOrder::{StartFirst, StopFirst};
    let order = |name: &str, keys: &str| {
        let spec = read(name, keys, false).unwrap();
        let update = spec.update.filter(|update| update.failure_action == FailureAction::Rollback)?;
        assert_eq!(spec.rollback.map_or(StopFirst, |rollback| rollback.order), update.order);
        Some(update.order)
    };
    let routed = |volume: &str| order("web", &format!("x-route: a.test, volumes: [{volume}]"));
    for stateless in ["", "'data:/d:ro'", "'/srv:/d:ro'", "'/run/a.sock:/a.sock'", "{type: tmpfs, target: /t}"] {
        assert_eq!(routed(stateless), Some(StartFirst), "{stateless}");
    }
    for storage in ["'data:/d'", "/d", "'/srv:/d'", "'./d:/d'"] {
        assert_eq!(routed(storage), Some(StopFirst), "{storage}");
    }
    assert_eq!(order("web", ""), Some(StopFirst));
    for own in ["deploy: {update_config: {delay: 1s}}", "deploy: {mode: replicated-job}", "restart: 'no'"] {
        assert_eq!(order("web", own), None, "{own}");
    }
    assert_eq!(order("migrate", ""), None);
    assert_eq!(read("web", "x-route: a.test", true).unwrap().update, None);
}

#[test]
fn steps_are_read_from_pre_start_and_from_x_pre_deploy() {
    let first =
        "{image: busybox, command: [chown, -R, '1000', /d], user: root, environment: {A: b}, per_replica: false}";
    let spec = read("web", &format!("x-pre-deploy: {{command: ./migrate 'to head'}}, pre_start: [{first}]"), false);
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let expected = [
        PreDeployStep {
            args: words(&["chown", "-R", "1000", "/d"]),
            image: "busybox".into(),
            user: "root".into(),
            env: words(&["A=b"]),
            ..PreDeployStep::default()
        },
        PreDeployStep { args: words(&["./migrate", "to head"]), ..PreDeployStep::default() },
    ];
    assert_eq!(spec.unwrap().task.pre_deploy, expected);
}

#[test]
fn mistakes_in_steps_are_named() {
    let many = format!("pre_start: [{}]", ["{command: a}"; 17].join(", "));
    for (keys, expected) in [
        ("x-pre-deploy: ./migrate", "x-pre-deploy is a mapping, like {command: ./migrate}"),
        ("x-pre-deploy: {}", "x-pre-deploy needs a command"),
        ("x-pre-deploy: {comand: a}", "did you mean command?"),
        ("pre_start: [{command: a, per_replica: true}]", "a step runs once for its service"),
        ("x-pre-deploy: {command: a}, deploy: {mode: replicated-job}", "a job has no steps"),
        (&many, "at most 16 steps"),
    ] {
        let problems = read("web", keys, false).unwrap_err();
        assert!(problems.contains(expected), "{problems}");
    }
}
