//! Output and input arrive whole, or the stream ends with an error.

#![allow(clippy::unwrap_used)] // A test may panic.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use skep_engine::containers::{Attached, StreamSelection};
use skep_proto::model::ContainerId;
use skep_proto::model::container::Driver;
use skep_proto::model::engine::{ExecConfig, LogQuery};
use tokio::io::AsyncWriteExt;

use crate::support::{Node, read, within};

const OUTPUT: StreamSelection = StreamSelection { stdin: false, stdout: true, stderr: true };
/// More than all buffers between a process and its client.
const LARGE: usize = 8 << 20;
/// Longer than any timer of the shim's streams.
const LATE: Duration = Duration::from_secs(3);
const AFTER_SIGN: &str = "until test -e /go; do sleep 0.05; done";

async fn create(node: &Node, script: &str, driver: &str, options: &[(&str, &str)]) -> ContainerId {
    let mut config = node.config(&["sh", "-c", script]);
    let options = options.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    config.log = Some(Driver { name: driver.into(), options });
    node.create(config).await
}

async fn exec(node: &Node, id: ContainerId, script: &str) -> Attached {
    let command = ["sh", "-c", script].map(str::to_owned).into();
    let config = ExecConfig { command, attach_stdin: true, attach_stdout: true, ..ExecConfig::default() };
    let exec = node.containers.exec_create(id, config).unwrap();
    node.containers.exec_start(&exec, false, false, None).await.unwrap().unwrap()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_process_waits_for_the_client_that_started_it() {
    let node = Node::new().await;
    // By its path: the shell's built-in one drops a buffer when SIGCHLD interrupts a write.
    let write = format!("/bin/head -c {LARGE} /dev/zero");
    let id = create(&node, &write, "none", &[]).await;
    let first = node.containers.attach(id, OUTPUT).await.unwrap();
    node.start(id).await;
    let session = exec(&node, id, &write).await;
    let its_child = exec(&node, id, &format!("{write} &")).await;
    let with_daemon = exec(&node, id, "sleep 1000 & echo started; echo unwanted >&2").await;
    tokio::time::sleep(LATE).await;
    assert_eq!(read(with_daemon).await, ("started\n".into(), String::new()));
    for attached in [session, its_child, first] {
        assert_eq!(read(attached).await.0.len(), LARGE);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_onlooker_that_does_not_read_gets_an_error_and_the_container_continues() {
    let node = Node::new().await;
    let id = create(&node, &format!("{AFTER_SIGN}; head -c {LARGE} /dev/zero"), "none", &[]).await;
    let owner = node.containers.attach(id, OUTPUT).await.unwrap();
    node.start(id).await;
    let onlooker = node.containers.attach(id, OUTPUT).await.unwrap();
    exec(&node, id, "touch /go").await;
    assert_eq!((read(owner).await.0.len(), node.wait(id).await), (LARGE, 0));
    assert!(within(onlooker.output.try_collect::<Vec<_>>()).await.is_err());
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_input_of_a_client_that_has_left_is_written_out() {
    let node = Node::new().await;
    let id = create(&node, "until test -s /count; do sleep 0.05; done; cat /count", "none", &[]).await;
    let owner = node.containers.attach(id, OUTPUT).await.unwrap();
    node.start(id).await;
    let Attached { input, output, .. } = exec(&node, id, "tee /copy; wc -c </copy >/count").await;
    drop(output);
    within(input.unwrap().write_all(&vec![1; LARGE])).await.unwrap();
    assert_eq!(read(owner).await.0, format!("{LARGE}\n"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_follower_that_the_rotation_overtakes_gets_an_error_and_no_gap() {
    let node = Node::new().await;
    let script = format!("echo 0; {AFTER_SIGN}; seq 20000");
    let id = create(&node, &script, "json-file", &[("max-size", "50k"), ("max-file", "2")]).await;
    node.start(id).await;
    let all = LogQuery { stdout: true, stderr: true, follow: true, tail: None, since_nanos: None, until_nanos: None };
    let mut lines = node.containers.logs(id, all).unwrap();
    assert_eq!(within(lines.next()).await.unwrap().unwrap().bytes, "0\n");
    exec(&node, id, "touch /go").await;
    node.wait(id).await;
    let mut rest: Vec<_> = within(lines.collect()).await;
    assert!(rest.pop().unwrap().is_err());
    for (number, line) in (1..).zip(rest) {
        assert_eq!(line.unwrap().bytes, format!("{number}\n"));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_streams_of_a_container_that_cannot_start_end_without_an_error() {
    let node = Node::new().await;
    let id = node.create(node.config(&["missing"])).await;
    let attached = node.containers.attach(id, OUTPUT).await.unwrap();
    node.containers.start(id, Node::start_with()).await.unwrap_err();
    assert_eq!(read(attached).await, Default::default());
}
