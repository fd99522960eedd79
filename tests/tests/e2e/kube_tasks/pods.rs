//! Volumes, variables, restarts, states and namespaces of pods.

use anyhow::ensure;
use serde_json::{Value, json};
use skep_tests::{Lab, eventually};

use super::{Cluster, IDLE, container, object, pod, running, workload};

fn settings(value: &str) -> Value {
    object("v1", "ConfigMap", "settings", json!({"data": {"level": value, "empty": ""}}))
}

#[test]
#[ignore = "needs root"]
fn files_follow_their_objects_and_variables_are_those_of_the_start() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let spec = running(
        IDLE,
        json!({
            "containers": [{
                "args": ["$(LEVEL)"],
                "envFrom": [{"secretRef": {"name": "login"}, "prefix": "DB_"}],
                "env": [
                    {"name": "LEVEL", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "level"}}},
                    field("POD", "metadata.name"),
                    field("UID_", "metadata.uid"),
                    {"name": "BOTH", "value": "$(LEVEL) $(DB_password) $$(LEVEL)"},
                    {"name": "MEMORY", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
                ],
                "resources": {"limits": {"memory": "64Mi"}},
                "volumeMounts": [
                    {"name": "settings", "mountPath": "/etc/site"},
                    {"name": "settings", "mountPath": "/fixed", "subPath": "level"},
                    {"name": "all", "mountPath": "/etc/site/more"},
                    {"name": "later", "mountPath": "/later"},
                    {"name": "scratch", "mountPath": "/own", "subPathExpr": "$(POD)"},
                    {"name": "scratch", "mountPath": "/scratch"},
                ],
            }],
            "volumes": [
                {"name": "settings", "configMap": {"name": "settings"}},
                {"name": "later", "configMap": {"name": "later", "optional": true}},
                {"name": "scratch", "emptyDir": {}},
                {"name": "all", "projected": {"sources": [
                    {"secret": {"name": "login", "items": [{"key": "password", "path": "db/password", "mode": 0o400}]}},
                    {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
                ]}},
            ],
        }),
    );
    let login = object("v1", "Secret", "login", json!({"stringData": {"password": "{{hunter2}}"}}));
    let mounts = json!([{"name": "memory", "mountPath": "/memory"}]);
    let mut init = container("init", "echo ran > /memory/init");
    init["volumeMounts"] = mounts.clone();
    let waiting = json!({
        "initContainers": [init],
        "containers": [{"envFrom": [{"configMapRef": {"name": "later"}}], "volumeMounts": mounts}],
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
    });
    let waiting = pod("waiting", running(IDLE, waiting));
    cluster.apply("default", &[settings("info"), login, workload("Deployment", "site", spec, json!({})), waiting]);
    let site = "deployment/site";
    cluster.prints(site, "echo $BOTH $MEMORY", "info {{hunter2}} $(LEVEL) 64");
    let [name, uid] =
        ["name", "uid"].map(|key| cluster.run(&format!("get pods -o jsonpath={{.items[0].metadata.{key}}}")));
    cluster.prints(
        site,
        "echo $POD $UID_ $(ls /scratch) $(cat /etc/site/more/name)",
        &format!("{name} {uid} {name} {name}"),
    );
    cluster.prints(
        site,
        "echo $(ls /etc/site /later) $(stat -Lc %a /etc/site/more/db/password)",
        "/etc/site: empty level more /later: 400",
    );
    assert!(!lab.docker("m1", "service inspect default_site").expect("it exists").contains("hunter2"));
    cluster.shows("get pod waiting", "0/1 CreateContainerConfigError");

    // The next daemon keeps them up to date.
    lab.lab("kill m1").and_then(|_| lab.lab("start m1")).expect("it starts again");
    cluster.shows("get pods", "1/1 Running");
    cluster.apply("default", &[settings("debug"), object("v1", "ConfigMap", "later", json!({"data": {"new": "1"}}))]);
    cluster.prints(&name, "echo $(cat /etc/site/level) $(cat /fixed) $LEVEL $(ls /later)", "debug info info new");
    cluster.prints("waiting", "echo $new $(cat /memory/init)", "1 ran");
    cluster.apply("default", &[object("v1", "ConfigMap", "later", json!({"data": {"new": "1"}, "immutable": true}))]);
    assert!(
        cluster
            .try_apply("default", &[object("v1", "ConfigMap", "later", json!({"data": {"new": "2"}}))])
            .contains("immutable")
    );
}

