//! What users of Compose do on the second day, on an applied stack whose containers are on another node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

const COMPOSE: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sh -c "echo up; sleep 9999", stop_signal: SIGKILL, restart: always}
services:
  db:
    <<: *idle
    ports: ["8080:80"]
    networks: [default, proxy]
    volumes: ["./data:/data"]
    configs: [script]
    deploy: {placement: {constraints: [node.role==worker]}}
  proxy: {<<: *idle, volumes: ["/var/run/docker.sock:/docker.sock", "certs:/certs"], networks: [proxy], environment: [MODE]}
volumes: {certs: }
configs: {script: {file: script}}
networks: {proxy: {external: true}}
"#;

/// The output of a command in the project's directory, as an error if it fails.
fn run_in(dir: &Path, command: &mut Command) -> Result<String, String> {
    let output = command.current_dir(dir).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn compose(lab: &Lab, dir: &Path, line: &str) -> Result<String, String> {
    let mut command = Command::new(std::env::var_os("COMPOSE").unwrap());
    command.env("DOCKER_HOST", format!("unix://{}", lab.socket("m1"))).env("DOCKER_CONFIG", dir);
    run_in(dir, command.args(line.split(' ')))
}

/// Runs skep's client on the socket that the proxy has mounted.
fn as_proxy(lab: &Lab, line: &str) -> Result<String, String> {
    let pid = lab.docker("m1", "inspect -f {{.State.Pid}} shop-proxy-1").map_err(|error| error.to_string())?;
    let program = lab.skep_command("m1", "ps");
    let socket = format!("unix:///proc/{}/root/docker.sock", pid.trim());
    run_in(Path::new("/"), Command::new(program.get_program()).args(["-H", &socket]).args(line.split(' ')))
}

#[test]
#[ignore = "needs root"]
fn compose_and_a_mounted_socket_see_the_containers_of_all_nodes() {
    let lab = Lab::up(1, 1, &[]);
    let dir = tempfile::tempdir().unwrap();
    let run = |command: &mut Command| run_in(dir.path(), command);
    let skep = |line: &str| run(&mut lab.skep_command("m1", line)).unwrap();
    let compose = |line: &str| compose(&lab, dir.path(), line);
    load_busybox(&lab);
    fs::write(dir.path().join("compose.yml"), COMPOSE).unwrap();
    skep("node policy m1 --allow socket");
    lab.docker("m1", "network create proxy").unwrap();
    fs::create_dir(dir.path().join("data")).unwrap();
    fs::write(dir.path().join("data/sent"), "sent").unwrap();
    fs::write(dir.path().join("script"), "#!/bin/sh\ncp /data/sent /data/generated").unwrap();
    fs::set_permissions(dir.path().join("script"), PermissionsExt::from_mode(0o755)).unwrap();
    skep("service run db /script");
    skep("apply --build");
    assert_eq!(lab.docker("m1", "network ls --filter name=proxy --format {{.Driver}}").unwrap(), "overlay\n");

    let states = || compose("ps --all --format {{.Name}}={{.State}}").unwrap();
    assert_eq!(states(), "shop-db-1=running\nshop-proxy-1=running\n");
    assert_eq!(compose("port db 80").unwrap(), "0.0.0.0:8080\n");
    compose("cp compose.yml db:/kept").unwrap();
    compose("stop db").unwrap();
    assert_eq!(states(), "shop-db-1=exited\nshop-proxy-1=running\n");
    compose("start").unwrap();
    assert_eq!(compose("exec -T db cat /kept").unwrap(), COMPOSE);
    assert_eq!(lab.docker("m1", "exec shop-db-1 cat /kept").unwrap(), COMPOSE);
    assert!(compose("logs db").unwrap().contains("| up"));

    let inside = |line: &str| as_proxy(&lab, line).unwrap();
    assert!(inside("ps").contains("shop-db-1"));
    compose("restart db").unwrap();
    eventually("the socket has the events of the other node", || {
        let until = std::time::UNIX_EPOCH.elapsed()?.as_secs() + 2;
        let events = inside(&format!("events --since 1 --until {until} --filter event=start"));
        ensure!(events.matches("com.docker.compose.service=db").count() == 3, "{events}");
        Ok(())
    });

    eventually("a plain container finds the restarted one by its name", || {
        lab.docker("m1", "run --rm --network shop_default busybox:test nslookup -type=a shop-db-1.").map(drop)
    });
    eventually("the worker knows where the volume is", || {
        let refusal = format!("{:#}", lab.docker("w1", "volume rm shop_certs").unwrap_err());
        ensure!(refusal.contains("on node m1"), "{refusal}");
        Ok(())
    });
    edit_and_reset_a_folder(&lab, dir.path());

    fs::write(dir.path().join(".env"), "MODE=new").unwrap();
    assert!(skep("apply --dry-run --service db").contains("no changes"));
    assert!(skep("stack ps").contains("shop_db.1"));
    assert_eq!(skep("service exec db cat /kept"), COMPOSE);
    skep("system prune --force --volumes");
    assert!(skep("system df --format {{.Type}}={{.Active}}").contains("Containers=1"));
    refused_commands_leave_the_stack_running(&lab, dir.path());
    compose_sees_a_stack_with_the_life_cycle_of_swarm(&lab, dir.path());
}

fn refused_commands_leave_the_stack_running(lab: &Lab, dir: &Path) {
    let runs = || lab.docker("m1", "inspect -f {{.State.Status}},{{.State.StartedAt}} shop-db-1 shop-proxy-1").unwrap();
    let before = runs();
    fs::write(dir.join("renamed.yml"), COMPOSE.replace("  db:", "  renamed:")).unwrap();
    for (line, advice) in [
        ("up -d", "skep apply"),
        ("run --rm db true", "skep service run"),
        ("down", "skep stack rm shop"),
        ("-f renamed.yml up -d --remove-orphans", "skep apply"),
    ] {
        let refusal = compose(lab, dir, line).unwrap_err();
        assert!(refusal.contains(advice), "{line}: {refusal}");
    }
    assert_eq!(runs(), before);

    // As for a Compose on another host, the daemon does not find this in a command line.
    fs::write(dir.join("orphans.env"), "COMPOSE_REMOVE_ORPHANS=true").unwrap();
    compose(lab, dir, "--env-file orphans.env -f renamed.yml up -d").unwrap_err();
    eventually("the stopped container runs again", || {
        let now = runs();
        ensure!(now != before && now.matches("running,").count() == 2, "{now}");
        Ok(())
    });
}

fn compose_sees_a_stack_with_the_life_cycle_of_swarm(lab: &Lab, dir: &Path) {
    let file = "name: old\nx-life-cycle: swarm\nservices: {web: {image: 'busybox:test', command: sleep 9999, stop_signal: SIGKILL}}";
    fs::write(dir.join("old.yml"), file).unwrap();
    run_in(dir, &mut lab.skep_command("m1", "apply -f old.yml --wait=ready")).unwrap();
    let compose = |line: &str| compose(lab, dir, &format!("-f old.yml {line}"));
    assert!(compose("stop").unwrap_err().contains("skep service scale old_web=0"));
    assert_eq!(compose("ps --format {{.Name}}={{.State}}").unwrap(), "old-web-1=running\n");
    assert_eq!(compose("exec -T web echo inside").unwrap(), "inside\n");
}

fn edit_and_reset_a_folder(lab: &Lab, dir: &Path) {
    let files = |line: &str| run_in(dir, &mut lab.skep_command("m1", format!("stack files {line}").as_str()));
    let docker = |line: &str| lab.docker("m1", line).unwrap();
    files("get ./data copy").unwrap();
    assert_eq!(fs::read_to_string(dir.join("copy/generated")).unwrap(), "sent");
    files("chown -R 472:473 data").unwrap();
    fs::write(dir.join("copy/sent"), "edited").unwrap();
    fs::write(dir.join("copy/new"), "").unwrap();
    files("put copy ./data").unwrap();
    assert_eq!(docker("exec shop-db-1 cat /data/sent"), "edited");
    let listed = files("ls ./data --format {{.Name}}={{.Owner}}").unwrap();
    assert_eq!(listed, "./=472:473\ngenerated=472:473\nnew=472:473\nsent=472:473\n");

    assert!(files("reset --force ./data").unwrap_err().contains("stop that first"));
    docker("stop shop-db-1");
    assert!(files("reset ./data").unwrap_err().contains("nothing was deleted"));
    files("reset --force ./data").unwrap();
    docker("start shop-db-1");
    assert_eq!(docker("exec shop-db-1 grep -r . /data"), "/data/sent:sent\n");
}

const MOVED_IN: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sleep 9999, stop_signal: SIGKILL}
services:
  migrate: {<<: *idle, command: "true"}
  db: {<<: *idle, volumes: [/data], depends_on: {migrate: {condition: service_completed_successfully}}}
  proxy: {<<: *idle, volumes: ["/var/run/docker.sock:/docker.sock"]}
