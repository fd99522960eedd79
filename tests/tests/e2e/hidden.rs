//! What viewers, operators and other users of a node must not see. A marker is planted wherever a secret can be, and every
//! answer and file that they can read is searched for it. Also the end of streams with their token or session.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use skep_tests::api::Api;
use skep_tests::dashboard::Visitor;
use skep_tests::{Lab, TIMEOUT, eventually, images};

use crate::kubectl::Kubectl;

/// The marker, which is followed by the name of its place, and the start of a join token.
const MARKERS: [&str; 2] = ["planted-", "SWMTKN-"];

const OBJECTS: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: planted-kube-secret}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 1
      initContainers:
      - {name: prepare, image: "busybox:test", args: ["true", planted-init], env: [{name: A, value: planted-init-env}]}
      containers:
      - name: main
        image: busybox:test
        command: [sh, -c, "sleep 1000; : planted-command $(PW)"]
        args: [planted-args, $(PW)]
        env:
        - {name: PW, valueFrom: {secretKeyRef: {name: db, key: password}}}
        - {name: URL, value: "db://$(PW)@planted-kube-env"}
        envFrom: [{secretRef: {name: db}}]
        readinessProbe: {exec: {command: ["true", planted-probe]}, periodSeconds: 1}
        livenessProbe:
          httpGet: {port: 80, httpHeaders: [{name: Authorization, value: planted-header}]}
          initialDelaySeconds: 1000
        lifecycle: {preStop: {exec: {command: ["true", planted-hook]}}}
      - name: side
        image: busybox:test
        command: [sh, -c, "sleep 1000; : planted-side $(PW)"]
        env: [{name: PW, valueFrom: {secretKeyRef: {name: db, key: password}}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly}
spec:
  schedule: "0 0 1 1 *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: a, image: "busybox:test", args: ["true", planted-cron], env: [{name: A, value: planted-cron}]}]
"#;

#[test]
#[ignore = "needs root"]
fn no_secret_reaches_a_viewer_an_operator_or_another_user() {
    let folder = skep_tests::shared_folder();
    let read_only = folder.path().join("read.sock");
    let lab = Lab::up(1, 0, &[&format!("--daemon-arg=--host=unix://{},role=viewer", read_only.display())]);
    images::load_busybox(&lab);
    let admin = Kubectl::new(&lab, "m1", "admin");
    plant_with_docker(&lab);
    plant_with_manifests(&lab, &admin, folder.path());
    let visitor = Visitor::new(&lab, "m1", "alice").unwrap();
    let token = |role: &str| lab.skep("m1", &format!("token create {role} --role {role}")).unwrap();

    // The search finds what an admin sees.
    assert!(!markers(&docker_answers(&lab, Path::new(lab.socket("m1")))).is_empty());
    assert!(!markers(&kubernetes_answers(&admin)).is_empty());
    assert!(!markers(&pages(&visitor, &token("admin"))).is_empty());

    let mut found = markers(&docker_answers(&lab, &read_only));
    for role in ["viewer", "operator"] {
        found.extend(markers(&kubernetes_answers(&Kubectl::new(&lab, "m1", role))));
        found.extend(markers(&pages(&visitor, &token(role))));
    }
    let mut files = Vec::new();
    open_files(&lab.root("m1"), &mut files);
    found.extend(markers(&files));
    assert!(found.is_empty(), "{found:#?}");

    an_operator_goes_back_to_values_that_it_cannot_see(&lab, &admin);
    streams_end_with_their_token_or_session(&lab, &admin, visitor);
}

/// The markers in texts, each with the source of its text.
fn markers(texts: &[(String, String)]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (source, text) in texts {
        for (at, _) in MARKERS.iter().flat_map(|marker| text.match_indices(marker)) {
            found.insert(format!("{source}: {}", text[at..].chars().take(24).collect::<String>()));
        }
    }
    found
}

fn plant_with_docker(lab: &Lab) {
    let docker = |words: &str, more: &[&str]| {
        let words: Vec<&str> = words.split_whitespace().chain(more.iter().copied()).collect();
        lab.docker("m1", words.as_slice()).unwrap()
    };
    let process = ["--health-cmd", "echo planted-health", "busybox:test", "sh", "-c", "sleep 1000; : planted-argument"];
    let options = "-d -e PW=planted-variable --health-interval 100ms --log-opt env=PW";
    docker(&format!("run --name plain --stop-timeout 0 --annotation a=planted-annotation {options}"), &process);
    docker("exec -e A=planted-exec-variable plain true planted-exec", &[]);
    docker("commit --pause=false -c", &["ENV KEY=planted-image", "plain", "made:1"]);
    docker("volume create -o type=cifs -o device=//files/share -o o=password=planted-volume share", &[]);
    lab.docker_with_input("m1", "secret create key -", "planted-secret").unwrap();
    docker(&format!("service create --name web --secret key --stop-grace-period 0s {options}"), &process);
    lab.wait_for_running("m1", "web", 1);
    docker("service update -d --env-add PW=planted-update web", &[]);
    let mount = "type=volume,dst=/a,volume-opt=type=cifs,volume-opt=device=//f/s,volume-opt=o=password=planted-mount";
    docker(
        "service create -d --name idle --replicas 0 --log-driver splunk --log-opt splunk-token=planted-log",
        &["--mount", mount, "busybox:test"],
    );
    // Its task's error quotes the value.
    docker(
        "service create -d --name refused --restart-condition none --log-driver local --log-opt max-size=planted-refused busybox:test true",
        &[],
    );
    eventually("the refusal", || {
        ensure!(docker("service ps --no-trunc refused", &[]).contains("planted-refused"));
        Ok(())
    });
}

fn plant_with_manifests(lab: &Lab, admin: &Kubectl<'_>, folder: &Path) {
    let file = folder.join("objects.yml").display().to_string();
    for text in [OBJECTS.to_owned(), OBJECTS.replace("planted-kube-env", "planted-second")] {
        std::fs::write(&file, text).unwrap();
        lab.skep("m1", &format!("apply --stack shop -f {file}")).unwrap();
        admin.run(&format!("apply -f {file}")).unwrap();
        admin.run("rollout status deploy/site --timeout 60s").unwrap();
    }
}

/// The answers of all routes that a socket serves with GET, for every object.
fn docker_answers(lab: &Lab, socket: &Path) -> Vec<(String, String)> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let all = "info version swarm swarm/unlockkey metrics plugins system/df v1.44/system/df system/df?verbose=1 skep/top \
        skep/doctor skep/tokens skep/webhooks skep/volumes skep/stacks/shop/revisions skep/stacks/shop/progress \
        skep/stacks/shop/export skep/logs skep/failures skep/load skep/changes volumes volumes/share";
    let mut paths: Vec<String> = all.split_whitespace().map(str::to_owned).collect();
    paths.extend(["", "v1.44/"].map(|version| format!("{version}events?since=1&until={now}")));
    let container = "/json /top /top?ps_args=aux /top?ps_args=axeww /logs?stdout=1&details=1 /changes";
    let mut admin = Api::new(lab.socket("m1"), TIMEOUT);
    for (kind, list, ends) in [
        ("containers", "/json?all=1", container),
        ("images", "/json", "/json /history"),
        ("services", "", "? /logs?stdout=1&details=1"),
        ("tasks", "", "?"),
        ("configs", "", "?"),
        ("secrets", "", "?"),
        ("nodes", "", "?"),
        ("networks", "", "?verbose=1"),
    ] {
        paths.push(format!("{kind}{list}"));
        for object in admin.get(&format!("/{kind}{list}")).unwrap().as_array().unwrap() {
            let id = object["Id"].as_str().or(object["ID"].as_str()).unwrap();
            paths.extend(ends.split(' ').map(|end| format!("{kind}/{id}{end}")));
        }
    }
    let mut api = Api::new(socket, TIMEOUT);
    let mut answer = |path: &str| api.ask("GET", &format!("/{path}"), None).expect(path).body;
    paths.into_iter().map(|path| (format!("GET /{path}"), String::from_utf8_lossy(&answer(&path)).into())).collect()
}

