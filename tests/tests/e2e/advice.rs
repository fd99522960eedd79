//! Runs the commands that the manual, findings and errors advise, and that no other test runs. A unit test of the
//! program (`cli/src/commands/advice.rs`) says which those are.

use std::process::{Command, Stdio};

use skep_tests::images::load_busybox;
use skep_tests::s3::Server;
use skep_tests::{Lab, Programs};

#[test]
#[ignore = "needs root"]
fn advised_commands_work() {
    let dir = skep_tests::shared_folder();
    let identity = rcgen::generate_simple_self_signed(["manager-1.example".to_owned()]).unwrap();
    std::fs::write(dir.path().join("cert.pem"), identity.cert.pem()).unwrap();
    std::fs::write(dir.path().join("key.pem"), identity.signing_key.serialize_pem()).unwrap();
    let at = dir.path().display();
    let flags = [
        format!("--daemon-arg=--dashboard-cert={at}/cert.pem"),
        format!("--daemon-arg=--dashboard-key={at}/key.pem"),
        "--daemon-arg=--dashboard=127.0.0.1:7443".to_owned(),
        "--daemon-arg=--reserved-memory=64MiB".to_owned(),
    ];
    let lab = Lab::up(1, 1, &flags.each_ref().map(String::as_str));
    load_busybox(&lab);
    let Some(server) = Server::start(&lab) else { return };
    let mut script = Command::new("bash");
    script
        .args(["-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/advice.sh")])
        .current_dir(dir.path())
        .stdin(Stdio::null());
    script.env("SKEP", Programs::current().skep).env("DOCKER_HOST", format!("unix://{}", lab.socket("m1")));
    script.env("DOCKER_CONFIG", dir.path()).env("ENDPOINT", &server.endpoint).env("KEYS", server.keys_file());
    let output = script.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
