//! `skep apply`: plan, drift, pruning, history, waiting, dependencies, and stacks of the stock client.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

struct Project<'a> {
    lab: &'a Lab,
    dir: tempfile::TempDir,
}

impl<'a> Project<'a> {
    fn new(lab: &'a Lab) -> Self {
        Self { lab, dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn skep(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.lab.skep("m1", arguments)
    }

    /// Applies without waiting.
    fn apply(&self, file: &Path, more: &[&str]) -> anyhow::Result<String> {
        self.skep(&[&["apply", "-d", "--stack", "demo", "-f", file.to_str().unwrap()], more].concat())
    }

    fn spec(&self, service: &str) -> Value {
        self.lab.inspect("m1", "service", service).unwrap()
    }

    fn configs(&self) -> Vec<String> {
        let listed = self.lab.docker("m1", "config ls --format {{.Name}}").unwrap();
        listed.lines().filter(|name| !name.contains(".revision.")).map(str::to_owned).collect()
    }
}

fn stack(content: &str, replicas: u8, more: &str) -> String {
    format!(
        "services:\n  web:\n    image: busybox:test\n    stop_grace_period: 0s\n    command: sleep 1000000\n    environment: {{GREETING: '${{GREETING:-hello}}'}}\n\
         \x20   configs: [{{source: conf, target: /c}}]\n    secrets: [key]\n    deploy: {{replicas: {replicas}}}\n{more}\
         configs: {{conf: {{content: '{content}'}}}}\nsecrets: {{key: {{file: ./key}}}}\n"
    )
}

#[test]
#[ignore = "needs root"]
fn a_stack_is_planned_applied_changed_by_hand_rolled_back_and_pruned() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let project = Project::new(&lab);
    project.write("key", "one");
    let other = "  other: {image: 'busybox:test', stop_grace_period: 0s, command: sleep 1000000}\n";
    let file = project.write("stack.yml", &stack("first", 1, other));
    let path = file.to_str().unwrap();

    // A plan touches nothing; an apply waits until all runs; a second one has nothing to do.
    let said = project.apply(&file, &["--dry-run"]).unwrap();
    assert!(said.contains("+ create service demo_web") && said.ends_with("stack demo: 5 to create\n"), "{said}");
    assert!(project.configs().is_empty());
    project.skep(&["apply", "--stack", "demo", "-f", path]).unwrap();
    assert_eq!(lab.running("m1", "demo_web").len(), 1, "it has waited");
    let before = project.spec("demo_web");
    assert_eq!(project.apply(&file, &[]).unwrap(), "stack demo: no changes\n");
    assert_eq!(project.spec("demo_web")["Version"], before["Version"], "nothing was touched");
    let history = project.skep(&["stack", "history", "demo"]).unwrap();
    assert_eq!(history.lines().count(), 2, "{history}");

    // New content rotates the config and the secret; the old ones are kept for a rollback.
    project.write("key", "two");
    project.write("stack.yml", &stack("second", 1, other));
    let said = project.apply(&file, &[]).unwrap();
    for line in ["+ create config demo_conf-2", "+ create secret demo_key-2", "config /c: demo_conf -> demo_conf-2"] {
        assert!(said.contains(line), "{line}: {said}");
    }
    assert_eq!(project.configs(), ["demo_conf", "demo_conf-2"]);
    assert_eq!(project.apply(&file, &[]).unwrap(), "stack demo: no changes\n");

    // Manual drift is reported, preserved across another change, and reverted on request.
    lab.docker("m1", "service scale --detach demo_web=2").unwrap();
    let said = project.apply(&file, &[]).unwrap();
    assert!(said.contains("replicas: 2, the files say 1") && said.contains("no changes"), "{said}");
    let diff = project.skep(&["stack", "diff", "--stack", "demo", "-f", path, "-o", "json"]).unwrap();
    let diff: Value = serde_json::from_str(&diff).unwrap();
    assert_eq!(diff["drift"][0]["service"], "demo_web");
    assert_eq!(diff["changes"].as_array().unwrap().len(), 0);
    let said = project.apply(&file, &["--force"]).unwrap();
    assert!(said.contains("replicas: 2 -> 1"), "{said}");

    // Roll back to the first revision with its config and today's secret, and prune objects that are no longer wanted.
    let said = project.skep(&["stack", "rollback", "-d", "demo", "1"]).unwrap();
    assert!(said.contains("config /c: demo_conf-2 -> demo_conf\n"), "{said}");
    let container = &project.spec("demo_web")["Spec"]["TaskTemplate"]["ContainerSpec"];
    assert_eq!(
        (&container["Configs"][0]["ConfigName"], &container["Secrets"][0]["SecretName"]),
        (&"demo_conf".into(), &"demo_key-2".into())
    );
    project.write("stack.yml", &stack("second", 1, ""));
    let said = project.apply(&file, &[]).unwrap();
    assert!(said.contains("- remove service demo_other") && said.contains("-> demo_conf-2"), "{said}");
    assert!(project.skep(&["stack", "rollback", "demo", "99"]).unwrap_err().to_string().contains("no revision 99"));

    a_failed_update_is_reported_with_its_log(&project);
    a_service_waits_in_the_cluster(&project);
    files_of_one_stack_leave_each_other_alone(&project);
    folders_that_are_bound_are_made(&project);
    project.skep(&["stack", "rm", "demo"]).unwrap();
    eventually("nothing of the stack is left", || {
        let left = lab.docker("m1", "config ls -q")? + &lab.docker("m1", "secret ls -q")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    });
    a_stack_of_the_stock_client_is_the_same_and_is_taken_over(&lab);
}

fn a_failed_update_is_reported_with_its_log(project: &Project<'_>) {
    let text = |command: &str| {
        format!(
            "services:\n  bad:\n    image: busybox:test\n    command: {command}\n    deploy: {{restart_policy: {{delay: 0s}}, update_config: {{failure_action: pause, monitor: 2s}}}}\n"
        )
    };
    let file = project.write("bad.yml", &text("sleep 1000000"));
    let path = file.to_str().unwrap().to_owned();
    project.skep(&["apply", "-d", "--stack", "bad", "-f", &path]).unwrap();
    project.lab.wait_for_running("m1", "bad_bad", 1);
    project.write("bad.yml", &text("[sh, -c, 'echo the disk is on fire; exit 3']"));
    let error = project.skep(&["apply", "--stack", "bad", "-f", &path]).unwrap_err().to_string();
    assert!(error.contains("the update is paused") && error.contains("the disk is on fire"), "{error}");
    project.skep(&["stack", "rm", "bad"]).unwrap();

    let late = "services: {never: {image: 'busybox:test', command: 'sleep 9', deploy: {placement: {constraints: [node.labels.x == y]}}}}\n";
    let file = project.write("late.yml", late);
    let apply = ["apply", "--stack", "late", "--timeout", "1s", "-f", file.to_str().unwrap()];
    let error = project.skep(&apply).unwrap_err().to_string();
    assert!(error.contains("not done after 1 s") && error.contains("late_never: 0/1"), "{error}");
    project.skep(&["stack", "rm", "late"]).unwrap();
}

fn a_service_waits_in_the_cluster(project: &Project<'_>) {
    let text = "services:\n  web: {image: 'busybox:test', stop_grace_period: 0s, command: sleep 1000000, depends_on: {migrate: {condition: service_completed_successfully}, db: {condition: service_healthy}}}\n\
                \x20 migrate: {image: 'busybox:test', command: 'true', depends_on: {db: {condition: service_healthy}}}\n\
                \x20 db: {image: 'busybox:test', stop_grace_period: 0s, command: [sh, -c, 'sleep 2; echo > /up; sleep 1000000'], healthcheck: {test: [CMD-SHELL, '[ -e /up ]'], interval: 200ms, retries: 100}}\n";
    let file = project.write("order.yml", text);
    project.skep(&["apply", "--stack", "order", "-f", file.to_str().unwrap()]).unwrap();
    let started = |service: &str| {
        let id = project.lab.docker("m1", &format!("service ps -q --no-trunc {service}")).unwrap();
        let at =
            project.lab.docker("m1", &["inspect", "--format", "{{.Status.Timestamp}}", id.lines().next().unwrap()]);
        at.unwrap()
    };
    let db = started("order_db");
    let migrate = started("order_migrate");
    let web = started("order_web");
    assert!(db < migrate && migrate < web, "{db} {migrate} {web}");
    project.skep(&["stack", "rm", "order"]).unwrap();
}

/// As with `kubectl apply`, one file after the other.
fn files_of_one_stack_leave_each_other_alone(project: &Project<'_>) {
    let apply = |name: &str, text: &str| {
        let file = project.write(name, text);
        project.skep(&["apply", "-d", "--stack", "parts", file.to_str().unwrap()])
    };
    let pod = |name: &str, more: &str| {
        format!(
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec: {{replicas: 0, selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{containers: [{{name: c, image: 'busybox:test'{more}}}]}}}}}}\n"
        )
    };
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: key}\nstringData: {word: sesame}\n";
    let said = apply("secret.yml", secret).unwrap();
    assert!(said.contains("+ create secret parts_key.word"), "{said}");
    apply("api.yml", &pod("api", ", env: [{name: K, valueFrom: {secretKeyRef: {name: key, key: word}}}]")).unwrap();
    let said = apply("web.yml", &pod("web", "")).unwrap();
    assert!(said.contains("service parts_api is not in the files and is left alone"), "{said}");
    let service =
        "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {selector: {app: api}, ports: [{port: 80}]}\n";
    let said = apply("service.yml", service).unwrap();
    assert!(said.contains("~ change service parts_api"), "{said}");
    let names = project.lab.docker("m1", "service ls --format {{.Name}}").unwrap();
    assert!(names.contains("parts_api") && names.contains("parts_web"), "{names}");
    let spec = project.spec("parts_api")["Spec"].to_string();
    assert!(spec.contains(r#""SecretName":"parts_key.word""#) && !spec.contains("sesame"), "{spec}");
    project.skep(&["stack", "rm", "parts"]).unwrap();
}

fn folders_that_are_bound_are_made(project: &Project<'_>) {
    // As for a client on a server.
    let project = Project { lab: project.lab, dir: skep_tests::shared_folder() };
    let file = project.write("bound.yml", "services: {web: {image: 'busybox:test', stop_grace_period: 0s, command: [sh, -c, 'echo > /data/it'], restart: 'no', volumes: ['./made/here:/data']}}\n");
    let said = project.skep(&["apply", "--stack", "bound", file.to_str().unwrap()]).unwrap();
    assert!(said.contains("mount /data: ./made/here, the node's own /"), "{said}");
    assert!(project.dir.path().join("made/here/it").exists());
    project.skep(&["stack", "rm", "bound"]).unwrap();
}

/// Both clients produce the same specs from one file, so each can take over the other's stack.
fn a_stack_of_the_stock_client_is_the_same_and_is_taken_over(lab: &Lab) {
    let project = Project::new(lab);
    let file = project.write("both.yml", include_str!("apply/both.yml"));
    project.write("key", "secret");
    project.write("conf", "config");
    project.write("more.env", "FROM_FILE=1\nB=of the file\n");
    let path = file.to_str().unwrap();
    lab.docker("m1", &format!("stack deploy --detach=true -c {path} both")).unwrap();
    let said = project.skep(&["apply", "-d", "--stack", "both", "-f", path, "--dry-run"]).unwrap();
    // Compose's meaning needs a label and a record of the storage.
    let changes: Vec<_> = said.lines().filter(|line| !line.starts_with("note: ")).collect();
    let label = "    label skep.reachable: (none) -> started";
    assert_eq!(changes, ["~ change service both_web", label, "stack both: 1 to change"]);
    let services = ["both_web", "both_all", "both_job"];
    let of_docker: Vec<Value> = services.map(|s| normalised(&project.spec(s)["Spec"])).to_vec();
    project.skep(&["apply", "-d", "--stack", "both", "-f", path]).unwrap();
    lab.docker("m1", "stack rm both").unwrap();
    eventually("the networks are gone", || {
        let left = lab.docker("m1", "network ls -q --filter label=com.docker.stack.namespace=both")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    });
    project.skep(&["apply", "-d", "--stack", "both", "-f", path]).unwrap();
    // An export round-trips without changes.
    let exported = project.skep(&["stack", "export", "both", "-o", "compose"]).unwrap();
    let export = project.write("export.yml", &exported);
    let said = project.skep(&["stack", "diff", "--stack", "both", "-f", export.to_str().unwrap()]).unwrap();
    assert_eq!(said, "stack both: no changes\n");
    for (name, expected) in services.into_iter().zip(of_docker) {
        assert_eq!(normalised(&project.spec(name)["Spec"]), expected, "{name}");
    }
    lab.docker("m1", "stack rm both").unwrap();
}

/// A spec in canonical order, without empty values and without ids, which differ between deployments.
fn normalised(spec: &Value) -> Value {
    match spec {
        Value::Object(map) => {
            let is_id =
                |key: &str| key.ends_with("ID") && key.len() > 3 || key == "Target" && !map.contains_key("Type");
            let says =
                |v: &Value| !matches!(v, Value::Null | Value::Bool(false)) && *v != Value::Object(Default::default());
            let value = |key: &str, value: &Value| {
                let mut value = normalised(value);
                // skep creates missing directories, as Compose does.
                if key == "BindOptions"
                    && value["CreateMountpoint"] == true
                    && let Some(options) = value.as_object_mut()
                {
                    options.remove("CreateMountpoint");
                }
                // The order of aliases is irrelevant.
                if key == "Aliases"
                    && let Some(names) = value.as_array_mut()
                {
                    names.sort_by_key(Value::to_string);
                }
                value
            };
            let kept = map.iter().filter(|(key, _)| !is_id(key) && *key != "skep.reachable");
            let kept = kept.map(|(k, v)| (k.clone(), value(k, v)));
            kept.filter(|(_, v)| says(v)).collect::<serde_json::Map<_, _>>().into()
        }
        Value::Array(list) => {
            let mut items: Vec<Value> = list.iter().map(normalised).collect();
            if items.iter().all(Value::is_object) {
                items.sort_by_key(Value::to_string);
            }
            items.into()
        }
        other => other.clone(),
    }
}