/// What kubectl prints about all kinds, whether it succeeds or not.
fn kubernetes_answers(kubectl: &Kubectl<'_>) -> Vec<(String, String)> {
    let kinds = kubectl.run("api-resources --verbs list -o name").unwrap();
    let readable: Vec<&str> = kinds.lines().filter(|kind| *kind != "secrets").collect();
    let readable = readable.join(",");
    let commands = [
        format!("get {readable} -A -o yaml --show-managed-fields"),
        format!("get {readable} -A -o wide"),
        "get secrets -A -o yaml".to_owned(),
        "describe pods,deployments,replicasets,cronjobs -A".to_owned(),
        "rollout history deploy/site --revision 1".to_owned(),
        "get --raw /api/v1/pods?watch=1&timeoutSeconds=1".to_owned(),
        "get --raw /apis/apps/v1/deployments?watch=1&timeoutSeconds=1".to_owned(),
        "rollout pause deploy/site --v 9".to_owned(),
        "rollout resume deploy/site --v 9".to_owned(),
        "scale deploy/site --replicas 1 --dry-run=server -o yaml".to_owned(),
        "exec deploy/site -c main -- env".to_owned(),
    ];
    let mut answers = Vec::new();
    for command in commands {
        let output = kubectl.output(&command);
        assert!(output.contains("site") || !command.contains(&readable), "{command}: {output}");
        answers.push((format!("kubectl with {}: {command}", kubectl.config.display()), output));
    }
    answers
}