#[test]
#[ignore = "needs root"]
fn pods_restart_in_place_and_show_their_state() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let mounts = json!([{"name": "cache", "mountPath": "/cache"}]);
    let crashing = running(
        "until rm /cache/end 2>/dev/null; do sleep 0.1; done; exit 1",
        json!({
            "initContainers": [super::merged(container("init", "echo init >>/cache/log"), json!({"volumeMounts": mounts}))],
            "containers": [{"volumeMounts": mounts, "env": [{"name": "F", "value": "/cache/ok"}],
                "readinessProbe": {"exec": {"command": ["cat", "$(F)"]}, "periodSeconds": 1, "failureThreshold": 1}}],
            "volumes": [{"name": "cache", "emptyDir": {}}],
        }),
    );
    let missing_path = json!({"containers": [{"volumeMounts": [{"name": "images", "mountPath": "/images"}]}],
        "volumes": [{"name": "images", "hostPath": {"path": "/srv/images/none", "type": "Directory"}}]});
    let shared = json!({"shareProcessNamespace": true, "containers": [{}, container("other", "exec sleep 601")]});
    cluster.apply(
        "default",
        &[
            pod("cache", crashing),
            pod("root", running(IDLE, json!({"securityContext": {"runAsNonRoot": true}}))),
            pod("shared", running(IDLE, shared)),
            pod("gallery", running(IDLE, missing_path)),
            pod("host", running(IDLE, json!({"hostPID": true}))),
            pod(
                "hiding",
                running(
                    IDLE,
                    json!({"containers": [{"volumeMounts": [{"name": "none", "mountPath": "/tmp"}]}],
            "volumes": [{"name": "none", "secret": {"secretName": "none", "optional": true}}]}),
                ),
            ),
        ],
    );
    cluster.shows("get pod cache", "0/1 Running 0");
    cluster.prints("cache", "touch /cache/ok", "");
    cluster.shows("get pod cache", "1/1 Running 0");
    cluster.prints("cache", "mkdir -p /locks && touch /locks/a /pid && rm -f /.dockerenv", "");
    cluster.sh("cache", "touch /cache/end").ok();
    cluster.shows("get pod cache", "1/1 Running 1");
    cluster.prints("cache", "ls -d /.dockerenv /locks /pid 2>/dev/null || true", "/.dockerenv");
    cluster.shows("describe pod cache", "Last State: Terminated Reason: Error Exit Code: 1");
    cluster.shows("get events", "Warning BackOff pod/cache");
    cluster.prints("cache", "rm /cache/ok; cat /cache/log", "init");
    cluster.shows("get pod cache", "0/1 Running 1");

    cluster.shows("describe pod root", "container has runAsNonRoot and image will run as root");
    cluster.shows("get pod root", "0/1 CreateContainerConfigError 0");
    cluster.shows("describe pod gallery", "bind source path does not exist: /srv/images/none; create it on the node");
    cluster.shows("get pod gallery", "0/1 CreateContainerError 0");
    eventually("the doctor names the missing path", || {
        let text = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(text.contains("the bind source /srv/images/none does not exist on node m1"), "{text}");
        Ok(())
    });
    cluster.prints("shared -c main", "ps | grep -c 'sleep 60[01]'", "2");
    cluster.prints("hiding", "touch /tmp/x 2>/dev/null || echo read-only", "read-only");
    cluster.shows("get pod host", "0/1 Pending");
    cluster.run("label node m1 io.skep.allow=privileged");
    cluster.prints("host", "ps | grep -q '[s]kep-shim' && echo seen", "seen");
}

#[test]
#[ignore = "needs root"]
fn pods_are_debugged_and_run_for_one_command() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let site = "mkdir /site; echo hello >/site/index.html; exec httpd -f -p 127.0.0.1:80 -h /site";
    cluster.apply("default", &[pod("web", running(site, json!({"nodeName": "w1"})))]);
    cluster.prints("web", "cat /site/index.html", "hello");
    let debug = |options: &str, script: &str| {
        let start = format!("debug web --image busybox:test --profile general --attach {options} -- sh -c");
        cluster.kubectl.run(start.split(' ').chain([script]).collect::<Vec<_>>().as_slice()).expect("it is debugged");
    };
    debug("-c near", "hostname; wget -qO- 127.0.0.1; pidof httpd || echo alone");
    cluster.shows("logs web -c near", "web hello alone");
    debug("-c inside --target main", "pidof httpd; cat /proc/1/root/site/index.html");
    cluster.shows("logs web -c inside", "1 hello");
    let states = "get pod web -o jsonpath={.status.ephemeralContainerStatuses[*].state.terminated.reason}";
    cluster.shows(states, "Completed Completed");
    cluster.shows("debug web --image busybox:test --profile general -c main", "Duplicate value");
    cluster.shows("debug web --image busybox:test --profile general --target no", "Not found");
    cluster.run("debug web --profile general --copy-to copy -c main -- sleep 600");
    cluster.prints("copy", "pidof sleep", "1");
    cluster.prints("copy", "touch /mark", "");
    cluster.run("label pod copy a=b");
    cluster.shows("get pods -l a=b", "copy");
    cluster.prints("copy", "sleep 2; ls /mark", "/mark");
    cluster.run("delete pod web copy");
    cluster.shows("get pods", "No resources found");

    // Its input is empty, and ends.
    cluster.shows("run once --rm -i --restart Never --image busybox:test -- wc -c", "deleted");
    cluster.shows("get pods", "No resources found");
}
