//! Containers on a real kernel: life cycle, streams, isolation, death of the daemon and of the shim.

#![allow(clippy::unwrap_used)] // A test may panic.

use std::time::Duration;

use skep_engine::containers::{ContainerError, ContainerFile, StartOptions, StreamSelection, WaitCondition};
use skep_proto::model::engine::{ContainerStatus, ExecConfig};
use skep_proto::model::stdio::TerminalSize;
use skep_test_support::eventually_async;

use crate::support::{Node, read, within};

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_can_be_created_run_and_deleted() {
    let node = Node::new().await;
    let (code, out, err) = node.sh("echo hello; echo sorry >&2; exit 7").await;
    assert_eq!((code, out.as_str(), err.as_str()), (7, "hello\n", "sorry\n"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn processes_and_signals_reach_a_running_container() {
    let node = Node::new().await;
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    let command = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
    let script = "echo $A; pwd; id -u; id -G; exit 3";
    let (code, out, _) = node
        .exec(
            id,
            ExecConfig {
                command: command(&["sh", "-c", script]),
                env: vec!["A=b".into()],
                user: "web".into(),
                dir: "/tmp".into(),
                ..ExecConfig::default()
            },
        )
        .await;
    assert_eq!((code, out.as_str()), (3, "b\n/tmp\n33\n34 29\n"));
    let missing = node.containers.exec_create(id, ExecConfig { command: command(&["nope"]), ..ExecConfig::default() });
    let missing = missing.unwrap();
    match node.containers.exec_start(&missing, false, false, None).await {
        Err(ContainerError::StartFailed(text)) => assert_eq!(
            text,
            "OCI runtime exec failed: exec failed: unable to start container process: exec: \"nope\": executable file \
             not found in $PATH: unknown"
        ),
        _ => panic!("a missing program must not start"),
    }
    assert_eq!(node.containers.exec_inspect(&missing).unwrap().exit_code, Some(127));
    node.containers.kill(id, libc::SIGKILL).await.unwrap();
    assert_eq!(node.wait(id).await, 137);
    node.containers.remove(id, false).await.unwrap();
    assert!(node.containers.list(true).is_empty());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_running_container_has_no_mount_in_the_nodes_mount_table() {
    let mut node = Node::new().await;
    let id = node.create(node.config(&["sleep", "1000"])).await;
    let secret = ContainerFile { target: "/secret".into(), data: b"word"[..].into(), uid: 0, gid: 0, mode: 0o400 };
    let with = || StartOptions { files: vec![secret.clone()], ..Node::start_with() };
    let sh = |user: &str, script: &str| ExecConfig {
        command: ["sh", "-c", script].map(str::to_owned).to_vec(),
        user: user.into(),
        ..ExecConfig::default()
    };
    let dir = node.config.root.display().to_string();
    let is_hidden = || !std::fs::read_to_string("/proc/self/mounts").unwrap().contains(&dir);
    for run in ["first\n", "first\nsecond\n"] {
        assert!(node.containers.start(id, with()).await.unwrap());
        eventually_async("its mounts are gone from the table", async || is_hidden()).await;
        let word = run.lines().last().unwrap();
        let written =
            node.exec(id, sh("root", &format!("echo {word} >>/tmp/runs; cat /tmp/runs; test -e /secret"))).await;
        assert_eq!(written, (0, run.to_owned(), String::new()));
        // The next daemon also finds the names of users.
        node.reopen().await;
        assert_eq!(node.exec(id, sh("web", "id -u")).await, (0, "33\n".to_owned(), String::new()));
        node.containers.stop(id, Some(libc::SIGKILL), None).await.unwrap();
    }
    node.containers.remove(id, false).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_missing_or_forbidden_program_fails_the_start_in_runcs_words() {
    let node = Node::new().await;
    for (word, text, code) in [
        ("nope", "exec: \"nope\": executable file not found in $PATH", 127),
        ("/nope", "exec: \"/nope\": stat /nope: no such file or directory", 127),
        ("/bin/data", "exec: \"/bin/data\": permission denied", 126),
    ] {
        let id = node.create(node.config(&[word])).await;
        let Err(ContainerError::StartFailed(got)) = node.containers.start(id, Node::start_with()).await else {
            panic!("{word} must not start")
        };
        assert!(got.ends_with(&format!("{text}: unknown")), "{got}");
        let state = node.containers.inspect(id).unwrap().state;
        assert_eq!((state.status, state.exit_code), (ContainerStatus::Created, code));
        node.containers.remove(id, false).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_process_receives_stdin_and_its_end() {
    use tokio::io::AsyncWriteExt;
    let node = Node::new().await;
    let mut config = node.config(&["sh", "-c", "cat; echo end"]);
    config.spec.open_stdin = true;
    config.stdin_once = true;
    let id = node.create(config).await;
    let mut attached =
        node.containers.attach(id, StreamSelection { stdin: true, stdout: true, stderr: true }).await.unwrap();
    node.start(id).await;
    let mut input = attached.input.take().unwrap();
    input.write_all(b"typed\n").await.unwrap();
    drop(input);
    assert_eq!(read(attached).await.0, "typed\nend\n");
    assert_eq!(node.wait(id).await, 0);
    node.containers.remove(id, false).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn terminals_have_a_size_and_a_device_name() {
    let node = Node::new().await;
    let mut config = node.config(&["sh", "-c", "test -c /dev/console && tty"]);
    config.spec.tty = true;
    let (code, out, _) = node.run(config).await;
    assert_eq!((code, out.as_str()), (0, "/dev/pts/0\r\n"));
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    let command = ["sh", "-c", "stty size; tty"].map(str::to_owned).to_vec();
    let exec = node.containers.exec_create(id, ExecConfig { command, tty: true, ..ExecConfig::default() }).unwrap();
    let size = TerminalSize { height: 33, width: 101 };
    let attached = node.containers.exec_start(&exec, false, true, Some(size)).await.unwrap().unwrap();
    assert_eq!(read(attached).await.0, "33 101\r\n/dev/pts/0\r\n");
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn init_and_exec_have_the_seccomp_filter_and_dockers_capabilities() {
    let node = Node::new().await;
    let script =
        "grep -E '^(Seccomp|CapEff|CapBnd|CapInh|NoNewPrivs):' /proc/self/status; unshare -m true 2>&1 | tail -1";
    let want = "CapInh:\t0000000000000000\nCapEff:\t00000000a80425fb\nCapBnd:\t00000000a80425fb\nNoNewPrivs:\t0\nSeccomp:\t2\n\
                unshare: unshare(0x20000): Operation not permitted\n";
    let (_, out, err) = node.sh(script).await;
    assert_eq!(out, want, "{err}");
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    let command = vec!["sh".to_owned(), "-c".to_owned(), script.to_owned()];
    let (_, out, err) = node.exec(id, ExecConfig { command: command.clone(), ..ExecConfig::default() }).await;
    assert_eq!(out, want, "{err}");
    // Another user has the bounding set, but no effective capabilities.
    let (_, out, _) = node.exec(id, ExecConfig { command, user: "web".into(), ..ExecConfig::default() }).await;
    assert!(out.contains("CapEff:\t0000000000000000\nCapBnd:\t00000000a80425fb"), "{out}");
    node.containers.remove(id, true).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn stop_sends_sigkill_after_the_grace_period() {
    let node = Node::new().await;
    let id =
        node.create(node.config(&["sh", "-c", "trap 'exit 42' TERM; echo ready; while :; do sleep 0.01; done"])).await;
    node.start(id).await;
    // As pid 1, the shell ignores the signal until its handler is installed.
    node.has_logged(id, 1).await;
    assert!(node.containers.stop(id, None, None).await.unwrap());
    assert_eq!(node.containers.inspect(id).unwrap().state.exit_code, 42);
    assert!(!node.containers.stop(id, None, None).await.unwrap());
    node.start(id).await;
    // A signal without effect: pid 1 ignores those that it has no handler for.
    node.containers.stop(id, Some(libc::SIGWINCH), Some(Duration::from_millis(50))).await.unwrap();
    assert_eq!(node.containers.inspect(id).unwrap().state.exit_code, 137);
    node.containers.remove(id, false).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn containers_survive_a_restart_of_the_daemon() {
    let mut node = Node::new().await;
    let stays = node.create(node.config(&["sleep", "1000"])).await;
    let ends = node.create(node.config(&["sh", "-c", "while ! test -e /go; do sleep 0.01; done; exit 9"])).await;
    node.start(stays).await;
    node.start(ends).await;
    let pid = node.containers.inspect(stays).unwrap().state.pid;
    // Opening the directory a second time simulates a restarted daemon; the first instance is not used afterwards.
    let run = node.run_dir(ends);
    let old = node.containers.clone();
    old.exec_create(ends, ExecConfig { command: vec!["true".into()], ..ExecConfig::default() }).unwrap();
    node.reopen().await;
    assert_eq!(node.containers.inspect(stays).unwrap().state.pid, pid);
    let (code, out, _) =
        node.exec(stays, ExecConfig { command: vec!["echo".into(), "here".into()], ..ExecConfig::default() }).await;
    assert_eq!((code, out.as_str()), (0, "here\n"));
    let command = vec!["touch".into(), "/go".into()];
    node.exec(ends, ExecConfig { command, ..ExecConfig::default() }).await;
    assert_eq!(node.wait(ends).await, 9);
    drop(run);
    for id in [stays, ends] {
        node.containers.remove(id, true).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_is_killed_when_its_shim_dies() {
    let node = Node::new().await;
    let id = node.create(node.config(&["sleep", "1000"])).await;
    node.start(id).await;
    let pid = node.containers.inspect(id).unwrap().state.pid;
    let shim = rustix::process::Pid::from_raw(node.shim_of(id)).unwrap();
    rustix::process::kill_process(shim, rustix::process::Signal::KILL).unwrap();
    let (code, error) = within(node.containers.wait(id, WaitCondition::NotRunning).unwrap()).await;
    assert_eq!((code, error.as_str()), (137, "shim died"));
    // A zombie is dead; its parent reaps it later.
    let alive = || std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|s| !s.contains(") Z "));
    eventually_async("the container's process is gone", async || !alive()).await;
    node.containers.remove(id, false).await.unwrap();
}
