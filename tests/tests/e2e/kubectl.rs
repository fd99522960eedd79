//! Stock kubectl on a cluster, as in a tutorial: deploy, expose, scale, update, undo, look into pods, clean up.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use skep_tests::arguments::Arguments;
use skep_tests::dashboard::Visitor;
use skep_tests::{Lab, eventually, images};

/// The program that tests/scripts/clients.sh finds.
pub fn kubectl_program() -> PathBuf {
    std::env::var_os("KUBECTL").map_or_else(|| "kubectl".into(), PathBuf::from)
}

pub struct Kubectl<'a> {
    lab: &'a Lab,
    /// The node on which kubectl runs.
    node: String,
    program: PathBuf,
    pub config: PathBuf,
    /// Otherwise `exec` uses SPDY.
    has_websockets: bool,
}

impl<'a> Kubectl<'a> {
    pub fn new(lab: &'a Lab, node: &str, role: &str) -> Self {
        let config = lab.root(node).join(format!("{role}.kubeconfig"));
        let text = lab.skep(node, &["kubeconfig", "--role", role, "--user", role]).expect("the API turns on");
        std::fs::write(&config, text).expect("the lab's own directory");
        Self { lab, node: node.to_owned(), program: kubectl_program(), config, has_websockets: true }
    }

    /// An earlier kubectl. Over a WebSocket it drops output that arrives before it is ready (kubernetes issue 131189).
    pub fn earlier(&self, program: PathBuf) -> Self {
        Self { lab: self.lab, node: self.node.clone(), program, config: self.config.clone(), has_websockets: false }
    }

    /// The program with its options.
    fn program(&self) -> [String; 7] {
        let cache = self.lab.root(&self.node).join("kubectl-cache");
        let [program, config, cache] =
            [self.program.clone(), self.config.clone(), cache].map(|path| path.display().to_string());
        let transport = format!("KUBECTL_REMOTE_COMMAND_WEBSOCKETS={}", self.has_websockets);
        ["env".into(), transport, program, "--kubeconfig".into(), config, "--cache-dir".into(), cache]
    }

    pub fn run(&self, arguments: impl Arguments) -> anyhow::Result<String> {
        let start = ["exec", &self.node, "--"].map(str::to_owned);
        let words = [start.to_vec(), self.program().to_vec(), arguments.words()].concat();
        self.lab.lab(words.as_slice())
    }

    /// Standard output and standard error together, whatever the exit status.
    pub fn output(&self, arguments: &str) -> String {
        let start = ["exec", &self.node, "--", "sh", "-c", "\"$@\" 2>&1; true", "sh"].map(str::to_owned);
        let words = [start.to_vec(), self.program().to_vec(), arguments.words()].concat();
        self.lab.lab(words.as_slice()).expect("the shell succeeds")
    }

    /// Runs `kubectl ARGUMENTS | FILTER`, and copies what it prints to a file meanwhile.
    pub fn follow(&self, arguments: &str, filter: &str, output: &Path) -> anyhow::Result<String> {
        let script = format!("{} {arguments} | tee {} | {filter}", self.program().join(" "), output.display());
        self.lab.lab(&["exec", &self.node, "--", "sh", "-c", &script])
    }

    pub fn names(&self, selector: &str) -> Vec<String> {
        let pods = self.run(&["get", "pods", "-n", "shop", "-l", selector, "-o", "name"]).expect("pods are listed");
        pods.lines().map(str::to_owned).collect()
    }
}

const SITE: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: site, namespace: shop}
data: {greeting: hello}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site, namespace: shop}
spec:
  replicas: 1
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: shell
        image: busybox:test
        command: [sh, -c, "echo started; exec sleep 1000"]
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        volumeMounts: [{name: data, mountPath: /etc/site}]
      volumes: [{name: data, configMap: {name: site}}]
"#;

