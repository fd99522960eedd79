//! Docker Compose as a client. `$COMPOSE` is the program.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use skep_test_support::missing::optional;
use skep_tests::{Lab, eventually, images};

const PROJECT: &str = r#"
services:
  db:
    image: busybox:test
    command: ["sleep", "1000"]
    expose: ["5432"]
    healthcheck: { test: ["CMD", "true"], interval: 200ms }
    volumes: ["data:/data"]
  web:
    image: busybox:test
    command: ["sh", "-c", "echo ready; sleep 1000"]
    depends_on: { db: { condition: service_healthy } }
    links: ["db:database"]
    external_links: ["outside:far"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    ports: ["18090:80"]
    tmpfs: ["/run"]
    cpu_shares: 512
    cpuset: "0"
    mem_limit: 64m
    mem_reservation: 32m
    memswap_limit: 80m
    oom_score_adj: 100
    pid: "service:db"
    volumes_from: ["db:ro"]
volumes: { data: {} }
"#;

fn compose(lab: &Lab, dir: &Path, arguments: &[&str]) -> String {
    let program = std::env::var_os("COMPOSE").expect("COMPOSE names Docker Compose (tests/scripts/clients.sh)");
    run(lab, Command::new(program).args(["--ansi", "never"]), dir, arguments)
}

fn run(lab: &Lab, command: &mut Command, dir: &Path, arguments: &[&str]) -> String {
    command.args(["--project-name", "shop"]).args(arguments).current_dir(dir);
    command.env("DOCKER_HOST", format!("unix://{}", lab.socket("m1"))).env("DOCKER_CONFIG", dir);
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "docker compose {arguments:?}: {said}");
    said
}

#[test]
#[ignore = "needs root"]
fn compose_brings_a_project_up_changes_it_and_takes_it_down() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("compose.yaml");
    std::fs::write(&file, PROJECT).unwrap();
    let ask = |arguments: &[&str]| compose(&lab, dir.path(), arguments);

    ask(&["up", "--detach", "--wait"]);
    let listed = ask(&["ps", "--format", "{{.Service}} {{.Health}}"]);
    assert!(listed.contains("db healthy") && listed.contains("web"), "{listed}");
    assert!(ask(&["logs", "web"]).contains("ready"));
    assert_eq!(ask(&["exec", "-T", "web", "echo", "here"]), "here\n");
    assert!(ask(&["exec", "-T", "web", "cat", "/etc/hosts"]).contains("\thost.docker.internal\n"));

    lab.docker("m1", "run -d --name outside --network shop_default busybox:test sleep 1000").unwrap();
    for name in ["database", "far"] {
        ask(&["exec", "-T", "web", "nslookup", name, "127.0.0.11"]);
    }
    lab.docker("m1", "rm -f outside").unwrap();

    let format = "{{.HostConfig.CpuShares}} {{.HostConfig.CpusetCpus}} {{.HostConfig.MemoryReservation}} \
                  {{.HostConfig.MemorySwap}} {{.HostConfig.OomScoreAdj}}";
    let shown = lab.docker("m1", &["inspect", "-f", format, "shop-web-1"]).unwrap();
    assert_eq!(shown, "512 0 33554432 83886080 100\n");
    assert!(ask(&["exec", "-T", "web", "busybox", "ps"]).matches("sleep 1000").count() > 1, "they share processes");
    assert!(ask(&["exec", "-T", "web", "ls", "-d", "/data"]).contains("/data"));

    let again = ask(&["up", "--detach"]);
    assert!(!again.contains("Recreate"), "nothing has changed: {again}");
    std::fs::write(&file, PROJECT.replace("echo ready", "echo changed")).unwrap();
    let changed = ask(&["up", "--detach"]);
    assert!(changed.contains("shop-web-1  Recreated") || changed.contains("shop-web-1 Recreated"), "{changed}");
    assert!(ask(&["logs", "web"]).contains("changed"));

    ask(&["down", "--volumes", "--timeout", "0"]);
    let left = lab.docker("m1", "ps --all --quiet").unwrap();
    assert_eq!((left.as_str(), lab.docker("m1", "volume ls --quiet").unwrap().as_str()), ("", ""));
}