/// The pages of the dashboard that links lead to.
fn pages(visitor: &Visitor, token: &str) -> Vec<(String, String)> {
    let header = format!("Authorization: Bearer {}\r\n", token.trim());
    let mut waiting: Vec<String> = ["/", "/metrics", "/doctor", "/apply", "/storage"].map(str::to_owned).into();
    let mut known: BTreeSet<String> = waiting.iter().cloned().collect();
    let mut pages = Vec::new();
    while let Some(path) = waiting.pop() {
        let (_, page) = visitor.send(&format!("GET {path}"), &header, "").unwrap();
        let links = page.split("href=\"").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
        let links = links.filter(|link| link.starts_with('/') && !link.starts_with("/logs/"));
        waiting.extend(links.map(|link| link.replace("&amp;", "&")).filter(|link| known.insert(link.clone())));
        pages.push((format!("page {path}"), page));
    }
    assert!(known.contains("/services/web"), "{known:?}");
    pages
}

/// Collects the files that a user other than root can reach and read.
fn open_files(directory: &Path, files: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let (path, Ok(known)) = (entry.path(), entry.metadata()) else { continue };
        let allows = |bit: u32| known.uid() != 0 || known.mode() & (if known.gid() == 0 { bit } else { bit * 9 }) != 0;
        if known.is_dir() && allows(1) {
            open_files(&path, files);
        } else if known.is_file() && allows(4) {
            let content = std::fs::read(&path).unwrap_or_default();
            files.push((path.display().to_string(), String::from_utf8_lossy(&content).into()));
        }
    }
}

fn an_operator_goes_back_to_values_that_it_cannot_see(lab: &Lab, admin: &Kubectl<'_>) {
    let operator = Kubectl::new(lab, "m1", "operator");
    operator.run("rollout undo deploy/site").unwrap();
    let value = admin.run("get deploy/site -o jsonpath={.spec.template.spec.containers[0].env[1].value}").unwrap();
    assert_eq!(value, "db://$(PW)@planted-kube-env");
    assert!(operator.run("set env deploy/site A=1").is_err());
}

fn streams_end_with_their_token_or_session(lab: &Lab, admin: &Kubectl<'_>, mut visitor: Visitor) {
    let token = lab.skep("m1", "token create gone --role admin").unwrap();
    let header = format!("Authorization: Bearer {}\r\n", token.trim());
    visitor.sign_in().unwrap();
    let open = |path: &str, header: &str| {
        let mut stream = BufReader::new(visitor.open(&format!("GET {path}"), header, "").unwrap());
        let mut status = String::new();
        stream.read_line(&mut status).unwrap();
        assert!(status.contains("200"), "{path}: {status}");
        stream
    };
    let paths = ["/live?at=%2F&revision=0", "/logs/web"];
    let of_token = paths.map(|path| open(path, &header));
    let of_session = paths.map(|path| open(path, ""));
    let seen = lab.root("m1").join("watched");
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| {
            let command = format!("--token {} get --raw '/api/v1/namespaces?watch=1&timeoutSeconds=120'", token.trim());
            admin.follow(&command, "cat", &seen)
        });
        eventually("the watch begins", || {
            ensure!(std::fs::read_to_string(&seen)?.contains("default"));
            Ok(())
        });
        lab.skep("m1", "token rm gone").unwrap();
        eventually("the watch ends", || {
            ensure!(watch.is_finished());
            Ok(())
        });
    });
    let ends = |mut stream: BufReader<_>| Read::read_to_end(&mut stream, &mut Vec::new()).is_ok();
    assert!(of_token.into_iter().all(ends));
    lab.skep("m1", "dashboard --end-sessions").unwrap();
    assert!(of_session.into_iter().all(ends));
}