#[test]
#[ignore = "needs root"]
fn the_api_is_served_again_by_a_node_that_becomes_a_manager_again() {
    let lab = Lab::up(2, 0, &[]);
    let serves = |node: &str| {
        eventually("the node serves the API", || {
            lab.skep(node, "kubeconfig")?;
            Kubectl::new(&lab, node, "admin").run("get nodes").map(drop)
        });
    };
    serves("m2");
    lab.docker("m1", "node demote m2").unwrap();
    eventually("m2 is a worker", || {
        ensure!(lab.docker("m2", "info --format {{.Swarm.ControlAvailable}}")?.trim() == "false");
        Ok(())
    });
    eventually("m2 is promoted", || lab.docker("m1", "node promote m2").map(drop));
    serves("m2");
    lab.docker("m1", "swarm leave --force").unwrap();
    lab.docker("m1", &format!("swarm init --advertise-addr {}", lab.address("m1"))).unwrap();
    serves("m1");
    let mut visitor = Visitor::new(&lab, "m1", "alice").unwrap();
    visitor.sign_in().unwrap();
    assert!(visitor.page("/").unwrap().contains("no services yet"));
}

#[test]
#[ignore = "needs root"]
fn a_tutorial_works_with_stock_kubectl() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let kubectl = Kubectl::new(&lab, "m1", "admin");
    let run = |arguments: &str| kubectl.run(arguments).unwrap_or_else(|error| panic!("kubectl {arguments}: {error:#}"));

    run("create namespace shop");
    run("create deployment web -n shop --image skep/whoami --replicas 3 --port 80");
    run("rollout status deploy/web -n shop --timeout 60s");
    let first = kubectl.names("app=web");
    assert_eq!(first.len(), 3);
    assert_eq!(lab.running("m1", "shop_web").len(), 3, "docker sees the same");

    run("expose deploy/web -n shop --port 80 --type NodePort");
    assert!(run("describe service web -n shop").contains("Endpoints:"));
    let port = || run("get service web -n shop -o jsonpath={.spec.ports[0].nodePort}").parse::<u16>();
    eventually("the Service answers on the node", || lab.http("m1", port()?, "/").map(drop));
    assert_eq!(kubectl.names("app=web"), first, "a Service replaces no pods");

    // Both kubectl and docker can scale, and neither undoes the other's change.
    run("scale deploy/web -n shop --replicas 2");
    lab.wait_for_running("m1", "shop_web", 2);
    lab.docker("m1", "service scale -d shop_web=3").unwrap();
    run("annotate deploy/web -n shop by=docker");
    assert_eq!(run("get deploy web -n shop -o jsonpath={.spec.replicas}"), "3");

    run("rollout status deploy/web -n shop --timeout 60s");
    let killed = kubectl.names("app=web").remove(0);
    run(&format!("delete -n shop {killed}"));
    run("rollout status deploy/web -n shop --timeout 60s");
    let now = kubectl.names("app=web");
    assert!(now.len() == 3 && !now.contains(&killed), "another pod is in its place: {now:?}");

    run("set env deploy/web -n shop COLOUR=blue");
    run("rollout status deploy/web -n shop --timeout 60s");
    run("rollout undo deploy/web -n shop");
    run("rollout status deploy/web -n shop --timeout 60s");
    assert_eq!(run("get deploy web -n shop -o jsonpath={.spec.template.spec.containers[0].env}"), "");

    pods_are_entered(&lab, &kubectl);
    a_deployment_is_edited(&lab, &kubectl);
    a_restarted_pod_keeps_its_name(&lab, &kubectl);
    a_pod_runs_for_one_command(&kubectl);
    refusals_say_what_to_do(&lab, &kubectl);

    run("run bare -n shop --image skep/whoami");
    run("wait pod/bare -n shop --for=condition=Ready --timeout 60s");
    run("drain m1 --force --delete-emptydir-data --timeout 60s");
    assert!(
        !run("get pods -n shop --sort-by=.status.startTime -o name").contains("bare"),
        "nothing replaces a bare pod"
    );
    run("uncordon m1");
    run("delete namespace shop --timeout 60s");
    assert_eq!(lab.docker("m1", "service ls -q").unwrap(), "");
}

