//! `docker buildx` itself, as a plugin of the stock docker CLI. `$BUILDX` names it; `find_clients` of `tests/scripts/clients.sh` sets it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use skep_test_support::missing::optional;
use skep_tests::registry::{LAB_SUBNETS, PASSWORD, Registry, USER};
use skep_tests::{Lab, docker_program, images};

const NODE: &str = "m1";
const DOCKERFILE: &str = "FROM busybox:test AS base\n\
    RUN --mount=type=cache,target=/cache date +%N >/now\n\
    FROM base\n\
    COPY page /\n\
    CMD cat /page\n";
const BAKE: &str = r#"
group "default" { targets = ["web", "worker"] }
target "base" { target = "base" }
target "web" { tags = ["baked/web:1"] }
target "worker" {
  tags = ["baked/worker:1"]
  contexts = { shared = "target:base" }
  dockerfile-inline = "FROM shared\nCMD cat /now\n"
}
"#;

struct Buildx<'a> {
    lab: &'a Lab,
    dir: &'a Path,
}

impl Buildx<'_> {
    /// Returns everything that the command printed.
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(docker_program());
        command.arg("-H").arg(format!("unix://{}", self.lab.socket(NODE))).arg("buildx").args(arguments);
        command.current_dir(self.dir).env("DOCKER_CONFIG", self.dir.join("config")).env_remove("DOCKER_HOST");
        command.env("BUILDKIT_PROGRESS", "plain");
        let output = command.stdin(Stdio::null()).output().unwrap();
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        if output.status.success() { Ok(said) } else { Err(said) }
    }

    fn ok(&self, arguments: &[&str]) -> String {
        self.run(arguments).unwrap_or_else(|said| panic!("docker buildx {arguments:?}: {said}"))
    }

    fn json(&self, file: &str) -> Value {
        serde_json::from_slice(&fs::read(self.dir.join(file)).unwrap()).unwrap()
    }
}

#[test]
#[ignore = "needs root"]
fn docker_buildx_builds_with_the_default_builder() {
    let Some(plugin) = optional("BUILDX") else { return };
    let registry = Registry::start();
    let lab = Lab::up(1, 0, &["--insecure-registry", LAB_SUBNETS]);
    let host = format!("{}:{}", lab.gateway(), registry.port());
    images::load_busybox(&lab);
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    fs::create_dir_all(dir.join("config/cli-plugins")).unwrap();
    symlink(plugin, dir.join("config/cli-plugins/docker-buildx")).unwrap();
    fs::write(dir.join("Dockerfile"), DOCKERFILE).unwrap();
    fs::write(dir.join("docker-bake.hcl"), BAKE).unwrap();
    fs::write(dir.join("page"), "a page").unwrap();
    fs::write(dir.join(".dockerignore"), "*\n!page\n").unwrap();
    let buildx = Buildx { lab: &lab, dir };

    let listed = buildx.ok(&["ls"]);
    assert!(listed.contains("default") && listed.contains("running"), "{listed}");
    let inspected = buildx.ok(&["inspect", "default"]);
    assert!(inspected.contains("Driver:") && inspected.contains("linux/amd64"), "{inspected}");

    buildx.ok(&["build", "--load", "-t", "page:1", "--metadata-file", "built.json", "."]);
    assert_eq!(lab.docker(NODE, "run --rm page:1").unwrap(), "a page");
    let id = lab.docker(NODE, "image inspect -f {{.Id}} page:1").unwrap();
    assert_eq!(buildx.json("built.json")["containerimage.digest"], id.trim());
    let again = buildx.ok(&["build", "--load", "-t", "page:1", "."]);
    assert!(again.contains("CACHED"), "{again}");

    buildx.ok(&["bake", "--load", "--metadata-file", "baked.json"]);
    assert_eq!(lab.docker(NODE, "run --rm baked/web:1").unwrap(), "a page");
    let now = || lab.docker(NODE, "run --rm baked/worker:1").unwrap();
    assert_eq!(now(), lab.docker(NODE, "run --rm page:1 cat /now").unwrap(), "the step ran once");
    assert!(buildx.json("baked.json")["worker"]["containerimage.digest"].is_string());

    folders_of_the_client_have_images_and_results(&buildx);
    one_build_makes_images_for_several_platforms(&buildx);
    a_changed_file_is_seen_and_links_are_followed(&buildx);
    images_in_a_registry_keep_their_digests_and_platforms(&buildx, &host);
    let used = buildx.ok(&["du"]);
    assert!(used.contains("Reclaimable:"), "{used}");
    let pruned = buildx.ok(&["prune", "-af"]);
    assert!(pruned.contains("Total:"), "{pruned}");
    let failed = buildx.run(&["build", "--target", "none", "."]).unwrap_err();
    assert!(failed.contains("target stage \"none\" could not be found"), "{failed}");
}

