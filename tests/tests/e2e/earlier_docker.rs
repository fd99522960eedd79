//! Everyday commands with the distribution's docker CLI, which is years older than the one on PATH: 20.10 on Debian 12.
//! `$DOCKER_EARLIER` names it; `find_distribution_cli` of `tests/scripts/clients.sh` sets it.

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

const NODE: &str = "m1";

struct Cli<'a> {
    lab: &'a Lab,
    program: OsString,
    /// The working directory.
    dir: &'a Path,
}

impl Cli<'_> {
    /// Returns the exit code and all output. `buildkit` is `DOCKER_BUILDKIT`.
    fn run(&self, words: &str, input: &str, buildkit: &str) -> (i32, String) {
        let mut command = self.lab.client_command(&self.program, NODE, words);
        command.current_dir(self.dir).env("DOCKER_BUILDKIT", buildkit).env("BUILDKIT_PROGRESS", "plain");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        (output.status.code().unwrap_or(-1), said)
    }

    fn ok(&self, words: &str) -> String {
        let (code, said) = self.run(words, "", "0");
        assert_eq!(code, 0, "docker {words}: {said}");
        said
    }
}

#[test]
#[ignore = "needs root"]
fn an_earlier_docker_cli_does_what_people_type() {
    let program =
        std::env::var_os("DOCKER_EARLIER").expect("DOCKER_EARLIER names a docker CLI (tests/scripts/clients.sh)");
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let dir = tempfile::tempdir().unwrap();
    let cli = Cli { lab: &lab, program, dir: dir.path() };
    let shown = cli.ok("version --format '{{.Client.Version}} {{.Client.APIVersion}} {{.Server.Version}}'");
    eprintln!("client, its API, server: {shown}");
    containers_run_and_end(&cli);
    a_running_container_is_used(&cli);
    images_are_built(&cli);
    services_and_stacks(&cli);
}

fn containers_run_and_end(cli: &Cli<'_>) {
    for (words, input, expected, said) in [
        ("run --rm busybox:test sh -c 'echo out; exit 3'", "", 3, "out"),
        ("run --rm -i busybox:test cat", "typed", 0, "typed"),
        ("run --rm busybox:test nosuch", "", 127, "executable file not found"),
        ("run --rm busybox:test /etc", "", 126, "permission denied"),
        ("run --rm --cpus many busybox:test true", "", 125, "invalid argument"),
        ("run --rm --network nosuch busybox:test true", "", 125, "network nosuch not found"),
        ("run --rm -d --name gone busybox:test true", "", 0, ""),
    ] {
        let (code, all) = cli.run(words, input, "0");
        assert!(code == expected && all.contains(said), "docker {words} ends with {code}: {all}");
    }
    eventually("no container is left", || {
        let left = cli.ok("ps -aq");
        ensure!(left.is_empty(), "{left}");
        Ok(())
    });
}

fn a_running_container_is_used(cli: &Cli<'_>) {
    cli.ok("run -d --name box --memory 64m -p 8080:80 busybox:test sh -c 'echo out; echo err >&2; sleep 1000'");
    assert_eq!(cli.ok("exec box echo here"), "here\n");
    assert_eq!(cli.run("exec -i box cat", "typed", "0"), (0, "typed".to_owned()));
    assert_eq!(cli.run("exec box sh -c 'exit 5'", "", "0").0, 5);
    fs::write(cli.dir.join("word"), "copied").unwrap();
    cli.ok("cp word box:/tmp/word");
    cli.ok("cp box:/tmp/word back");
    assert_eq!(fs::read_to_string(cli.dir.join("back")).unwrap(), "copied");
    assert!(cli.ok("diff box").contains("A /tmp/word"));
    assert_eq!(cli.ok("logs box"), "out\nerr\n");
    assert!(cli.ok("logs --timestamps --tail 1 box").contains("Z err"));
    assert!(cli.ok("top box").contains("sleep 1000"));
    let listed = cli.ok("ps --format '{{.Names}} {{.Image}} {{.Ports}} {{.State}}'");
    assert_eq!(listed, "box busybox:test 0.0.0.0:8080->80/tcp, :::8080->80/tcp running\n");
    let inspected =
        cli.ok("inspect --format '{{.State.Status}} {{.HostConfig.Memory}} {{.NetworkSettings.IPAddress}}' box");
    assert!(inspected.starts_with("running 67108864 172."), "{inspected}");
    let stats = cli.ok("stats --no-stream --format '{{.Name}} {{.MemUsage}} {{.PIDs}}'");
    assert!(stats.starts_with("box ") && stats.contains(" / 64MiB ") && !stats.contains(" 0B /"), "{stats}");
    assert!(cli.ok("images --format '{{.Repository}}:{{.Tag}}'").contains("busybox:test\n"));
    cli.ok("restart --time 0 box");
    cli.ok("rename box other");
    cli.ok("kill other");
    assert_eq!(cli.ok("wait other"), "137\n");
    cli.ok("rm other");
}

