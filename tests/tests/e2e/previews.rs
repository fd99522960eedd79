//! Previews of branches and of a CI: their data, their sleep, their limits and their end.

use std::process::{Command, Stdio};

use skep_tests::git::{GitServer, TOKEN};
use skep_tests::images::load_busybox;
use skep_tests::{Lab, Programs};

#[test]
#[ignore = "needs root"]
fn a_preview_has_its_own_data_sleeps_and_ends_with_its_branch() {
    let dir = skep_tests::shared_folder();
    let lab = Lab::up(1, 1, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
    let Some(git) = GitServer::start(&lab).unwrap() else { return };
    load_busybox(&lab);
    let mut script = Command::new("bash");
    script.args(["-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/previews.sh")]);
    script.current_dir(git.tree()).stdin(Stdio::null()).env("DOCKER_CONFIG", dir.path());
    script.env("SKEP", Programs::current().skep).env("DOCKER_HOST", format!("unix://{}", lab.socket("m1")));
    script.env("URL", &git.https_url).env("GIT_CA", git.certificate()).env("GIT_TOKEN", TOKEN);
    let output = script.env("NODE", lab.address("m1")).env("GIT_CONFIG_GLOBAL", "/dev/null").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