pub fn pods_are_entered(lab: &Lab, kubectl: &Kubectl<'_>) {
    let file = lab.root("m1").join("site.yaml");
    std::fs::write(&file, SITE).expect("the lab's own directory");
    let file = file.display().to_string();
    let run =
        |arguments: &[&str]| kubectl.run(arguments).unwrap_or_else(|error| panic!("kubectl {arguments:?}: {error:#}"));
    run(&["apply", "-f", &file]);
    run(&["rollout", "status", "deploy/site", "-n", "shop", "--timeout", "60s"]);
    let again = run(&["apply", "-f", &file]);
    assert_eq!(again.matches("unchanged").count(), 2, "{again}");
    assert!(run(&["apply", "--server-side", "-f", &file]).contains("serverside-applied"));
    let pod = kubectl.names("app=site").remove(0);
    let exec = |command: &str| run(&["exec", "-n", "shop", &pod, "--", "sh", "-c", command]);
    assert_eq!(exec("echo pod/$POD pod/$(hostname); cat /etc/site/greeting"), format!("{pod} {pod}\nhello"));
    let failed = kubectl.run(&["exec", "-n", "shop", &pod, "--", "sh", "-c", "exit 3"]).expect_err("it is refused");
    assert!(failed.to_string().contains("exit code 3"), "{failed:#}");
    assert_eq!(run(&["logs", "-n", "shop", "deploy/site"]), "started\n");
    run(&["cp", "-n", "shop", &file, &format!("{}:/tmp/site", pod.trim_start_matches("pod/"))]);
    assert_eq!(exec("wc -c < /tmp/site").trim(), SITE.len().to_string());
}

/// Verbs for objects that exist already, on what `pods_are_entered` leaves and the Deployment `web`.
pub fn a_deployment_is_edited(lab: &Lab, kubectl: &Kubectl<'_>) {
    let run = |arguments: &str| kubectl.run(arguments).unwrap_or_else(|error| panic!("kubectl {arguments}: {error:#}"));
    let replicas = || run("get deploy site -n shop -o jsonpath={.spec.replicas}");
    let file = lab.root("m1").join("two.yaml");
    std::fs::write(&file, SITE.replace("replicas: 1", "replicas: 2")).expect("the lab's own directory");
    let file = file.display();
    kubectl.run(&format!("diff -f {file}")).expect_err("it fails when something differs");
    assert_eq!(replicas(), "1", "diff changes nothing");
    run(&format!("replace -f {file}"));
    assert_eq!((run(&format!("diff -f {file}")).as_str(), replicas().as_str()), ("", "2"));

    let editor = "KUBE_EDITOR=sed -i /replicas:/s/2/1/".to_owned();
    let start = ["exec", &kubectl.node, "--", "env"].map(str::to_owned);
    let verb = ["edit", "deploy/site", "-n", "shop"].map(str::to_owned);
    let words = [start.to_vec(), vec![editor], kubectl.program().to_vec(), verb.to_vec()].concat();
    lab.lab(words.as_slice()).expect("the editor's file is stored");
    assert_eq!(replicas(), "1");

    let before = kubectl.names("app=site");
    run("rollout restart deploy/site -n shop");
    run("rollout status deploy/site -n shop --timeout 60s");
    eventually("other pods take their place", || {
        let now = kubectl.names("app=site");
        ensure!(now.len() == 1 && now != before, "{now:?}");
        Ok(())
    });
    run("autoscale deploy/site -n shop --min 2 --max 3");
    eventually("the autoscaler keeps its minimum", || {
        let listed = run("get hpa site -n shop --no-headers");
        ensure!(
            listed.split_whitespace().collect::<Vec<_>>()[1..7] == ["Deployment/site", "cpu:", "80%", "2", "3", "2"],
            "{listed}"
        );
        Ok(())
    });
    run("delete hpa site -n shop");
    run("scale deploy/site -n shop --replicas 1");
    run("create ingress front --rule=a.test/*=web:80 -n shop");
    eventually("the Ingress answers", || lab.curl("m1", "http://a.test/").map(drop));
    assert!(run("get ingress -n shop").contains(&lab.address("m1")));
    run("delete ingress front -n shop");

    let forward = format!("{} port-forward -n shop deploy/web 18080:80", kubectl.program().join(" "));
    let get = "until busybox wget -qO- http://127.0.0.1:18080/ 2>/dev/null; do sleep 0.1; done";
    let script = format!("{forward} >/dev/null 2>&1 & timeout 30 sh -c '{get}'; kill $!");
    let page = lab.lab(&["exec", &kubectl.node, "--", "sh", "-c", &script]).expect("the port is open");
    assert!(!page.is_empty());

    assert!(run("events -n shop").contains("Successfully assigned shop/site-"));
    assert!(run("explain deployment.spec.replicas").contains("replicas <integer>"));
    assert!(run("api-resources").contains("deployments"));
    assert_eq!(run("auth can-i create pods").trim(), "yes");
}

