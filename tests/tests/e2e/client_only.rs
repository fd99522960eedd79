//! `skep` without the parts of a node, as it is built for macOS, and run by a user who is not root.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use skep_tests::{Lab, eventually, http, images};

const NOBODY: u32 = 65534;
const COMPOSE: &str = "
services:
  web:
    build: .
    command: httpd -f -p 80 -h /site
    stop_grace_period: 0s
    volumes: ['./sent:/site/sent:ro']
    deploy: {placement: {constraints: [node.hostname==w1]}}
";

#[test]
#[ignore = "needs root"]
fn a_user_builds_applies_and_reaches_a_stack_with_the_client_alone() {
    let Some(program) = skep_test_support::missing::optional("SKEP_CLIENT") else { return };
    let lab = Lab::up(1, 1, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
    images::load_busybox(&lab);
    let home = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o777)).unwrap();
    std::fs::create_dir(home.path().join("sent")).unwrap();
    let write = |name: &str, text: &str| std::fs::write(home.path().join(name), text).unwrap();
    write("ca.pem", &lab.skep("m1", "swarm ca").unwrap());
    write("compose.yml", COMPOSE);
    write("Dockerfile", "FROM busybox:test\nCOPY index.html /site/\n");
    write("sent/note", "sent");
    // The user may not be able to enter the folder of the build.
    std::fs::copy(program, home.path().join("skep")).unwrap();
    let token = lab.skep("m1", "token create laptop --role admin").unwrap();
    let skep = |line: &str| {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]).args(["--clear-groups", "./skep"]);
        command.args(line.split(' ')).current_dir(&home).env("HOME", home.path());
        command.envs([("DOCKER_TLS_VERIFY", "1"), ("DOCKER_CERT_PATH", "."), ("SKEP_TOKEN", token.trim())]);
        command.env("DOCKER_HOST", format!("tcp://{}:7443", lab.address("m1")));
        command
    };
    let apply = |page: &str| {
        write("index.html", page);
        let output = skep("apply --stack shop").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let help = String::from_utf8(skep("--help").output().unwrap().stdout).unwrap();
    assert!(help.contains("skep cluster create") && !help.contains("lab") && !help.contains("The daemon:"), "{help}");

    apply("one");
    let mut forward = skep("port-forward shop_web :80").stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(forward.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let address = line.split(' ').nth(2).unwrap();
    let serves = |path: &str, page: &str| {
        eventually("the forwarded port answers", || {
            anyhow::ensure!(http(address, path)?.ends_with(page));
            Ok(())
        });
    };
    serves("/", "one");
    serves("/sent/note", "sent");
    apply("two");
    serves("/", "two");
    forward.kill().unwrap();
    forward.wait().unwrap();
}
