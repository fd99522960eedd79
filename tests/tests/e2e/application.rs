//! An application's week with the short commands: from a Dockerfile to its removal, with variables and staging.

use std::process::{Command, Stdio};

use skep_tests::images::load_busybox;
use skep_tests::{Lab, Programs};

#[test]
#[ignore = "needs root"]
fn short_commands_variables_and_environments_work() {
    let dir = skep_tests::shared_folder();
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let mut script = Command::new("bash");
    script.args(["-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/application.sh")]);
    script.current_dir(dir.path()).stdin(Stdio::null()).env("DOCKER_CONFIG", dir.path());
    script.env("SKEP", Programs::current().skep).env("DOCKER_HOST", format!("unix://{}", lab.socket("m1")));
    let output = script.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