/// For docker-compose 1.29, which requires a `version`.
const EARLIER: &str = r#"
version: "2.4"
services:
  db:
    image: busybox:test
    command: ["sleep", "1000"]
    expose: ["5432"]
    healthcheck: { test: ["CMD", "true"], interval: 200ms }
    volumes: ["data:/data"]
    mem_limit: 64m
  web:
    build: .
    command: ["sh", "-c", "cat /made; sleep 1000"]
    depends_on: { db: { condition: service_healthy } }
    links: ["db:database"]
    ports: ["80"]
volumes: { data: {} }
"#;

#[test]
#[ignore = "needs root"]
fn docker_compose_1_29_builds_a_project_and_runs_it() {
    let Some(program) = optional("COMPOSE_EARLIER") else { return };
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("docker-compose.yml"), EARLIER).unwrap();
    std::fs::write(dir.path().join("Dockerfile"), "FROM busybox:test\nRUN echo made >/made\n").unwrap();
    // It builds by running `docker`, which the tests keep outside of the PATH.
    let docker = skep_tests::docker_program().with_file_name("");
    let path = format!("{}:{}", docker.display(), std::env::var("PATH").unwrap());
    let ask = |arguments: &[&str]| {
        run(&lab, Command::new(&program).arg("--no-ansi").env("PATH", &path), dir.path(), arguments)
    };

    ask(&["up", "--detach"]);
    let listed = ask(&["ps"]);
    assert!(listed.contains("Up (healthy)") && listed.contains("5432/tcp") && listed.contains("->80/tcp"), "{listed}");
    eventually("the log is there", || {
        let log = ask(&["logs"]);
        ensure!(log.contains("| made"), "{log}");
        Ok(())
    });
    ask(&["exec", "-T", "web", "nslookup", "database", "127.0.0.11"]);
    assert!(ask(&["run", "--rm", "web", "cat", "/made"]).contains("made\n"));
    let again = ask(&["up", "--detach", "--scale", "db=2"]);
    assert!(again.contains("shop_web_1 is up-to-date") && again.contains("Creating shop_db_2"), "{again}");
    ask(&["down", "--volumes", "--timeout", "0"]);
    let left = lab.docker("m1", "ps --all --quiet").unwrap();
    assert_eq!((left.as_str(), lab.docker("m1", "volume ls --quiet").unwrap().as_str()), ("", ""));
}

/// Compose copies these files into the container before its start.
const INLINE: &str = r#"
services:
  app:
    image: busybox:test
    command: ["sh", "-c", "cat /etc/word /run/secrets/pass; echo; sleep 1000"]
    configs: [{ source: word, target: /etc/word }]
    secrets: [pass]
configs: { word: { content: "a word\n" } }
secrets: { pass: { environment: PASS } }
"#;

pub fn compose_brings_files_whose_content_is_in_the_project(lab: &Lab) {
    images::load_busybox(lab);
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("compose.yaml"), INLINE).unwrap();
    std::fs::write(dir.path().join(".env"), "PASS=a-secret\n").unwrap();
    compose(lab, dir.path(), &["up", "--detach"]);
    eventually("the container has read its files", || {
        let log = lab.docker("m1", &["logs", "shop-app-1"])?;
        ensure!(log == "a word\na-secret\n", "{log}");
        Ok(())
    });
    compose(lab, dir.path(), &["cp", "compose.yaml", "app:/tmp/copy"]);
    assert_eq!(compose(lab, dir.path(), &["exec", "-T", "app", "cat", "/tmp/copy"]), INLINE);
    compose(lab, dir.path(), &["down", "--timeout", "0"]);
}
