//! Containers of another OCI runtime: runc, where it is installed.
#![allow(clippy::unwrap_used)] // A test may panic.

use skep_proto::model::container::Ulimit;
use skep_proto::model::engine::{ContainerConfig, ExecConfig};
use skep_test_support::missing::left_out;
use skep_test_support::run;

use crate::support::Node;

/// A node that has runc as the runtime `other`.
async fn node_with_runc() -> Option<Node> {
    // The shim searches only the system's folders.
    let runc = run("command -v runc || true");
    if runc.is_empty() {
        return None;
    }
    let mut node = Node::new().await;
    node.config.runtimes.add("other", vec![runc.trim().into()]).unwrap();
    node.reopen().await;
    Some(node)
}

#[tokio::test]
#[ignore = "needs root"]
async fn another_runtime_runs_containers_as_the_built_in_one_does() {
    let Some(node) = node_with_runc().await else { return left_out("runc") };
    let config = |words: &[&str]| -> ContainerConfig {
        let mut config = node.config(words);
        config.isolation.runtime = "other".into();
        config
    };
    let script = "echo out; echo err >&2; grep Seccomp: /proc/self/status; exit 7";
    let (code, out, err) = node.run(config(&["sh", "-c", script])).await;
    assert_eq!((code, out.as_str(), err.as_str()), (7, "out\nSeccomp:\t2\n", "err\n"));

    let id = node.create(config(&["sleep", "1000"])).await;
    node.start(id).await;
    let command = ["cat", "/proc/1/comm"].map(str::to_owned).to_vec();
    let (code, out, _) = node.exec(id, ExecConfig { command, ..ExecConfig::default() }).await;
    assert_eq!((code, out.as_str()), (0, "sleep\n"));
    node.containers.remove(id, true).await.unwrap();

    let id = node.create(config(&["nope"])).await;
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("exec: \"nope\": executable file not found in $PATH"), "{error}");
}

/// What a process can find out about its confinement. Mounts are compared by point, type and flags.
#[tokio::test]
#[ignore = "needs root"]
async fn the_built_in_runtime_confines_a_container_as_runc_does() {
    let Some(node) = node_with_runc().await else { return left_out("runc") };
    let script = "awk '{ for (i = 7; $i != \"-\"; i++); print $5, $(i + 1), $6 }' /proc/self/mountinfo | sort
        grep -E '^(Umask|Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:|SigBlk)' /proc/self/status
        stat -c '%N %A %u %g %t %T' /dev/*; ls /proc/self/fd; ulimit -a; echo $$; pwd
        cat /proc/sys/net/ipv4/ping_group_range /proc/self/oom_score_adj; stat -Lc %d /dev/null /dev/stdin | uniq | wc -l";
    for (user, is_read_only) in [("", false), ("7:8", true)] {
        let mut seen = Vec::new();
        for runtime in ["", "other"] {
            let mut config = node.config(&["sh", "-c", script]);
            config.isolation.runtime = runtime.into();
            config.spec.user = user.into();
            config.spec.read_only = is_read_only;
            // Without one, some versions of runc pass on the soft limit that Go has raised.
            config.spec.ulimits = vec![Ulimit { name: "nofile".into(), soft: 500, hard: 1000 }];
            let (code, out, err) = node.run(config).await;
            assert_eq!((code, err.as_str()), (0, ""), "{out}");
            seen.push(out);
        }
        assert!(seen[0].contains("/proc/sys proc ro,"), "{}", seen[0]);
        assert!(seen[0] == seen[1], "built in:\n{}\nrunc:\n{}", seen[0], seen[1]);
    }
}

/// The description of a vendor's device, in the node's folder for those.
struct Vendor(std::path::PathBuf);

impl Drop for Vendor {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap();
        // Fails if the node has descriptions of its own.
        let _ = std::fs::remove_dir(self.0.parent().unwrap());
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_hooks_of_a_device_run_in_order_where_the_specification_says() {
    let node = Node::new().await;
    let log = node.dir.path().join("hooks.log");
    let hook = |name: &str, script: &str| serde_json::json!({"hookName": name, "path": "/bin/sh", "args": ["sh", "-c", script], "env": ["PATH=/usr/bin:/bin"]});
    // As NVIDIA's: it finds the root file system through the bundle.
    let in_root = r#"bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/'); root=$(sed 's/.*"root":{"path":"\([^"]*\)".*/\1/' $bundle/config.json)"#;
    let hooks = [
        hook("createRuntime", &format!("{in_root}; [ -e $root/dev/null ] || echo on the node > {}", log.display())),
        hook("createContainer", &format!("{in_root}; cp {} $root/dev/shm/log", log.display())),
        hook("startContainer", "grep Seccomp: /proc/self/status >> /dev/shm/log"),
    ];
    let devices = serde_json::json!([
        {"name": "plain", "containerEdits": {"env": ["GPU=0"]}},
        {"name": "good", "containerEdits": {"hooks": hooks}},
        {"name": "bad", "containerEdits": {"hooks": [hook("createContainer", "echo no driver; exit 1")]}},
    ]);
    std::fs::create_dir_all("/var/run/cdi").unwrap();
    let vendor = Vendor("/var/run/cdi/skep-test.json".into());
    let description = serde_json::json!({"cdiVersion": "0.6.0", "kind": "skep.test/hooks", "devices": devices});
    std::fs::write(&vendor.0, description.to_string()).unwrap();
    let config = |device: &str| {
        let mut config = node.config(&["cat", "/dev/shm/log"]);
        config.isolation.cdi_devices = vec![format!("skep.test/hooks={device}")];
        config
    };
    assert_eq!(node.run(config("good")).await, (0, "on the node\nSeccomp:\t2\n".into(), String::new()));
    let id = node.create(config("bad")).await;
    let error = node.containers.start(id, Node::start_with()).await.unwrap_err().to_string();
    assert!(error.contains("the hook /bin/sh failed: exit status: 1: no driver"), "{error}");

    let id = node.create(ContainerConfig { spec: node.config(&["sleep", "1000"]).spec, ..config("plain") }).await;
    node.start(id).await;
    let command = ["sh", "-c", "echo $GPU"].map(String::from).into();
    assert_eq!(node.exec(id, ExecConfig { command, ..ExecConfig::default() }).await.1, "0\n");
}
