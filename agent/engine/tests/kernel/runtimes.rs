//! Containers of another OCI runtime: runc, where it is installed.
#![allow(clippy::unwrap_used)] // A test may panic.

use skep_proto::model::engine::{ContainerConfig, ExecConfig};
use skep_test_support::missing::left_out;
use skep_test_support::run;

use crate::support::Node;

#[tokio::test]
#[ignore = "needs root"]
async fn another_runtime_runs_containers_as_the_built_in_one_does() {
    // The shim searches only the system's folders.
    let runc = run("command -v runc || true");
    if runc.is_empty() {
        return left_out("runc");
    }
    let mut node = Node::new().await;
    node.config.runtimes.add("other", vec![runc.trim().into()]).unwrap();
    node.reopen().await;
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
