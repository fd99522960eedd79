use skep_proto::model::{Labels, route};

use crate::fake::{self, FakeDisk};
use crate::stack::Stack;

fn read(text: &str) -> Result<Stack, String> {
    fake::read(&[("f.yml", text)], &fake::options(), &FakeDisk::default()).map_err(|error| error.to_string())
}

/// A file with the keys of a service in its second line, and those of a volume in its fourth.
fn compose(service: &str, volume: &str) -> Result<Stack, String> {
    read(&format!("services:\n  web: {{image: x, volumes: ['db:/v'], {service}}}\nvolumes:\n  db: {{{volume}}}\n"))
}

fn labels(service: &str) -> Labels {
    compose(service, "").unwrap().parts.services[0].whole_spec().annotations.labels.to_labels()
}

fn addresses(x_route: &str) -> Vec<String> {
    route::read(&labels(&format!("x-route: {x_route}"))).unwrap().iter().map(route::Route::address).collect()
}

fn deployment(own: &str, of_pods: &str, more: &str) -> Result<Stack, String> {
    read(&format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web, annotations: {{{own}}}}}\nspec:\n  \
         selector: {{matchLabels: {{a: b}}}}\n  template:\n    \
         metadata: {{labels: {{a: b}}, annotations: {{{of_pods}}}}}\n    \
         spec: {{containers: [{{name: a, image: x}}]}}\n{more}"
    ))
}

#[test]
fn a_wrong_key_gets_one_warning_with_its_line_and_the_right_key() {
    for (service, volume, right) in [
        ("", "labels: ['skep.bakup=@daily']", "skep.bakup is unknown and has no effect; did you mean skep.backup?"),
        ("", "labels: {skep.Backup: '@daily'}", "did you mean skep.backup?"),
        ("", "labels: {skep_backup: '@daily'}", "did you mean skep.backup?"),
        ("", "labels: {skep.stanby: 1}", "did you mean skep.standby?"),
        ("", "x-backup: '@daily'", "did you mean skep.backup, a label of the volume"),
        (
            "labels: {skep.route: a.test}",
            "",
            "skep.route has no effect there: it is a label of the service (deploy.labels",
        ),
        ("labels: {skep.backup.dump: pg_dump}", "", "deploy.labels"),
        ("x-schedule: '@daily'", "", "x-schedule has no effect there: it is a key under deploy"),
        ("x-routes: a.test", "", "did you mean x-route?"),
        ("deploy: {x-autoscaling: 1-3}", "", "did you mean x-autoscale?"),
        ("deploy: {x-shedule: '@daily'}", "", "did you mean x-schedule?"),
        ("deploy: {labels: {skep.routes: a.test}}", "", "did you mean skep.route?"),
        ("deploy: {labels: {skep.autoscaling.max: 3}}", "", "did you mean skep.autoscale.max?"),
        ("deploy: {labels: {io.skep.partition: 99}}", "", "io.skep.partition has no effect"),
    ] {
        let warnings = compose(service, volume).unwrap().warnings;
        let line = if volume.is_empty() { 2 } else { 4 };
        let [warning] = &warnings[..] else { panic!("{service}{volume}: {warnings:?}") };
        assert!(warning.starts_with(&format!("f.yml:{line}:")) && warning.contains(right), "{warning}");
    }
}

#[test]
fn anchors_and_the_keys_of_others_get_no_warning() {
    let text = "x-common: &common {image: x}\nx-backup: &backup {}\nx-route: &route a.test\nservices:\n  \
                web: {<<: *common, x-route: *route, x-logging: a, x-environment: b, labels: [traefik.enable=true]}\n";
    assert_eq!(read(text).unwrap().warnings, [""; 0]);
}

#[test]
fn a_route_is_not_left_open_or_doubled() {
    for (keys, right) in [
        ("x-route: a.test, deploy: {labels: {skep.route.allowlist: 192.0.2.0/24}}", "did you mean skep.route.allow?"),
        ("x-route: a.test, deploy: {labels: {skep.route.basicauth: users}}", "did you mean skep.route.basic-auth?"),
        ("x-route: a.test, deploy: {labels: {skep.route.path: /api}}", "skep.route=HOST/PATH"),
        ("x-route: a.test, labels: {skep.route.allow: 192.0.2.0/24}", "deploy.labels"),
        ("x-route: {host: a.test, whitelist: 192.0.2.0/24}", "did you mean allow?"),
        ("x-route: a.test, x-allow: 192.0.2.0/24", "x-route: {host: HOST, allow: …}"),
        ("x-route: a.test, deploy: {x-basic-auth: users}", "x-route: {host: HOST, basic-auth: …}"),
        ("x-route: a.test, x-routes: {allow: 192.0.2.0/24}", "open to anybody"),
        ("x-route: true", "names no host"),
    ] {
        let error = compose(keys, "").unwrap_err();
        assert!(error.starts_with("f.yml:2:") && error.contains(right), "{error}");
    }
}

