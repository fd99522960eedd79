//! Compose projects, deployed by `skep apply` and by `docker compose up`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use skep_tests::{Programs, http};

use crate::engine::{Engine, IMAGE, until};

const PORT: u16 = 8080;

/// The seconds until the site of five new services answers, and until it answers with a changed service.
pub fn deploy_and_change(engine: &mut Engine) -> [f64; 2] {
    two_versions(engine, &[], |dir, version| fs::write(dir.join("compose.yml"), five_services(version)).unwrap())
}

/// The seconds until a site answers with a changed line of its source, which its web and its worker are built from.
pub fn change_a_line(engine: &mut Engine) -> f64 {
    let [_, changed] = two_versions(engine, &["--build"], |dir, version| {
        fs::write(dir.join("compose.yml"), shared_build()).unwrap();
        fs::write(dir.join("Dockerfile"), format!("FROM {IMAGE}\nCOPY index.html /\n")).unwrap();
        fs::write(dir.join("index.html"), version).unwrap();
    });
    changed
}

/// Deploys two versions of a new project, whose files `write` makes, and removes it.
fn two_versions(engine: &mut Engine, flags: &[&str], write: impl Fn(&Path, &str)) -> [f64; 2] {
    let parent = tempfile::tempdir().unwrap();
    let name = engine.new_name();
    let dir = parent.path().join(&name);
    fs::create_dir(&dir).unwrap();
    let times = ["first", "second"].map(|version| {
        write(&dir, &format!("{version} of {name}"));
        deploy(engine, &dir, flags, version)
    });
    let removal: &[&str] = if engine.is_skep() { &["stack", "rm", &name] } else { &["down"] };
    succeed(client(engine, &dir).args(removal));
    engine.remove_all(&[]);
    times
}

fn deploy(engine: &Engine, dir: &Path, flags: &[&str], version: &str) -> f64 {
    let arguments: &[&str] = if engine.is_skep() { &["apply"] } else { &["up", "--detach"] };
    let mut command = client(engine, dir);
    let site = format!("{}:{PORT}", engine.address());
    let began = Instant::now();
    std::thread::scope(|scope| {
        // `skep apply` keeps running after the site answers.
        scope.spawn(|| succeed(command.args(arguments).args(flags)));
        until("the site answers", Duration::from_millis(2), || match http(&site, "/") {
            Ok(body) if body.contains(version) => Ok(()),
            other => Err(format!("{other:?}")),
        });
        began.elapsed().as_secs_f64()
    })
}

fn shared_build() -> String {
    let common = "build: ., restart: unless-stopped, stop_signal: SIGKILL";
    format!(
        "services:
  web: {{{common}, command: [/bin/busybox, httpd, -f], ports: ['{PORT}:80']}}
  worker: {{{common}, command: [/bin/sleep, '1000000']}}
"
    )
}

fn five_services(version: &str) -> String {
    // As pid 1 these programs ignore SIGTERM: the grace period would be measured.
    let common = format!("image: '{IMAGE}', restart: unless-stopped, stop_signal: SIGKILL");
    let idle = format!("{common}, command: [/bin/sleep, '1000000']");
    let serve = format!("[/bin/sh, -c, 'echo {version} >/index.html; exec /bin/busybox httpd -f']");
    format!(
        "services:
  db: {{{idle}, volumes: ['data:/data']}}
  cache: {{{idle}}}
  worker: {{{idle}, depends_on: [db, cache]}}
  api: {{{idle}, depends_on: [db, cache]}}
  web: {{{common}, command: {serve}, ports: ['{PORT}:80'], depends_on: [api]}}
volumes: {{data: }}
"
    )
}

fn client(engine: &Engine, dir: &Path) -> Command {
    let compose = || std::env::var_os("COMPOSE").expect("tests/scripts/bench finds Compose").into();
    let mut command = Command::new(if engine.is_skep() { Programs::current().skep } else { compose() });
    command.current_dir(dir).env("DOCKER_HOST", engine.host()).stdin(Stdio::null());
    command
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