/// Fails until the file `ok` exists on its node.
const CRASHES: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: crashes, namespace: shop}
spec:
  selector: {matchLabels: {app: crashes}}
  template:
    metadata: {labels: {app: crashes}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: shell
        image: busybox:test
        command: [sh, -c, "echo run; [ -e /host/ok ] || exit 3; exec sleep 1000"]
        volumeMounts: [{name: host, mountPath: /host}]
      volumes: [{name: host, hostPath: {path: HOST, type: DirectoryOrCreate}}]
"#;

fn a_restarted_pod_keeps_its_name(lab: &Lab, kubectl: &Kubectl<'_>) {
    let file = lab.root("m1").join("crashes.yaml");
    let host = lab.root("m1").join("crashes");
    std::fs::write(&file, CRASHES.replace("HOST", &host.display().to_string())).expect("the lab's own directory");
    let run = |arguments: &str| kubectl.run(arguments).unwrap_or_else(|error| panic!("kubectl {arguments}: {error:#}"));
    run(&format!("apply -f {}", file.display()));
    eventually("the pod has a name", || {
        ensure!(!kubectl.names("app=crashes").is_empty());
        Ok(())
    });
    let pod = kubectl.names("app=crashes").remove(0);
    let row = || run(&format!("get {pod} -n shop --no-headers"));
    eventually("it waits for its next start", || {
        ensure!(row().contains("CrashLoopBackOff"), "{}", row());
        Ok(())
    });
    let described = run(&format!("describe {pod} -n shop"));
    for part in ["Last State:", "Exit Code:    3", "Restart Count:", "Back-off restarting"] {
        assert!(described.contains(part), "{part}: {described}");
    }
    assert!(!described.contains("Restart Count:  0"), "{described}");
    assert_eq!(run(&format!("logs --previous {pod} -n shop")), "run\n");
    std::fs::write(host.join("ok"), "").expect("the pod's directory");
    run(&format!("wait {pod} -n shop --for=condition=Ready --timeout 60s"));
    assert_eq!(kubectl.names("app=crashes"), [pod.as_str()]);
    assert_eq!(format!("pod/{}", run(&format!("exec {pod} -n shop -- hostname")).trim()), pod);
    assert!(row().contains("1/1") && row().contains("Running") && row().contains(" ago)"), "{}", row());
    run(&format!("delete {pod} -n shop --timeout 60s"));
    run("rollout status deploy/crashes -n shop --timeout 60s");
    let next = kubectl.names("app=crashes");
    assert!(next.len() == 1 && next[0] != pod, "another pod is in its place: {next:?}");
    assert_eq!(run(&format!("get {} -n shop -o jsonpath={{.status.containerStatuses[0].restartCount}}", next[0])), "0");
    run("delete deploy crashes -n shop");
}

/// Checks that waiting kubectl commands on `node` survive when `fault` removes the leader, and see later changes.
pub fn follows_through(lab: &Lab, node: &str, fault: impl FnOnce()) {
    let kubectl = Kubectl::new(lab, node, "admin");
    let manifest = lab.root(node).join("waits.yaml");
    std::fs::write(&manifest, WAITS).expect("the lab's own directory");
    kubectl.run(&["apply", "-f", &manifest.display().to_string()]).expect("it is stored");
    let outputs = ["watch", "rollout"].map(|name| lab.root(node).join(name));
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| kubectl.follow("get deploy waits -w --no-headers", r"sed '\#2/2#q'", &outputs[0]));
        let rollout = scope.spawn(|| kubectl.follow("rollout status deploy/waits --timeout 90s", "cat", &outputs[1]));
        eventually("both wait", || {
            for output in &outputs {
                ensure!(!std::fs::read(output)?.is_empty(), "{} is empty", output.display());
            }
            Ok(())
        });
        fault();
        eventually("the pods have a node", || {
            lab.docker(node, &["node", "update", "--label-add", "open=yes", node]).map(drop)
        });
        let rollout = rollout.join().expect("no panic").expect("it ends well");
        assert!(rollout.contains("successfully rolled out"), "{rollout}");
        // kubectl notices the closed pipe only when it prints the next event.
        eventually("another event", || kubectl.run("scale deploy/waits --replicas 0").map(drop));
        let watch = watch.join().expect("no panic").expect("it ends well");
        assert!(watch.contains("2/2"), "{watch}");
    });
    kubectl.run("delete deploy waits").expect("it is removed");
}

