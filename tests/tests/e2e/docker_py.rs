//! docker-py as a client. `$DOCKER_PY` is a Python that has it.

use std::process::Command;

use skep_tests::{Lab, images};

/// Run from here, so that a failure names the line.
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/docker_py.py");

pub fn docker_py_behaves_as_with_docker(lab: &Lab) {
    let python =
        std::env::var_os("DOCKER_PY").expect("DOCKER_PY names a Python with docker-py (tests/scripts/clients.sh)");
    images::load_busybox(lab);
    let socket = format!("unix://{}", lab.socket("m1"));
    let output = Command::new(python).arg(RULES).env("DOCKER_HOST", socket).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