#[test]
fn a_path_belongs_to_each_host_and_false_is_no_route() {
    assert_eq!(addresses("{host: [a.test, b.test], path: /api}"), ["a.test/api", "b.test/api"]);
    assert_eq!(addresses("{host: a.test, path: [/api, admin]}"), ["a.test/api", "a.test/admin"]);
    assert_eq!(addresses("{host: [a.test, b.test]}"), ["a.test", "b.test"]);
    assert_eq!(addresses("[false, 'HTTPS://bücher.test']"), ["xn--bcher-kva.test"]);
    assert!(!route::has_any(&labels("x-route: false, deploy: {x-autoscale: false}")));
}

#[test]
fn values_are_read_as_people_type_them() {
    let web = labels(
        "x-route: {host: a.test, sticky: True, max-body: 10Mi}, deploy: {x-autoscale: {max: 3, memory: 512Mi}, \
         labels: {skep.route.hold: 5min}}",
    );
    let keys = ["route.sticky", "route.max-body", "autoscale.memory", "route.hold"];
    assert_eq!(keys.map(|key| &web[&format!("skep.{key}")]), ["true", "10MiB", "512MiB", "5m"]);
    let canary = read("services: {web: {image: x, x-route: a.test, deploy: {x-canary: {steps: [10%, 50%]}}}}").unwrap();
    assert_eq!(canary.parts.services[0].spec.annotations.labels["skep.canary.steps"], "10,50");
    let job = labels("deploy: {mode: replicated-job, x-schedule: {times: '@Daily', deadline: 1d}}");
    assert_eq!([&job["skep.schedule"], &job["skep.schedule.deadline-seconds"]], ["@daily", "86400"]);
    let volume = compose("", "labels: {skep.standby.every: 5min}").unwrap().parts.volumes.remove(0);
    assert_eq!(volume.options.unwrap().labels["skep.standby.every"], "5m");
}

#[test]
fn objects_of_kubernetes_are_checked_by_the_same_table() {
    let claim = |metadata: &str| {
        format!(
            "---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: db, {metadata}}}, \
             spec: {{accessModes: [ReadWriteOnce]}}}}\n"
        )
    };
    for (own, of_pods, more, right) in [
        ("skep.default: docker", "", String::new(), "did you mean skep.defaults?"),
        ("io.skep.partition: '99'", "", String::new(), "io.skep.partition has no effect"),
        ("", "skep.rebalance: auto", String::new(), "a workload's annotation"),
        ("", "", claim("annotations: {skep.bakup: '@daily'}"), "did you mean skep.backup?"),
        ("", "", claim("labels: {skep.standby: '1'}"), "an annotation of the PersistentVolumeClaim"),
    ] {
        let stack = deployment(own, of_pods, &more).unwrap();
        assert_eq!(stack.warnings.iter().filter(|line| line.contains(right)).count(), 1, "{:?}", stack.warnings);
        assert!(!stack.parts.services[0].spec.annotations.labels.contains_key("io.skep.partition"));
    }
    let right = deployment("skep.rebalance: Auto", "skep.backup.before: sync", "").unwrap();
    assert_eq!(right.warnings, [""; 0]);
    assert_eq!(right.parts.services[0].spec.annotations.labels["skep.rebalance"], "auto");
    let open = deployment("skep.route: a.test", "skep.route.allow: 192.0.2.0/24", "").unwrap_err();
    assert!(open.contains("open to anybody"), "{open}");
}

#[test]
fn forward_authentication_names_a_service_of_the_file_and_guards_all_routes() {
    let all = labels("x-route: [a.test, b.test], deploy: {labels: {skep.route.forward-auth: 'http://web:81/web'}}");
    let url = format!("http://{}_web:81/web", all[skep_proto::labels::STACK_LABEL]);
    assert_eq!([&all["skep.route.forward-auth"], &all["skep.route.2.forward-auth"]], [&url; 2]);
    for (keys, part) in [
        ("x-route: {host: a.test, forward-auth: sso.test/verify}", "a URL of a service"),
        ("x-route: {host: a.test, forwardauth: 'http://sso/verify'}", "did you mean forward-auth?"),
        ("x-route: a.test, x-forward-auth: 'http://sso/verify'", "open to anybody"),
        ("x-route: {host: a.test, response-headers: {X-A: \"b\\nSet-Cookie: c\"}}", "one line"),
    ] {
        let error = compose(keys, "").unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}