fn one_build_makes_images_for_several_platforms(buildx: &Buildx<'_>) {
    fs::write(buildx.dir.join("Plain"), "FROM scratch\nARG TARGETARCH\nCOPY page /page-$TARGETARCH\n").unwrap();
    let platforms = ["build", "-f", "Plain", "--platform", "linux/amd64,linux/arm64"];
    buildx.ok(&[&platforms[..], &["--output", "type=oci,tar=false,dest=both", "."]].concat());
    let blob = |digest: &Value| {
        let hex = digest.as_str().unwrap().trim_start_matches("sha256:").to_owned();
        buildx.json(&format!("both/blobs/sha256/{hex}"))
    };
    let index = blob(&buildx.json("both/index.json")["manifests"][0]["digest"]);
    for (number, architecture) in ["amd64", "arm64"].into_iter().enumerate() {
        let listed = &index["manifests"][number];
        assert_eq!(listed["platform"]["architecture"], architecture);
        let image = blob(&blob(&listed["digest"])["config"]["digest"]);
        assert_eq!(image["architecture"], architecture);
        assert!(image["history"].to_string().contains("COPY page"), "{image}");
    }
    fs::write(buildx.dir.join("Foreign"), "FROM scratch\nCOPY page /\nRUN [\"/page\"]\n").unwrap();
    let refused = buildx.run(&["build", "-f", "Foreign", "--platform", "linux/mips64", "."]).unwrap_err();
    assert!(refused.contains("runs programs for linux/mips64"), "{refused}");
}

fn folders_of_the_client_have_images_and_results(buildx: &Buildx<'_>) {
    let blobs = |folder: &str| fs::read_dir(buildx.dir.join(folder).join("blobs/sha256")).unwrap().count();
    buildx.ok(&["build", "--output", "type=oci,tar=false,dest=layout", "."]);
    let listed = buildx.json("layout/index.json")["manifests"][0]["digest"].as_str().unwrap().to_owned();
    let manifest = buildx.json(&format!("layout/blobs/sha256/{}", listed.trim_start_matches("sha256:")));
    // The config, the manifest and the layers.
    assert_eq!(blobs("layout"), 2 + manifest["layers"].as_array().unwrap().len());

    let build = |more: &[&str]| buildx.ok(&[&["build", "--progress", "plain"], more, &["."]].concat());
    build(&["--cache-to", "type=local,dest=cache,mode=max"]);
    for forget in ["rmi -f page:1 baked/web:1 baked/worker:1", "image prune -f", "builder prune -af"] {
        buildx.lab.docker(NODE, forget).unwrap();
    }
    let again = build(&["--cache-from", "type=local,src=cache"]);
    assert_eq!(again.matches("CACHED").count(), 2, "{again}");
}

fn a_changed_file_is_seen_and_links_are_followed(buildx: &Buildx<'_>) {
    let dir = buildx.dir.join("linked");
    fs::create_dir(&dir).unwrap();
    for (name, text) in [("Containerfile", "FROM scratch\nCOPY . /\n"), (".gitignore", ".env\n"), (".env", "A=1")] {
        fs::write(dir.join(name), text).unwrap();
    }
    symlink("Containerfile", dir.join("Dockerfile")).unwrap();
    symlink(".gitignore", dir.join(".dockerignore")).unwrap();
    // Size and time stay, as after unpacking a reproducible archive.
    for version in ["1", "2"] {
        fs::write(dir.join("version"), version).unwrap();
        fs::File::open(dir.join("version")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        buildx.ok(&["build", "--output", version, "linked"]);
        assert_eq!(fs::read_to_string(buildx.dir.join(version).join("version")).unwrap(), version);
        assert!(!buildx.dir.join(version).join(".env").exists());
    }
    let refused = buildx.run(&["build", "--output", "type=image,colour=red", "linked"]).unwrap_err();
    assert!(refused.contains("the option colour of the output"), "{refused}");
}

fn images_in_a_registry_keep_their_digests_and_platforms(buildx: &Buildx<'_>, host: &str) {
    let login = json!({"auths": {host: {"username": USER, "password": PASSWORD}}});
    fs::write(buildx.dir.join("config/config.json"), login.to_string()).unwrap();
    let base = format!("{host}/base:1");
    let both = "--platform=linux/amd64,linux/arm64";
    fs::write(buildx.dir.join("Cross"), "FROM --platform=$BUILDPLATFORM scratch\nCOPY page /\n").unwrap();
    let push = || {
        buildx.ok(&["build", "-f", "Cross", both, "-t", &base, "--push", "--metadata-file", "pushed.json", "."]);
        buildx.json("pushed.json")["containerimage.digest"].as_str().unwrap().to_owned()
    };
    assert_eq!(push(), push());
    fs::write(buildx.dir.join("Above"), format!("FROM {base}\nCOPY page /again\n")).unwrap();
    for (platform, architecture) in [("linux/amd64", "amd64"), ("linux/arm64", "arm64")] {
        buildx.ok(&["build", "-f", "Above", "--platform", platform, "-t", "above:1", "."]);
        assert_eq!(buildx.lab.inspect(NODE, "image", "above:1").unwrap()["Architecture"], architecture);
    }
    // The name of the base image still stands for that of the node's platform.
    let own = buildx.lab.inspect(NODE, "image", "busybox:test").unwrap()["Architecture"].clone();
    assert_eq!(buildx.lab.inspect(NODE, "image", &base).unwrap()["Architecture"], own);
}
