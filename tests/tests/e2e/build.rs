//! Images are built by the stock docker CLI, and by skep's.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use skep_tests::{Lab, docker_program, images};

const NODE: &str = "m1";
const DOCKERFILE: &str = "# syntax=docker/dockerfile:1\n\
    FROM busybox:test AS build\n\
    ARG NAME=world\n\
    WORKDIR /src\n\
    COPY greeting.txt .\n\
    RUN --mount=type=cache,target=/cache echo \"$(cat greeting.txt) $NAME\" > out && date > /cache/last\n\
    FROM busybox:test AS unused\n\
    RUN exit 1\n\
    FROM busybox:test\n\
    COPY --from=build --chown=7:8 /src/out /data/\n\
    LABEL made=here\n\
    CMD [\"cat\", \"/data/out\"]\n";

/// The classic builder of the docker CLI: with `DOCKER_BUILDKIT=0` it needs no plugin.
fn build(lab: &Lab, dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(docker_program());
    command.arg("-H").arg(format!("unix://{}", lab.socket(NODE))).arg("build").args(arguments).current_dir(dir);
    command.env("DOCKER_BUILDKIT", "0").env("DOCKER_CONFIG", dir.join(".docker")).env_remove("DOCKER_HOST");
    command.stdin(Stdio::null()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn built(lab: &Lab, dir: &Path, arguments: &[&str]) -> String {
    let output = build(lab, dir, arguments);
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

#[test]
#[ignore = "needs root"]
fn an_image_is_built_and_runs() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    fs::write(dir.join("Dockerfile"), DOCKERFILE).unwrap();
    fs::write(dir.join("greeting.txt"), "hello").unwrap();
    fs::write(dir.join(".dockerignore"), ".docker\n").unwrap();

    let first = built(&lab, dir, &["-t", "greet:1", "."]);
    assert!(first.contains("Step 5/9 : RUN ") && first.contains(" ---> Running in "), "{first}");
    assert!(first.ends_with("Successfully tagged greet:1\n"), "{first}");
    assert_eq!(lab.docker(NODE, "run --rm greet:1").unwrap(), "hello world\n");
    assert_eq!(lab.docker(NODE, "run --rm greet:1 stat -c %u:%g /data/out").unwrap(), "7:8\n");
    let history = lab.docker(NODE, "history --format {{.CreatedBy}} greet:1").unwrap();
    assert!(history.starts_with("CMD [\"cat\", \"/data/out\"]\nLABEL made=here\nCOPY "), "{history}");

    the_cache_knows_content_and_not_times(&lab, dir);
    errors_name_their_line(&lab, dir);
    images_have_parents_triggers_and_an_order(&lab, &dir.join("family"));
    only_the_images_of_cache_from_are_a_cache(&lab, &dir.join("named"));
    create_events_of_images_need_api_1_46(&lab, &dir.join("labelled"));
    a_broken_archive_is_reported_in_the_stream(&lab);
    skep_has_the_same_command(&lab, dir);
    compose_gives_a_secret(&lab, &dir.join("compose"));
    apply_builds_what_changed(&lab, &dir.join("shop"));
    repositories_are_contexts(&lab, &dir.join("git"));
    let df = lab.docker(NODE, "system df --format {{.Type}}:{{.TotalCount}}").unwrap();
    assert!(df.lines().any(|line| line.starts_with("Build Cache:") && line != "Build Cache:0"), "{df}");
    let pruned = lab.docker(NODE, "builder prune -af").unwrap();
    assert!(pruned.contains("Total"), "{pruned}");
    assert_eq!(lab.docker(NODE, "run --rm greet:1").unwrap(), "hello world\n");
    skep_tests::eventually("no container is left", || {
        let left = lab.docker(NODE, "ps -aq")?;
        anyhow::ensure!(left.is_empty(), "{left}");
        Ok(())
    });
}

fn the_cache_knows_content_and_not_times(lab: &Lab, dir: &Path) {
    let id = built(lab, dir, &["-q", "."]);
    fs::write(dir.join("greeting.txt"), "hello").unwrap();
    assert_eq!(built(lab, dir, &["-q", "."]), id);
    let again = built(lab, dir, &["."]);
    assert!(again.contains(" ---> Using cache\n") && !again.contains("Running in"), "{again}");
    fs::write(dir.join("greeting.txt"), "bye").unwrap();
    built(lab, dir, &["-t", "greet:2", "--build-arg", "NAME=all", "."]);
    assert_eq!(lab.docker(NODE, "run --rm greet:2").unwrap(), "bye all\n");
}

fn errors_name_their_line(lab: &Lab, dir: &Path) {
    let failed = |text_of_file: &str| {
        fs::write(dir.join("Wrong"), text_of_file).unwrap();
        let output = build(lab, dir, &["-f", "Wrong", "."]);
        (output.status.code(), text(&output.stderr))
    };
    let (code, error) = failed("FROM busybox:test\n\nRUNN true\n");
    assert!(error.contains("line 3: unknown instruction: RUNN (did you mean RUN?)"), "{error}");
    assert_eq!(code, Some(1));
    let (code, error) = failed("FROM busybox:test\nRUN exit 7\n");
    assert!(error.contains("The command '/bin/sh -c exit 7' returned a non-zero code: 7"), "{error}");
    assert_eq!(code, Some(7));
}

fn images_have_parents_triggers_and_an_order(lab: &Lab, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let build_of = |name: &str, dockerfile: &str| {
        fs::write(dir.join("Dockerfile"), dockerfile).unwrap();
        built(lab, dir, &["-t", name, "."])
    };
    build_of("family:1", "FROM busybox:test\nONBUILD ENV A=1\n");
    assert!(build_of("family:2", "FROM family:1\n").contains("# Executing 1 build trigger\n"));
    build_of("family:3", "FROM family:2\nLABEL b=2\n");
    let inspect = |name: &str| lab.inspect(NODE, "image", name).unwrap();
    assert_eq!(inspect("family:3")["Parent"], inspect("family:2")["Id"]);
    // They were made within a second.
    let tags = |filter: &str| lab.docker(NODE, &format!("images --format {{{{.Tag}}}} -f {filter} family")).unwrap();
    assert_eq!((tags("since=family:1"), tags("before=family:3")), ("3\n2\n".into(), "2\n1\n".into()));
    // Until the next full second: the client drops fractions.
    let events = lab.docker(NODE, "events --since 0 --until=-1s -f type=image -f event=create --format {{.Actor.ID}}");
    assert!(events.unwrap().contains(inspect("family:3")["Id"].as_str().unwrap()));

    fs::write(dir.join("Dockerfile"), "FROM scratch\nCOPY none* /\n").unwrap();
    assert!(text(&build(lab, dir, &["."]).stderr).contains("no source files were specified"));
    // With BuildKit's rules it is no error, and a credential helper that is missing is none either.
    fs::write(dir.join("config.json"), r#"{"credHelpers": {"registry.example": "absent"}}"#).unwrap();
    let output = lab.skep_command(NODE, &["build", dir.to_str().unwrap()]).env("DOCKER_CONFIG", dir).output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.success() && said.contains("WARNING: no credentials for registry.example"), "{said}");
}

/// The counts are those of docker-py's `test_build_with_cache_from`.
fn only_the_images_of_cache_from_are_a_cache(lab: &Lab, dir: &Path) {
    fs::create_dir(dir).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM busybox:test\nENV STEP=1\nRUN touch one\nRUN touch two\n").unwrap();
    let reused = |arguments: &[&str]| built(lab, dir, arguments).matches("Using cache").count();
    assert_eq!(reused(&["-t", "named:1", "."]), 0);
    assert_eq!(reused(&["--cache-from", "named:1", "."]), 3);
    let other = built(lab, dir, &["--cache-from", "busybox:test", "."]);
    assert!(!other.contains("Using cache") && !other.contains("is not used"), "{other}");
    assert_eq!(reused(&["--cache-from", "localhost:1/absent", "."]), 0);
    assert_eq!(reused(&["."]), 3);
}

/// moby's `TestEventsFilterImageLabels` counts only the tags with a client of an earlier API.
fn create_events_of_images_need_api_1_46(lab: &Lab, dir: &Path) {
    fs::create_dir(dir).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM busybox:test\nLABEL watched=yes\n").unwrap();
    built(lab, dir, &["-t", "labelled:1", "."]);
    lab.docker(NODE, "tag labelled:1 labelled:2").unwrap();
    lab.docker(NODE, "tag busybox:test labelled:3").unwrap();
    let actions = |version: &str| {
        let events = "events --since 0 --until=-1s -f type=image -f label=watched=yes --format {{.Action}}";
        let mut command = lab.client_command(docker_program(), NODE, events);
        text(&command.env("DOCKER_API_VERSION", version).output().unwrap().stdout)
    };
    assert_eq!((actions("1.45"), actions("1.46")), ("tag\ntag\n".into(), "create\ntag\ntag\n".into()));
}

/// As docker-py's `test_load_error` expects it.
fn a_broken_archive_is_reported_in_the_stream(lab: &Lab) {
    let line: serde_json::Value = serde_json::from_str(&lab.api(NODE, "POST", "/images/load", "abc").unwrap()).unwrap();
    assert!(line["errorDetail"]["message"].as_str().is_some_and(|text| text.contains("archive")), "{line}");
    assert!(lab.docker_with_input(NODE, "load", "abc").unwrap_err().to_string().contains("archive"));
}

fn skep_has_the_same_command(lab: &Lab, dir: &Path) {
    let folder = dir.to_str().unwrap();
    let output = lab.skep(NODE, &["build", "-t", "greet:3", "--target", "build", folder]).unwrap();
    assert!(output.contains("Step 1/5 : ") && output.ends_with("Successfully tagged greet:3\n"), "{output}");
    assert_eq!(lab.docker(NODE, "run --rm greet:3 cat /src/out").unwrap(), "bye world\n");
    let missing = lab.skep(NODE, &["build", "--target", "none", folder]).unwrap_err().to_string();
    assert!(missing.contains("target stage \"none\" could not be found"), "{missing}");
}

/// Compose uses BuildKit's protocol, which lets build steps request data from the client.
fn compose_gives_a_secret(lab: &Lab, dir: &Path) {
    fs::create_dir(dir).unwrap();
    fs::write(dir.join("token"), "s3cret").unwrap();
    let dockerfile = "FROM busybox:test\nRUN --mount=type=secret,id=token wc -c </run/secrets/token >/length\n\
                      COPY . /context\n";
    fs::write(dir.join("Dockerfile"), dockerfile).unwrap();
    // More patterns than fit the headers of a client.
    let ignored: String = (0..400).map(|number| format!("none-{number}\n")).collect();
    fs::write(dir.join(".dockerignore"), ignored + "*\n!logs/kept\n").unwrap();
    fs::create_dir(dir.join("logs")).unwrap();
    fs::write(dir.join("logs/kept"), "").unwrap();
    fs::write(dir.join("logs/other"), "").unwrap();
    let file = "services: { web: { image: 'web:1', build: { context: ., secrets: [token] } } }\n\
                secrets: { token: { file: ./token } }\n";
    fs::write(dir.join("compose.yaml"), file).unwrap();
    let compose = || {
        let mut command = Command::new(std::env::var_os("COMPOSE").expect("COMPOSE names Docker Compose"));
        command.args(["--progress", "plain", "build"]).current_dir(dir).env("DOCKER_CONFIG", dir);
        let output = command.env("DOCKER_HOST", format!("unix://{}", lab.socket(NODE))).output().unwrap();
        let said = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success(), "{said}");
        said
    };
    compose();
    assert_eq!(lab.docker(NODE, "run --rm web:1 cat /length").unwrap(), "6\n");
    assert_eq!(lab.docker(NODE, "run --rm web:1 ls -A /run").unwrap_or_default(), "");
    assert_eq!(lab.docker(NODE, "run --rm web:1 find /context -type f").unwrap(), "/context/logs/kept\n");
    let again = compose();
    assert!(again.contains("CACHED"), "{again}");
}

fn apply_builds_what_changed(lab: &Lab, dir: &Path) {
    fs::create_dir(dir).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM busybox:test\nCOPY text /\nSTOPSIGNAL KILL\nCMD sleep 1000\n").unwrap();
    fs::write(dir.join("compose.yaml"), "services: { web: { build: . } }\n").unwrap();
    let apply = |text: &str| {
        fs::write(dir.join("text"), text).unwrap();
        lab.skep(NODE, &["apply", "-f", dir.join("compose.yaml").to_str().unwrap()]).unwrap()
    };
    let text = || {
        let id = lab.docker(NODE, "ps -q --filter label=com.docker.swarm.service.name=shop_web").unwrap();
        lab.docker(NODE, &format!("exec {} cat /text", id.trim())).unwrap()
    };
    apply("one");
    assert_eq!(text(), "one");
    assert!(apply("one").contains("no changes"));
    apply("two");
    assert_eq!(text(), "two");

    let file = dir.join("compose.yaml");
    let mut watching = lab.skep_command(NODE, &["apply", "--watch", "-q", "-f", file.to_str().unwrap()]);
    let mut watching = Process(watching.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    for expected in ["three", "four"] {
        fs::write(dir.join("text"), expected).unwrap();
        skep_tests::eventually("a saved file runs", || {
            let id = lab.docker(NODE, "ps -q --filter label=com.docker.swarm.service.name=shop_web")?;
            let text = lab.docker(NODE, &format!("exec {} cat /text", id.trim()))?;
            anyhow::ensure!(text == expected, "{text}");
            Ok(())
        });
    }
    assert!(watching.0.try_wait().unwrap().is_none(), "it watches until it is stopped");
    drop(watching);
    lab.docker(NODE, "service rm shop_web").unwrap();
}

/// Killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Errors are ignored: it may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Served by git itself, on the host.
fn repositories_are_contexts(lab: &Lab, dir: &Path) {
    let git = |folder: &str, arguments: &[&str]| {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "protocol.file.allow=always"]);
        let output = command.args(arguments).current_dir(dir.join(folder)).output().unwrap();
        assert!(output.status.success(), "git {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout).trim().to_owned()
    };
    fs::create_dir_all(dir.join("app/web")).unwrap();
    fs::create_dir_all(dir.join("library")).unwrap();
    fs::write(dir.join("library/part"), "a part").unwrap();
    git("library", &["init", "-q", "-b", "main"]);
    git("library", &["add", "."]);
    git("library", &["commit", "-qm", "one"]);
    git("app", &["init", "-q", "-b", "main"]);
    git("app", &["submodule", "--quiet", "add", "../library", "web/library"]);
    let dockerfile = "FROM busybox:test\nCOPY . /files\nCMD cat /files/library/part\n";
    fs::write(dir.join("app/web/Dockerfile"), dockerfile).unwrap();
    git("app", &["add", "."]);
    git("app", &["commit", "-qm", "one"]);
    git("app", &["tag", "v1"]);
    let commit = git("app", &["rev-parse", "HEAD"]);

    let port = TcpListener::bind("0.0.0.0:0").and_then(|listener| listener.local_addr()).unwrap().port();
    // `git daemon` would start this program as its child, which would outlive it.
    let mut daemon = Command::new(Path::new(&git(".", &["--exec-path"])).join("git-daemon"));
    daemon.args(["--export-all", "--reuseaddr", &format!("--port={port}"), "--base-path=."]).arg(".");
    let _daemon = Process(daemon.current_dir(dir).stderr(Stdio::null()).spawn().unwrap());
    skep_tests::eventually("git answers", || {
        TcpStream::connect(("127.0.0.1", port))?;
        Ok(())
    });

    let address = format!("git://{}:{port}/app", lab.gateway());
    lab.skep(NODE, &["build", "-t", "git:1", &format!("{address}#v1:web")]).unwrap();
    assert_eq!(lab.docker(NODE, "run --rm git:1").unwrap(), "a part");
    assert_eq!(lab.docker(NODE, "run --rm git:1 ls -A /files").unwrap(), "Dockerfile\nlibrary\n");
    let added = dir.join("added");
    fs::create_dir(&added).unwrap();
    let add = |checksum: &str| {
        let dockerfile = format!("FROM busybox:test\nADD --checksum={checksum} {address}#main /src\n");
        fs::write(added.join("Dockerfile"), dockerfile).unwrap();
        lab.skep(NODE, &["build", "-t", "git:2", added.to_str().unwrap()])
    };
    add(&commit).unwrap();
    assert_eq!(lab.docker(NODE, "run --rm git:2 cat /src/web/library/part").unwrap(), "a part");
    let wrong = add("0123456789").unwrap_err().to_string();
    assert!(wrong.contains(&format!("has the commit {commit}, expected: 0123456789")), "{wrong}");
    let missing = lab.skep(NODE, &["build", &format!("{address}#none")]).unwrap_err().to_string();
    assert!(missing.contains("git cannot fetch") && missing.contains("none"), "{missing}");
}
