//! Every command that streams delivers all bytes to a late and slow reader, and fails when its connection is cut.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use skep_tests::kubernetes::Server;
use skep_tests::{Lab, Programs, docker_program, eventually, images};

use crate::earlier_release::programs_of;
use crate::kubectl::kubectl_program;

/// Prints 8 MB, which is more than the buffers on the way from another node.
const PRINT: &str = "seq 4000 | while read n; do printf '%02000d\\n' $n; done";

/// All of these print what [`PRINT`] does. `$task` and the pod are on the worker, `here` is on the manager.
const PRINTING: [&str; 16] = [
    "docker exec here cat /file",
    "docker exec $task cat /file",
    "docker exec -t $task sh -c 'busybox stty raw; cat /file'",
    "docker exec -i $task cat <file",
    "docker run --rm --log-driver none busybox:test sh -c \"$print\"",
    "docker logs $task",
    "docker cp $task:/file - | tar -xO",
    "docker export $task | tar -xO file",
    "docker -H ssh://m1 exec $task cat /file",
    "skep run --rm -i --log-driver none busybox:test cat <file",
    "skep service exec box cat /file",
    "skep service run -i box cat <file",
    "skep -H ssh://m1 exec -i $task cat <file",
    "kubectl exec -i pod -- cat <file",
    "kubectl logs pod",
    "KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false kubectl exec pod -- cat /file",
];

/// Closes its WebSocket right after its input, as Ansible's `k8s_cp` does.
const SEND_AND_CLOSE: &str = r#"
from kubernetes import client, config, stream
config.load_kube_config()
for n in range(20):
    session = stream.stream(client.CoreV1Api().connect_get_namespaced_pod_exec, "pod", "default", stdin=True,
        stdout=True, command=["sh", "-c", f"cat >/part{n}; mv /part{n} /got{n}"], _preload_content=False)
    session.write_stdin("x" * 100_000)
    session.close()
"#;

/// The home folder of a user with all clients.
struct Clients<'a> {
    lab: &'a Lab,
    home: tempfile::TempDir,
}

/// A command that has begun to print, and whose reader now pauses.
struct Paused {
    line: &'static str,
    child: Child,
    output: BufReader<ChildStdout>,
}

#[test]
#[ignore = "needs root"]
fn a_stream_is_complete_or_its_command_fails() {
    let lab = Lab::up(1, 1, &[Server::LAB_OPTION]);
    images::load_busybox(&lab);
    let clients = Clients::new(&lab);
    clients.run(&format!(
        r#"sh -c "$print" >file
        skep kubeconfig | sed s/127.0.0.1/{}/ >kubeconfig
        serve="$print | tee /part; mv /part /file; exec busybox nc -ll -p 80 -e cat /file"
        docker run -d --name here --log-driver none busybox:test sh -c "$serve"
        docker service create -d --name box --constraint node.hostname==w1 busybox:test sh -c "$serve"
        kubectl run pod --image busybox:test --overrides '{{"spec": {{"nodeName": "w1"}}}}' -- sh -c "$serve""#,
        lab.address("m1")
    ));
    lab.wait_for_running("m1", "box", 1);
    let task = lab.docker("w1", "ps -q --no-trunc --filter name=box").unwrap();
    std::fs::write(clients.home.path().join("task"), task).unwrap();
    let wait_until_ready = || {
        for exec in ["docker exec here", "docker exec $task", "kubectl exec pod --"] {
            eventually(exec, || clients.try_run(&format!("{exec} busybox netstat -ltn | grep :80")).map(drop));
        }
    };
    wait_until_ready();
    let file = clients.run("cat file");

    clients.run(&format!("$DOCKER_PY -c '{SEND_AND_CLOSE}'"));
    let count = "kubectl exec pod -- sh -c 'cat /got*' | wc -c | grep -x 2000000";
    eventually("all input has arrived", || clients.try_run(count).map(drop));

    // The worker closes each connection while its last bytes are on their way.
    lab.lab("delay m1 w1 --by 20ms").unwrap();
    let counts = clients.run("for _ in {1..8}; do docker exec $task head -c 3000000 /file | wc -c & done; wait");
    assert_eq!(String::from_utf8_lossy(&counts), "3000000\n".repeat(8));
    lab.lab("heal m1 w1").unwrap();

    let paused = PRINTING.map(|line| clients.pause(line));
    let save = clients.pause("docker save busybox:test");
    let forwards = ["exec skep port-forward box :80", "exec kubectl port-forward pod :80"];
    let mut forwards = forwards.map(|line| clients.pause(line));
    let addresses = forwards.each_mut().map(Paused::address);
    let connections = addresses.each_ref().map(|address| connect(address));
    std::thread::sleep(Duration::from_secs(3));
    for (command, expected) in
        paused.into_iter().map(|each| (each, &file)).chain([(save, &clients.run("docker save busybox:test"))])
    {
        let line = command.line;
        assert!(command.finish() == Some(expected.clone()), "{line}");
    }
    for connection in connections {
        assert!(read_slowly(connection).unwrap() == file);
    }

    // The daemon is back before the clients ask it for exit codes. kubectl takes any end of SPDY for a success.
    for (node, lines) in [("w1", &PRINTING[..]), ("m1", &PRINTING[..PRINTING.len() - 1])] {
        // This one fits into the buffers of the manager.
        let short = clients.pause("docker exec $task head -c 900000 /file");
        let paused: Vec<_> = lines.iter().map(|line| (clients.pause(line), &file[..])).collect();
        let connection = connect(&addresses[0]);
        lab.lab(&["kill", node]).and_then(|_| lab.lab(&["start", node])).unwrap();
        wait_until_ready();
        let mut failures = 0;
        for (command, expected) in paused.into_iter().chain([(short, &file[..900_000])]) {
            let line = command.line;
            match command.finish() {
                Some(output) => assert!(output == expected, "{line}: {} bytes, exit code 0", output.len()),
                None => failures += 1,
            }
        }
        assert!(failures > 0, "the restart of {node} has cut nothing");
        assert!(read_slowly(connection).ok().is_none_or(|output| output == file));
    }
}