"#;

#[test]
#[ignore = "needs root"]
fn a_project_moves_in_where_skep_has_replaced_docker() {
    let lab = Lab::up(1, 1, &["--daemon-arg=--host=unix:///var/run/docker.sock"]);
    let dir = tempfile::tempdir().unwrap();
    let compose = |line| compose(&lab, dir.path(), line).unwrap();
    let docker = |line: &str| lab.docker("m1", line).unwrap();
    load_busybox(&lab);
    fs::write(dir.path().join("compose.yml"), MOVED_IN).unwrap();
    compose("up -d");
    docker("exec shop-db-1 touch /data/row");
    for command in ["kill m1", "start m1"] {
        lab.lab(command).unwrap();
    }
    eventually("the proxy has the new socket", || as_proxy(&lab, "node ls").map(drop).map_err(anyhow::Error::msg));
    lab.wait_for_all_nodes("m1");

    run_in(dir.path(), &mut lab.skep_command("m1", "apply")).unwrap();
    assert!(as_proxy(&lab, "ps").unwrap().contains("shop-db-1"));
    connect_beside_the_bridge_of_compose(&lab);
    compose("stop");
    compose("start");
    assert_eq!(docker("exec shop-db-1 ls /data"), "row\n");
    docker("rm --volumes shop-db-1");
    assert_eq!(docker("exec shop-db-1 ls /data"), "row\n");
}

