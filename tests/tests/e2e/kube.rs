//! Kubernetes manifests on a real cluster: pods, members of StatefulSets, names of Services.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use skep_tests::{Lab, eventually, images};

use crate::kubectl::Kubectl;

const POD: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data: {greeting: hello}
---
apiVersion: v1
kind: Secret
metadata: {name: site}
stringData: {word: sesame}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 3
      initContainers:
      - name: first
        image: busybox:test
        command: [sh, -c, "echo one > /shared/order"]
        volumeMounts: [{name: shared, mountPath: /shared}]
      - name: helper
        image: busybox:test
        restartPolicy: Always
        command: [sh, -c, "echo two >> /shared/order; exec sleep 1000"]
        startupProbe: {exec: {command: [cat, /shared/order]}, periodSeconds: 1}
        volumeMounts: [{name: shared, mountPath: /shared}]
      containers:
      - name: web
        image: skep/whoami:latest
        args: ["--port", "8080"]
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {path: /health, port: http}, periodSeconds: 1, failureThreshold: 1}
        livenessProbe: {tcpSocket: {port: http}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /etc/site}]
      - name: shell
        image: busybox:test
        command: [sh, -c, "echo three >> /shared/order; cat /etc/site/word; echo; exec sleep 1000"]
        lifecycle:
          preStop: {exec: {command: [sh, -c, "echo stopped >> /host/log"]}}
        volumeMounts:
        - {name: shared, mountPath: /shared}
        - {name: data, mountPath: /etc/site}
        - {name: host, mountPath: /host}
      volumes:
      - {name: shared, emptyDir: {}}
      - name: data
        projected:
          sources: [{configMap: {name: site}}, {secret: {name: site}}]
      - {name: host, hostPath: {path: HOST, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  type: NodePort
  selector: {app: site}
  ports: [{port: 80, targetPort: http, nodePort: 30080}]
"#;

const MEMBERS: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: db-read}
spec: {selector: {app: db}, ports: [{port: 8000, targetPort: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: db
        image: skep/whoami:latest
        volumeMounts: [{name: data, mountPath: /data}]
      - name: shell
        image: busybox:test
        command: [sh, -c, "[ -e /data/first ] || hostname > /data/first; exec sleep 1000"]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce]}
"#;

fn file(lab: &Lab, name: &str, text: &str) -> PathBuf {
    let path = lab.root("m1").join(name);
    std::fs::write(&path, text.replace("HOST", &lab.root("m1").join("hook").display().to_string()))
        .expect("the lab's own directory");
    path
}

fn apply(lab: &Lab, path: &std::path::Path) -> String {
    lab.skep("m1", &["apply", "-f", path.to_str().expect("a path of text"), "--stack", "k"])
        .expect("the manifest applies")
}

/// The name of the container of a task on the node where it runs: `SERVICE.SLOT.TASK[.CONTAINER]`.
fn containers(lab: &Lab, node: &str, service: &str) -> Vec<String> {
    let names = lab
        .docker(node, &["ps", "--filter", &format!("name={service}."), "--format", "{{.Names}}"])
        .expect("the node answers");
    let mut names: Vec<String> = names.lines().map(str::to_owned).collect();
    names.sort();
    names
}

fn container(lab: &Lab, node: &str, service: &str, ending: &str) -> String {
    let all = containers(lab, node, service);
    all.iter().find(|name| name.ends_with(ending)).cloned().unwrap_or_else(|| panic!("no {ending} in {all:?}"))
}

#[test]
#[ignore = "needs root"]
fn a_pod_runs_in_its_order_is_probed_and_is_taken_over_by_the_next_daemon() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let path = file(&lab, "pod.yml", POD);
    apply(&lab, &path);
    let exec = |container: &str, words: &[&str]| lab.docker("m1", &[&["exec", container], words].concat());
    let names = containers(&lab, "m1", "k_site");
    assert_eq!(names.len(), 3, "the first container, the shell and the helper run: {names:?}");
    let shell = container(&lab, "m1", "k_site", ".shell");
    assert_eq!(exec(&shell, &["cat", "/shared/order"]).unwrap(), "one\ntwo\nthree\n");
    assert_eq!(exec(&shell, &["cat", "/etc/site/greeting"]).unwrap(), "hello");
    assert_eq!(lab.docker("m1", &["logs", &shell]).unwrap(), "sesame\n");
    // The containers share a network and a host name. Under each of its names, the Service's port maps to a different
    // pod port.
    assert!(exec(&shell, &["wget", "-qO-", "http://127.0.0.1:8080/"]).unwrap().contains("Hostname:"));
    let own = names.iter().find(|name| name.matches('.').count() == 2).expect("the first container has Swarm's name");
    let host_of = |name: &str| lab.docker("m1", &["inspect", "--format", "{{.Config.Hostname}}", name]).unwrap();
    assert_eq!(host_of(own), host_of(&shell));
    for name in ["site", "site.default", "site.default.svc.cluster.local"] {
        let answer = exec(&shell, &["wget", "-qO-", &format!("http://{name}/")]);
        let answer = answer.unwrap_or_else(|e| e.to_string());
        assert!(answer.contains("Hostname:"), "{name}: {answer}");
    }
    assert!(exec(&shell, &["nslookup", "nobody.default.svc.cluster.local"]).is_err());

    // A pod that is not ready gets no new connections, but keeps running.
    let answers = || lab.http("m1", 30080, "/").is_ok();
    eventually("the published port answers", || {
        ensure!(answers());
        Ok(())
    });
    exec(&shell, &["wget", "-qO-", "http://127.0.0.1:8080/health?status=503"]).ok();
    eventually("the task gets no connections", || {
        ensure!(!answers());
        Ok(())
    });
    exec(&shell, &["wget", "-qO-", "http://127.0.0.1:8080/health?status=200"]).ok();
    eventually("the task gets connections again", || {
        ensure!(answers());
        Ok(())
    });

    lab.lab("kill m1").unwrap();
    lab.lab("start m1").unwrap();
    eventually("the daemon answers", || lab.docker("m1", "version").map(drop));
    eventually("the task is known as running", || {
        ensure!(lab.running("m1", "k_site").len() == 1);
        Ok(())
    });
    assert_eq!(containers(&lab, "m1", "k_site"), names, "nothing was restarted");

    // A Docker client updates the fields that it knows and preserves the rest.
    lab.docker("m1", "service update --detach --label-add by=docker k_site").unwrap();
    let again = apply(&lab, &path);
    assert!(!again.is_empty());
    assert_eq!(containers(&lab, "m1", "k_site"), names);

    // A sidecar that fails is started again in its task. Another task has containers of its own.
    let helper = container(&lab, "m1", "k_site", ".helper");
    lab.docker("m1", &["kill", &helper]).unwrap();
    eventually("the helper runs again", || {
        let restarts = lab.docker("m1", &["inspect", "--format", "{{.State.Running}} {{.RestartCount}}", &helper])?;
        ensure!(restarts.trim() == "true 1", "{restarts}");
        Ok(())
    });
    assert_eq!(containers(&lab, "m1", "k_site"), names);
    lab.docker("m1", "service update --force --detach k_site").unwrap();
    eventually("another task runs", || {
        let now = containers(&lab, "m1", "k_site");
        ensure!(now.len() == 3 && now.iter().all(|name| !names.contains(name)), "{now:?}");
        Ok(())
    });
    let log = || std::fs::read_to_string(lab.root("m1").join("hook/log")).context("the hook's log").unwrap();
    eventually("the hook comes before the stop", || {
        ensure!(log() == "stopped\n", "{}", log());
        Ok(())
    });
    lab.docker("m1", "service rm k_site").unwrap();
    eventually("nothing of the pod is left", || {
        let left = lab.docker("m1", "volume ls -q")?;
        ensure!(left.is_empty(), "{left}");
        ensure!(containers(&lab, "m1", "k_site").is_empty());
        Ok(())
    });
    assert_eq!(log(), "stopped\nstopped\n");
}

#[test]
#[ignore = "needs root"]
fn members_of_a_stateful_set_keep_their_name_and_their_volume() {
    let lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    let path = file(&lab, "members.yml", MEMBERS);
    apply(&lab, &path);
    let place = || {
        let format = "{{.Name}} {{.Node}}";
        let listed =
            lab.docker("m1", &["service", "ps", "--filter", "desired-state=running", "--format", format, "k_db"]);
        let mut lines: Vec<String> = listed.unwrap().lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let before = place();
    assert_eq!(before.len(), 2);
    let node_of = |places: &[String], slot: &str| {
        let found = places.iter().find(|line| line.starts_with(&format!("k_db.{slot} ")));
        found.and_then(|line| line.split(' ').nth(1)).unwrap_or_default().to_owned()
    };
    let shell = |slot: u32| {
        let node = node_of(&place(), &slot.to_string());
        let all = containers(&lab, &node, "k_db");
        let name = all.into_iter().find(|name| name.starts_with(&format!("k_db.{slot}.")) && name.ends_with(".shell"));
        (node, name.unwrap_or_default())
    };
    let ask = |slot: u32, words: &[&str]| {
        let (node, name) = shell(slot);
        lab.docker(&node, &[&["exec", &name], words].concat())
    };
    for (slot, name) in [(1, "db-0"), (2, "db-1")] {
        assert_eq!(ask(slot, &["hostname"]).unwrap().trim(), name);
        assert_eq!(ask(slot, &["cat", "/data/first"]).unwrap().trim(), name);
    }
    // Each member is reachable from the other by its own names. The headless Service resolves to all members, the other
    // Service to one address.
    for name in ["db-1.db", "db-1.db.default.svc.cluster.local"] {
        let answer = ask(1, &["wget", "-qO-", &format!("http://{name}/")]);
        let answer = answer.unwrap_or_else(|e| e.to_string());
        assert!(answer.contains("Hostname: db-1"), "{name}: {answer}");
    }
    let found = ask(1, &["nslookup", "db.default.svc.cluster.local"]).unwrap();
    assert!(found.matches("Address").count() >= 3, "the server and both members: {found}");
    let answer = ask(2, &["wget", "-qO-", "http://db-read:8000/"]);
    let answer = answer.unwrap_or_else(|e| e.to_string());
    assert!(answer.contains("Hostname: db-"), "{answer}");

    // Replaced, and scaled away and back: the same volume on the same node.
    lab.docker("m1", "service update --force --detach=false k_db").unwrap();
    assert_eq!(place(), before, "members stay where their volumes are");
    lab.docker("m1", "service scale k_db=1").unwrap();
    eventually("one member is left", || {
        ensure!(place().len() == 1);
        Ok(())
    });
    lab.docker("m1", "service scale k_db=2").unwrap();
    lab.wait_for_running("m1", "k_db", 2);
    assert_eq!(place(), before);
    for (slot, name) in [(1, "db-0"), (2, "db-1")] {
        assert_eq!(ask(slot, &["cat", "/data/first"]).unwrap().trim(), name);
    }
    assert_eq!(lab.inspect("m1", "service", "k_db").unwrap()["Spec"]["Name"], "k_db");
}

const GUARDED: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data: {index.html: one}
---
apiVersion: v1
kind: Secret
metadata: {name: site}
stringData: {WORD: sesame}
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: site}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: site}
spec:
  podSelector: {matchLabels: {app: site}}
  ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}, annotations: {app: other}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: site, configMap: {name: site}}]
      containers:
      - {name: site, image: "busybox:test", command: [httpd, -f, -p, "8080", -h, /www], envFrom: [{secretRef: {name: site}}],
         volumeMounts: [{name: site, mountPath: /www}]}