#[test]
#[ignore = "needs root"]
fn the_shims_of_0_4_0_drop_a_late_reader_with_an_error() {
    let Some(release) = programs_of("f89ea3b") else { return };
    let mut lab = Lab::up_with(release, &std::env::temp_dir(), 1, 0, &["--no-cluster"]);
    images::load_busybox(&lab);
    lab.docker("m1", "run -d --name old busybox:test sleep 1000").unwrap();
    lab.restart_with(&Programs::current(), &["m1"]);
    let clients = Clients::new(&lab);
    let lines = [
        "docker exec old sh -c \"$print; touch /1\"",
        "docker exec -t old sh -c \"$print; touch /2\"",
        "skep exec old sh -c \"$print; touch /3\"",
    ];
    let paused = lines.map(|line| clients.pause(line));
    eventually("the commands end unread", || lab.docker("m1", "exec old ls /1 /2 /3").map(drop));
    assert_eq!(paused.map(|command| command.finish().map(|output| output.len())), [None; 3]);
}

impl<'a> Clients<'a> {
    fn new(lab: &'a Lab) -> Self {
        let home = tempfile::tempdir().unwrap();
        let programs =
            [("docker", docker_program()), ("skep", Programs::current().skep), ("kubectl", kubectl_program())];
        for (name, program) in programs.iter().filter(|(_, program)| program.is_absolute()) {
            std::os::unix::fs::symlink(program, home.path().join(name)).unwrap();
        }
        // What ssh would run on the server.
        let ssh = home.path().join("ssh");
        std::fs::write(&ssh, "#!/bin/sh\nexec skep system dial-stdio\n").unwrap();
        std::fs::set_permissions(&ssh, PermissionsExt::from_mode(0o755)).unwrap();
        Self { lab, home }
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        let home = self.home.path();
        command.args(["-eo", "pipefail", "-c", &format!("PATH=$HOME:$PATH; {script}")]).current_dir(home);
        command.env("HOME", home).env("KUBECONFIG", "kubeconfig").env("print", PRINT).stdin(Stdio::null());
        command.env("task", std::fs::read_to_string(home.join("task")).unwrap_or_default().trim());
        command.env("DOCKER_HOST", format!("unix://{}", self.lab.socket("m1"))).env("no_proxy", "*");
        command
    }

    fn try_run(&self, script: &str) -> anyhow::Result<Vec<u8>> {
        let output = self.command(script).output()?;
        anyhow::ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    fn run(&self, script: &str) -> Vec<u8> {
        self.try_run(script).unwrap()
    }

    fn pause(&self, line: &'static str) -> Paused {
        let mut child = self.command(line).stdout(Stdio::piped()).spawn().unwrap();
        let mut paused = Paused { line, output: BufReader::new(child.stdout.take().unwrap()), child };
        assert!(!paused.output.fill_buf().unwrap().is_empty(), "{line} prints nothing");
        paused
    }
}

impl Paused {
    /// The whole output, if the command succeeds.
    fn finish(mut self) -> Option<Vec<u8>> {
        let output = read_slowly(&mut self.output).unwrap();
        self.child.wait().unwrap().success().then_some(output)
    }

    /// Reads `Forwarding from ADDRESS -> PORT`.
    fn address(&mut self) -> String {
        (&mut self.output).lines().next().unwrap().unwrap().split(' ').nth(2).unwrap().to_owned()
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns once the first byte has arrived.
fn connect(address: &str) -> TcpStream {
    let connection = TcpStream::connect(address).unwrap();
    assert_eq!(connection.peek(&mut [0]).unwrap(), 1);
    connection
}

fn read_slowly(mut from: impl Read) -> std::io::Result<Vec<u8>> {
    let mut all = Vec::new();
    while from.by_ref().take(64 << 10).read_to_end(&mut all)? > 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(all)
}
