//! Releases that must not take a site down, and the rollback after them.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use skep_tests::images::load_busybox;
use skep_tests::load::Load;
use skep_tests::{Lab, eventually};

/// Without a health check and without update settings. `migrate` refuses a newer schema, as real tools do.
const FILE: &str = r#"
services:
  web:
    build: .
    x-route: http://shop.test
    command: [--port, "${PORT:-80}"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {labels: {skep.start-timeout: "${TIMEOUT:-3m}"}}
    x-pre-deploy:
      image: busybox:test
      command: [sh, -c, 'echo the step has ${STEP:-0} problems; exit ${STEP:-0}']
  migrate:
    image: busybox:test
    restart: "no"
    volumes: [schema:/db]
    command: [sh, -c, 'test ! -e /db/$$(($RELEASE + 1)) && touch /db/$RELEASE && echo cannot ${MIGRATE:-0} && exit ${MIGRATE:-0}']
volumes:
  schema:
"#;

#[test]
#[ignore = "needs root"]
fn bad_releases_lose_no_request_and_a_rollback_repeats_no_migration() {
    let lab = Lab::up(1, 1, &[]);
    let dir = tempfile::tempdir().unwrap();
    load_busybox(&lab);
    std::fs::write(dir.path().join("compose.yml"), FILE).unwrap();
    let apply = |release: u32, variables: &[(&str, &str)]| {
        std::fs::write(dir.path().join("Dockerfile"), format!("FROM skep/whoami\nENV RELEASE={release}\n")).unwrap();
        let mut command = lab.skep_command("m1", "apply --stack shop");
        command.current_dir(dir.path()).env("RELEASE", release.to_string()).envs(variables.iter().copied());
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let image =
        || lab.inspect("m1", "service", "shop_web").unwrap()["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].take();
    let (code, errors) = apply(1, &[]);
    assert_eq!(code, Some(0), "{errors}");
    let first_image = image();
    let first_task = lab.running("m1", "shop_web");
    crate::routes::wait_for_answers(&lab, "http://shop.test/");
    let load = Load::posts(&[format!("{}:80", lab.address("w1"))], 1, "shop.test");

    let bad = [
        (&[("PORT", "81"), ("TIMEOUT", "2s")][..], "nothing listened on port 80 within 2 s"),
        (&[("STEP", "3")], "the step has 3 problems"),
        (&[("MIGRATE", "4")], "cannot 4"),
    ];
    for (variables, expected) in bad {
        let (code, errors) = apply(2, variables);
        assert!(code == Some(1) && errors.contains(expected), "{code:?}: {errors}");
        eventually("the update is undone", || {
            anyhow::ensure!(image() == first_image && lab.running("m1", "shop_web") == first_task);
            Ok(())
        });
    }
    let (code, errors) = apply(2, &[]);
    assert_eq!(code, Some(0), "{errors}");

    let steps = || lab.docker("m1", "service ps shop_web --format {{.Image}}").unwrap().matches("busybox").count();
    lab.docker("m1", "swarm update --task-history-limit 20").unwrap();
    let before = steps();
    lab.skep("m1", "stack rollback shop 1").unwrap();
    assert_eq!((image(), steps()), (first_image, before));
    assert_eq!(load.finish().1, [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn the_leader_judges_and_undoes_a_release_that_no_client_waits_for() {
    let lab = Lab::up(1, 1, &[]);
    let dir = tempfile::tempdir().unwrap();
    let apply = |flags: &str, (port, timeout): (u16, &str), worker: &str| {
        let web = format!("command: [--port, '{port}'], deploy: {{labels: {{skep.start-timeout: {timeout}}}}}");
        let file = format!(
            "services:\n  web: {{image: skep/whoami, ports: ['8080:80', '8443:443'], {web}}}\n  \
             worker: {{image: skep/whoami, command: [{worker}]}}\n"
        );
        std::fs::write(dir.path().join("compose.yml"), file).unwrap();
        lab.skep("m1", format!("apply --stack shop {flags} {}", dir.path().display()).as_str())
    };
    let worker =
        || lab.inspect("m1", "service", "shop_worker").unwrap()["Spec"]["TaskTemplate"]["ContainerSpec"]["Args"].take();
    apply("--wait=ready", (80, "3m"), "--port, '1'").unwrap();
    eventually("it serves", || lab.curl("w1", &format!("http://{}:8080/", lab.address("w1"))).map(drop));
    let first_worker = worker();
    let first_web = lab.running("m1", "shop_web");

    let file = dir.path().join("compose.yml");
    let edited = |from: &str, to: &str| {
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
        format!("{:#}", lab.skep("m1", &["apply", "--stack", "shop", file.to_str().unwrap()]).unwrap_err())
    };
    assert!(edited("8080:80", "8080:81").contains("shop_web does not listen on port 81"));

    // Nothing has ever listened on 443.
    apply("-d", (81, "2s"), "--port, '2'").unwrap();
    eventually("the release is undone", || {
        let history = lab.skep("m1", "stack history shop --json")?;
        anyhow::ensure!(history.contains("\"undone\"") && history.contains("nothing listened on port 80"), "{history}");
        Ok(())
    });
    assert_eq!((worker(), lab.running("m1", "shop_web")), (first_worker.clone(), first_web));
    let renamed = edited("  web:", "  front:");
    assert!(
        renamed.contains("nothing listened on port 80") && renamed.contains("removed again: shop_front"),
        "{renamed}"
    );

    apply("--wait=ready", (80, "3m"), "--port, '3'").unwrap();
    lab.skep("m1", "stack rollback --wait=ready shop").unwrap();
    assert_eq!(worker(), first_worker);
}

#[test]
#[ignore = "needs root"]
fn a_prune_keeps_the_images_of_revisions_and_the_names_of_containers() {
    let lab = Lab::up(1, 0, &[]);
    let dir = tempfile::tempdir().unwrap();
    let run = |command: &str| lab.docker("m1", command).unwrap_or_else(|error| panic!("{command}: {error:#}"));
    load_busybox(&lab);
    // Without tasks, no container keeps an image.
    let file = "services: {web: {build: ., image: '127.0.0.1:1/web:$RELEASE', scale: 0}}";
    std::fs::write(dir.path().join("compose.yml"), file).unwrap();
    for release in 1..=3 {
        std::fs::write(dir.path().join("Dockerfile"), format!("FROM busybox:test\nENV RELEASE={release}\n")).unwrap();
        let mut command = lab.skep_command("m1", "apply -d --stack shop");
        let output = command.current_dir(dir.path()).env("RELEASE", release.to_string()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    run("tag busybox:test zzz:other");
    run("create busybox:test true");
    run("image prune -af");
    let listed = run("images --format {{.Repository}}:{{.Tag}}");
    let mut names: Vec<_> = listed.lines().filter(|name| !name.starts_with("skep/")).collect();
    names.sort_unstable();
    assert_eq!(names, ["127.0.0.1:1/web:1", "127.0.0.1:1/web:2", "127.0.0.1:1/web:3", "busybox:test"]);

    run("rmi 127.0.0.1:1/web:2");
    let refusal = lab.skep("m1", "stack rollback --dry-run shop 2").unwrap_err().to_string();
    assert!(refusal.contains("needs the image 127.0.0.1:1/web:2@"), "{refusal}");
    lab.skep("m1", "stack rollback -d shop 1").unwrap();
}

/// Its first page answers with `FIRST`, and `/cgi-bin/other` with `OTHER`.
const SITE: &str = r#"
services:
  web:
    image: busybox:test
    x-route: http://shop.test
    stop_signal: SIGKILL
    environment: [FIRST, OTHER]
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin; cd /www/cgi-bin
        printf '#!/bin/sh\necho "Status: %s"; echo\n' "$$FIRST" >index.cgi
        printf '#!/bin/sh\necho "Status: %s"; echo\n' "$$OTHER" >other
        chmod +x *; exec httpd -f -p 80 -h /www
"#;

#[test]
#[ignore = "needs root"]
fn a_release_that_answers_with_errors_is_undone() {
    let lab = Lab::up(1, 0, &[]);
    let dir = tempfile::tempdir().unwrap();
    load_busybox(&lab);
    std::fs::write(dir.path().join("compose.yml"), format!("name: shop\n{SITE}")).unwrap();
    let skep = |words: &[&str], first: &str, other: &str| {
        let mut command = lab.skep_command("m1", words);
        let output = command.current_dir(dir.path()).envs([("FIRST", first), ("OTHER", other)]).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned())
    };
    let good = "200 OK";
    let bad = "500 Broken";
    let (code, said) = skep(&["apply"], good, good);
    assert!(code == Some(0) && said.contains("has succeeded\n  shop_web: http://shop.test\n"), "{said}");

    // A run has what the file says now, and leaves the service alone.
    let (code, said) = skep(&["service", "run", "web", "sh", "-c", "echo $OTHER"], good, bad);
    assert!(code == Some(0) && said.ends_with("500 Broken\n"), "{said}");
    let (code, said) = skep(&["service", "run", "--deployed", "web", "sh", "-c", "echo $OTHER"], good, bad);
    assert_eq!((code, said.as_str()), (Some(0), "200 OK\n"));

    let address = format!("{}:80", lab.address("m1"));
    let is_done = AtomicBool::new(false);
    let visit = |path: &str| {
        let mut failures = 0;
        while !is_done.load(Ordering::Relaxed) {
            let mut stream = TcpStream::connect(&address).unwrap();
            write!(stream, "GET {path} HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n").unwrap();
            failures += usize::from(!std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 200"));
            std::thread::sleep(Duration::from_millis(50));
        }
        failures
    };
    crate::routes::wait_for_answers(&lab, "http://shop.test/");
    let (first, other, failures) = std::thread::scope(|scope| {
        let visitors = ["/", "/cgi-bin/other"].map(|path| scope.spawn(move || visit(path)));
        let outcomes = [(bad, good), (good, bad)].map(|(first, other)| skep(&["apply"], first, other));
        is_done.store(true, Ordering::Relaxed);
        let [first, other] = outcomes;
        (first, other, visitors.map(|visitor| visitor.join().unwrap()))
    });
    assert!(first.0 == Some(1) && first.1.contains("it answers shop.test with 500"), "{first:?}");
    assert!(other.0 == Some(1) && other.1.contains("requests have failed, and before it 0 of"), "{other:?}");
    assert!(failures[0] == 0 && failures[1] > 0, "{failures:?}");
    let variables = &lab.inspect("m1", "service", "shop_web").unwrap()["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"];
    assert_eq!(*variables, serde_json::json!(["FIRST=200 OK", "OTHER=200 OK"]));
}