const WAITS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: waits}
spec:
  replicas: 2
  selector: {matchLabels: {app: waits}}
  template:
    metadata: {labels: {app: waits}}
    spec:
      nodeSelector: {open: "yes"}
      containers: [{name: whoami, image: skep/whoami}]
"#;

fn a_pod_runs_for_one_command(kubectl: &Kubectl<'_>) {
    let run = "run once -n shop --rm -i --restart Never --image busybox:test --image-pull-policy IfNotPresent";
    let output = kubectl.run(&format!("{run} -- sh -c 'sleep 1; echo done'")).expect("it runs to its end");
    assert!(output.contains("done"), "{output}");
}

fn refusals_say_what_to_do(lab: &Lab, kubectl: &Kubectl<'_>) {
    let guarded = "--annotation nginx.ingress.kubernetes.io/auth-url=https://sso.test";
    let refused = kubectl.run(&format!("create ingress front --rule=a.test/*=web:80 -n shop {guarded}"));
    let refused = refused.expect_err("ignoring it would open the site").to_string();
    assert!(refused.contains("auth-url is not supported"), "{refused}");
    let pod = kubectl.names("app=web").remove(0);
    let refused = kubectl.run(&["set", "image", "-n", "shop", &pod, "*=other:1"]);
    let refused = refused.expect_err("its spec is that of the template").to_string();
    assert!(refused.contains("change the template"), "{refused}");
    let viewer = Kubectl::new(lab, "m1", "view");
    assert!(viewer.run("get pods -n shop").expect("viewers see pods").contains("web-"));
    for forbidden in ["get secrets -n shop", "delete deploy web -n shop"] {
        let error = viewer.run(forbidden).expect_err("it is refused").to_string();
        assert!(error.contains("Forbidden"), "{forbidden}: {error}");
    }
    let tokens = lab.skep("m1", "token ls").expect("tokens are listed");
    let name = tokens.split_whitespace().find(|word| word.starts_with("kubectl-view-")).expect("it has a token");
    lab.skep("m1", &format!("token rm {name}")).expect("it is removed");
    let error = viewer.run("get pods -n shop").expect_err("its token has ended").to_string();
    assert!(error.contains("You must be logged in"), "{error}");
    let stranger =
        "--kubeconfig /dev/null --server https://127.0.0.1:6443 --insecure-skip-tls-verify --token x get pods";
    let program = kubectl_program().display().to_string();
    let error = lab.lab(&format!("exec m1 -- {program} {stranger}")).expect_err("it is refused").to_string();
    assert!(error.contains("You must be logged in"), "{error}");
}