fn images_are_built(cli: &Cli<'_>) {
    fs::write(cli.dir.join("page"), "a page\n").unwrap();
    let dockerfile = "FROM busybox:test AS made\nARG WORD\nRUN echo $WORD >/word\nCOPY page /\nCMD cat /page /word\n";
    fs::write(cli.dir.join("Dockerfile"), dockerfile).unwrap();
    let (code, said) = cli.run("build --build-arg WORD=classic -t classic .", "", "0");
    assert!(code == 0 && said.contains("Successfully tagged classic:latest"), "{said}");
    assert_eq!(cli.ok("run --rm classic"), "a page\nclassic\n");

    // Later clients leave BuildKit to buildx.
    if !cli.ok("version --format {{.Client.Version}}").starts_with("20.") {
        return;
    }
    let build = |words: &str, input: &str| {
        let (code, said) = cli.run(&format!("build {words}"), input, "1");
        assert_eq!(code, 0, "docker build {words}: {said}");
        said
    };
    let said = build("--build-arg WORD=buildkit --iidfile id -t kit .", "");
    assert!(
        said.contains("RUN echo $WORD >/word") && said.contains("naming to docker.io/library/kit:latest"),
        "{said}"
    );
    assert_eq!(cli.ok("run --rm kit"), "a page\nbuildkit\n");
    let id = cli.ok("inspect --format {{.Id}} kit");
    assert_eq!(fs::read_to_string(cli.dir.join("id")).unwrap(), id.trim());
    assert!(build("--build-arg WORD=buildkit .", "").contains("CACHED"));
    assert_eq!(build("--quiet --build-arg WORD=buildkit -t kit .", ""), id);

    let secret = "FROM busybox:test\nRUN --mount=type=secret,id=word cat /run/secrets/word >/kept\nCMD cat /kept\n";
    fs::write(cli.dir.join("Secret"), secret).unwrap();
    build("--secret id=word,src=page -f Secret -t secret .", "");
    assert_eq!(cli.ok("run --rm secret"), "a page\n");
    build("--output out .", "");
    assert_eq!(fs::read_to_string(cli.dir.join("out/page")).unwrap(), "a page\n");
    build("-t typed -", "FROM busybox:test\nCMD echo typed\n");
    assert_eq!(cli.ok("run --rm typed"), "typed\n");

    let (code, said) = cli.run("build -", "FROM busybox:test\nRUN exit 7\n", "1");
    assert!(code == 1 && said.contains("did not complete successfully: exit code: 7"), "{code}: {said}");
    let (code, said) = cli.run("build -t Upper .", "", "1");
    assert!(code != 0 && said.contains("must be lowercase"), "{code}: {said}");
    // An archive as the context.
    let archive = cli.dir.join("context.tar");
    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(&archive).arg("-C").arg(cli.dir).args(["Dockerfile", "page"]);
    assert!(tar.status().unwrap().success());
    build("--build-arg WORD=archive -t packed -", &fs::read_to_string(&archive).unwrap());
    assert_eq!(cli.ok("run --rm packed"), "a page\narchive\n");
}

fn services_and_stacks(cli: &Cli<'_>) {
    cli.ok("service create --detach --name web --replicas 2 --publish 8088:80 skep/whoami");
    cli.lab.wait_for_running(NODE, "web", 2);
    assert!(cli.ok("service ls").contains("2/2"));
    assert_eq!(cli.ok("service ps --filter desired-state=running --quiet web").lines().count(), 2);
    assert!(cli.ok("service inspect --pretty web").contains("PublishedPort = 8088"));
    let scaled = cli.ok("service scale web=3");
    assert!(scaled.contains("Service converged"), "{scaled}");
    assert!(cli.ok("service update --env-add A=b web").contains("Service converged"));
    cli.ok("service rm web");

    let file = "version: '3.8'\nservices:\n  web:\n    image: skep/whoami\n    configs: [page]\n    deploy: { replicas: 2 }\n\
                configs: { page: { file: ./page } }\n";
    fs::write(cli.dir.join("stack.yaml"), file).unwrap();
    cli.ok("stack deploy --compose-file stack.yaml shop");
    cli.lab.wait_for_running(NODE, "shop_web", 2);
    assert!(cli.ok("stack services shop").contains("shop_web"));
    assert!(cli.ok("stack ls").contains("shop"));
    cli.ok("stack rm shop");
    assert_eq!(cli.ok("config ls --quiet"), "");
}
