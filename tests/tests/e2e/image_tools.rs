//! skopeo and buildah, which copy images from and to a Docker socket, and podman, which speaks another API. `$BUILDAH` and
//! `$PODMAN` name the programs; `find_podman` of `tests/scripts/clients.sh` sets them.

use std::path::Path;
use std::process::Command;

use skep_test_support::missing::left_out;
use skep_tests::registry::{LAB_SUBNETS, PASSWORD, Registry, USER};
use skep_tests::{Lab, images};

const NODE: &str = "m1";

/// Runs a program for which the node's socket is the usual one, `/run/docker.sock`: most have no option for it.
fn on_the_usual_socket(lab: &Lab, program: &str, arguments: &[&str]) -> Result<String, String> {
    let script = "mount -t tmpfs tmpfs /run && ln -s \"$0\" /run/docker.sock && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script, lab.socket(NODE), program]).args(arguments);
    command.env_remove("DOCKER_HOST").env_remove("DOCKER_CONFIG");
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    if output.status.success() { Ok(said) } else { Err(said) }
}

#[test]
#[ignore = "needs root"]
fn images_are_copied_by_skopeo_and_buildah() {
    let registry = Registry::start();
    let lab = Lab::up(1, 0, &["--insecure-registry", LAB_SUBNETS]);
    images::load_busybox(&lab);
    let dir = tempfile::tempdir().unwrap();
    let host = format!("{}:{}", lab.gateway(), registry.port());

    let skopeo = |arguments: &[&str]| {
        on_the_usual_socket(&lab, "skopeo", arguments).unwrap_or_else(|said| panic!("skopeo {arguments:?}: {said}"))
    };
    let layout = format!("oci:{}", dir.path().join("layout").display());
    let copy =
        |more: &[&str], from: &str, to: &str| skopeo(&[&["--insecure-policy", "copy"], more, &[from, to]].concat());
    copy(&[], "docker-daemon:busybox:test", &layout);
    copy(&[], &layout, "docker-daemon:copied:1");
    assert!(skopeo(&["inspect", "docker-daemon:copied:1"]).contains("\"Architecture\""));
    assert_eq!(lab.docker(NODE, "run --rm copied:1 echo runs").unwrap(), "runs\n");
    let login = format!("{USER}:{PASSWORD}");
    let pushed = format!("docker://127.0.0.1:{}/tools/copied:1", registry.port());
    copy(&["--dest-tls-verify=false", "--dest-creds", &login], "docker-daemon:copied:1", &pushed);
    lab.docker(NODE, &["login", "-u", USER, "-p", PASSWORD, &host]).unwrap();
    lab.docker(NODE, &["pull", &format!("{host}/tools/copied:1")]).unwrap();

    match std::env::var("BUILDAH") {
        Ok(program) => buildah_builds_on_an_image_and_returns_it(&lab, &program, dir.path()),
        Err(_) => left_out("$BUILDAH"),
    }
    let Ok(podman) = std::env::var("PODMAN") else { return left_out("$PODMAN") };
    let url = format!("unix://{}", lab.socket(NODE));
    let refused = on_the_usual_socket(&lab, &podman, &["--remote", "--url", &url, "ps"]).unwrap_err();
    assert!(refused.contains("skep serves Docker's API and not podman's: use `docker`"), "{refused}");
}

fn buildah_builds_on_an_image_and_returns_it(lab: &Lab, program: &str, dir: &Path) {
    let store = dir.join("store");
    let run = dir.join("run");
    let places = ["--root", store.to_str().unwrap(), "--runroot", run.to_str().unwrap(), "--storage-driver", "vfs"];
    let buildah = |arguments: &[&str]| {
        let said = on_the_usual_socket(lab, program, &[&places, arguments].concat());
        said.unwrap_or_else(|said| panic!("buildah {arguments:?}: {said}"))
    };
    std::fs::write(dir.join("made"), "made\n").unwrap();
    std::fs::write(dir.join("Containerfile"), "FROM docker-daemon:busybox:test\nCOPY made /made\nCMD cat /made\n")
        .unwrap();
    std::fs::write(dir.join("policy.json"), r#"{"default": [{"type": "insecureAcceptAnything"}]}"#).unwrap();
    let policy = format!("--signature-policy={}/policy.json", dir.display());
    buildah(&["build", &policy, "--isolation", "chroot", "--tag", "made", dir.to_str().unwrap()]);
    buildah(&["push", &policy, "made", "docker-daemon:made:1"]);
    assert_eq!(lab.docker(NODE, "run --rm made:1").unwrap(), "made\n");
}