fn connect_beside_the_bridge_of_compose(lab: &Lab) {
    let docker = |line: &str| lab.docker("m1", line).unwrap();
    assert!(docker("network ls --filter name=shop_default --format {{.Driver}}").contains("bridge"));
    docker("run -d --name tool --stop-signal KILL busybox:test sleep 9999");
    for step in ["network connect shop_default tool", "restart tool"] {
        docker(step);
        eventually("it finds the stack's service", || lab.docker("m1", "exec tool nslookup -type=a db.").map(drop));
    }
    docker("network disconnect shop_default tool");
    assert!(!docker("inspect tool").contains("shop_default"));

    let id = |driver| docker(&format!("network ls -q --filter name=shop_default --filter driver={driver}"));
    docker(&format!("network connect {} tool", id("bridge").trim()));
    let refusal = lab.docker("m1", &format!("network disconnect {} tool", id("overlay").trim())).unwrap_err();
    assert!(format!("{refusal:#}").contains("is not connected"), "{refusal:#}");
    docker("network disconnect shop_default tool");
}

const EDITED: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sleep 9999, stop_signal: SIGKILL, restart: always}
services:
  web: {<<: *idle, volumes: ["./conf:/conf:ro"], deploy: {placement: {constraints: [node.role==worker]}}}
  app: {<<: *idle, volumes: ["./app:/app"]}
"#;

#[test]
#[ignore = "needs root"]
fn an_edit_that_would_not_arrive_fails_the_restart_or_the_apply() {
    let lab = Lab::up(1, 1, &[]);
    let server = skep_tests::shared_folder();
    let laptop = tempfile::tempdir().unwrap();
    let server = server.path();
    let laptop = laptop.path();
    let skep = |dir: &Path, line: &str| run_in(dir, &mut lab.skep_command("m1", line));
    load_busybox(&lab);
    for dir in [server, laptop] {
        fs::write(dir.join("compose.yml"), EDITED).unwrap();
        for folder in ["conf", "app"] {
            fs::create_dir(dir.join(folder)).unwrap();
            fs::write(dir.join(folder).join("site"), "open").unwrap();
        }
    }
    skep(server, "apply --wait=ready").unwrap();
    compose(&lab, server, "restart web").unwrap();
    fs::write(server.join("conf/site"), "shut").unwrap();
    let refusal = compose(&lab, server, "restart web").unwrap_err();
    assert!(refusal.contains("/conf/site on m1: `skep apply` in that project directory"), "{refusal}");
    skep(server, "apply --wait=ready").unwrap();
    compose(&lab, server, "restart web").unwrap();
    assert_eq!(compose(&lab, server, "exec -T web cat /conf/site").unwrap(), "shut");

    // What a container writes is no edit.
    skep(server, "service exec app touch /app/upload").unwrap();
    skep(laptop, "apply --dry-run").unwrap();
    fs::write(laptop.join("app/site"), "shut").unwrap();
    let loss = skep(laptop, "apply --wait=ready").unwrap_err();
    assert!(loss.contains("`skep stack files put ./app/site ./app/site`"), "{loss}");
    assert!(skep(laptop, "apply --import ./app").unwrap_err().contains("./app/site would not arrive"));
    skep(laptop, "stack files put ./app/site ./app/site").unwrap();
    skep(laptop, "apply --wait=ready").unwrap();
    assert_eq!(skep(laptop, "service exec app cat /app/site").unwrap(), "shut");
}