---
apiVersion: v1
kind: Pod
metadata: {name: friend, labels: {app: friend}}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: shell, image: "busybox:test", command: [sleep, "1000"]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: stranger}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: shell, image: "busybox:test", command: [sleep, "1000"]}]}
"#;

#[test]
#[ignore = "needs root"]
fn pods_of_skep_apply_have_policies_and_tokens_and_their_data_is_rolled_out_and_back() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    apply(&lab, &file(&lab, "guarded.yml", GUARDED));
    let shell = |service: &str, script: &str| {
        let name = containers(&lab, "m1", service).pop().context("it has no container")?;
        lab.docker("m1", &["exec", &name, "sh", "-c", script])
    };
    let serves = |name: &str, page: &str| {
        eventually("the friend gets the page", || {
            let answer = shell("k_friend", &format!("timeout 5 wget -qO- http://{name}/"))?;
            ensure!(answer == page, "{answer}");
            Ok(())
        });
    };
    // The files' own name for their namespace resolves too.
    ["site", "site.k.svc.cluster.local", "site.default.svc.cluster.local"].iter().for_each(|name| serves(name, "one"));
    assert!(shell("k_stranger", "timeout 2 wget -qO- http://site/").is_err());
    let account = "/var/run/secrets/kubernetes.io/serviceaccount";
    let seen = shell("k_site", &format!("echo $WORD $(cat {account}/namespace) $(ls {account}) $(ls / | grep -c :)"));
    assert_eq!(seen.unwrap(), "sesame k ca.crt namespace token 0\n");
    assert!(!lab.docker("m1", "service inspect k_site").unwrap().contains("sesame"));
    let fields = "{.metadata.annotations} {.spec.terminationGracePeriodSeconds} {.spec.volumes[*].configMap} \
                  {.spec.containers[0].envFrom}";
    let output = format!("jsonpath={{range .items[*]}}{fields}{{end}}");
    let shown =
        Kubectl::new(&lab, "m1", "admin").run(&["get", "pods", "-n", "k", "-l", "app=site", "-o", &output]).unwrap();
    assert_eq!(shown, r#"{"app":"other"} 0 {"name":"site"} [{"secretRef":{"name":"site"}}]"#);

    apply(&lab, &file(&lab, "guarded.yml", &GUARDED.replace("index.html: one", "index.html: two")));
    serves("site", "two");
    lab.skep("m1", "stack rollback k").unwrap();
    serves("site", "one");
    lab.docker("m1", "stack rm k").unwrap();
    eventually("another stack can have the namespace", || {
        let path = file(&lab, "guarded.yml", GUARDED);
        lab.skep("m1", &["apply", "--dry-run", "--stack", "k_", "-f", path.to_str().context("a path of text")?])
            .map(drop)
    });
}
