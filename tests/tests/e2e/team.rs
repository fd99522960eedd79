//! A developer joins, works in staging, reaches nothing else, and leaves.

use std::process::{Command, Stdio};

use skep_tests::images::load_busybox;
use skep_tests::{Lab, Programs};

#[test]
#[ignore = "needs root"]
fn a_developer_works_in_some_stacks_and_reaches_nothing_else() {
    let dir = skep_tests::shared_folder();
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let mut script = Command::new("bash");
    script.args(["-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/team.sh")]);
    script.current_dir(dir.path()).stdin(Stdio::null()).env("DOCKER_CONFIG", dir.path());
    script.env("SKEP", Programs::current().skep).env("DOCKER_HOST", format!("unix://{}", lab.socket("m1")));
    script
        .env("NODE", lab.address("m1"))
        .env("ROUTES", concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/api.md"));
    let output = script.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
