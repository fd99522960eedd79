//! Unmodified third-party clients of the Docker API on one node: Traefik with both providers, testcontainers for Python
//! and Node.js, and dockerode. `tests/scripts/clients.sh` installs them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use skep_test_support::missing::left_out;
use skep_tests::{Lab, eventually, images};

#[test]
#[ignore = "needs root"]
fn clients_of_others_find_and_run_containers() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    traefik_routes_to_healthy_containers_and_to_services(&lab);
    let python =
        std::env::var("DOCKER_PY").expect("DOCKER_PY names a Python with testcontainers (tests/scripts/clients.sh)");
    // The reaper's image would come from a registry.
    run_script(&lab, &python, &[("TESTCONTAINERS_RYUK_DISABLED", "true")], "with_testcontainers.py");
    match std::env::var("DOCKERODE") {
        Ok(dir) => {
            let modules = format!("{dir}/node_modules");
            run_script(&lab, "node", &[("NODE_PATH", &modules)], "with_dockerode.js");
            let variables = [("NODE_PATH", &modules[..]), ("TESTCONTAINERS_RYUK_DISABLED", "true")];
            run_script(&lab, "node", &variables, "with_testcontainers.js");
        }
        Err(_) => left_out("npm, for dockerode and testcontainers"),
    }
}

/// Labels of a container or service that Traefik serves below `/NAME`.
fn labels(name: &str) -> String {
    let labels = [
        "traefik.enable=true".to_owned(),
        format!("traefik.http.routers.{name}.rule=PathPrefix(`/{name}`)"),
        format!("traefik.http.routers.{name}.middlewares={name}"),
        format!("traefik.http.middlewares.{name}.replacepath.path=/"),
        format!("traefik.http.services.{name}.loadbalancer.server.port=80"),
    ];
    labels.map(|label| format!("--label '{label}'")).join(" ")
}

fn traefik_routes_to_healthy_containers_and_to_services(lab: &Lab) {
    let program = std::env::var("TRAEFIK").expect("TRAEFIK names Traefik (tests/scripts/clients.sh)");
    let docker = |words: &str| lab.docker("m1", words).unwrap();
    let answer = |path: &str| lab.http("m1", 8080, path);
    let is_served = |path: &str| {
        eventually(&format!("Traefik serves {path}"), || {
            let text = answer(path)?;
            ensure!(!text.contains("404 page not found") && !text.contains("Bad Gateway"), "{text}");
            Ok(())
        });
    };
    let is_gone = |path: &str| {
        eventually(&format!("Traefik no longer serves {path}"), || {
            let text = answer(path)?;
            ensure!(text.contains("404 page not found"), "{text}");
            Ok(())
        });
    };
    docker("network create -d overlay --attachable front");
    docker(&format!("run -d --name early --network front {} skep/whoami", labels("early")));
    let options = "--entrypoints.web.address=:80 --providers.docker.exposedbydefault=false --providers.docker.network=front \
                   --providers.swarm.exposedbydefault=false --providers.swarm.network=front --providers.swarm.refreshseconds=1";
    let linker: String = images::host_libraries().map(|folder| format!("-v {folder}:{folder}:ro ")).collect();
    docker(&format!(
        "run -d --name traefik --network front -p 8080:80 -v {}:/var/run/docker.sock:ro -v {program}:/traefik:ro \
         {linker}busybox:test /traefik {options}",
        lab.socket("m1")
    ));
    is_served("/early");
    docker("rm -f early");
    // Traefik lists the containers first and then subscribes to events, so it misses what happens in between.
    eventually("Traefik follows the events", || {
        docker("run --rm busybox:test true");
        let text = answer("/early")?;
        ensure!(text.contains("404 page not found"), "{text}");
        Ok(())
    });

    docker(&format!(
        "run -d --name sick --network front {} --health-cmd 'test -e /ok' --health-interval 200ms busybox:test \
         httpd -f -h /srv",
        labels("sick")
    ));
    docker(&format!("run -d --name one --network front {} skep/whoami", labels("one")));
    is_served("/one");
    // It is not healthy yet, and stays so.
    is_gone("/sick");
    docker("exec sick touch /ok");
    // No file has that name, so the answer is the program's own.
    eventually("Traefik serves the container once it is healthy", || {
        let text = answer("/sick")?;
        ensure!(text.contains("404 Not Found"), "{text}");
        Ok(())
    });
    docker("rm -f one sick");
    is_gone("/one");

    docker(&format!("service create -d --name web --replicas 2 --network front {} skep/whoami", labels("web")));
    is_served("/web");
    eventually("both tasks answer", || {
        let hosts = (0..6).map(|_| Ok(answer("/web")?.lines().find(|l| l.starts_with("Hostname")).map(str::to_owned)));
        let hosts = hosts.collect::<anyhow::Result<BTreeSet<_>>>()?;
        ensure!(hosts.len() == 2, "{hosts:?}");
        Ok(())
    });
    docker("service rm web");
    is_gone("/web");
    docker("rm -f traefik");
}

/// Runs a script of `clients/` in the node's network, as on the node itself.
pub fn run_script(lab: &Lab, program: &str, variables: &[(&str, &str)], script: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/clients").join(script);
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", lab.namespace("m1").display())).arg(program).arg(path);
    command.env("DOCKER_HOST", format!("unix://{}", lab.socket("m1"))).envs(variables.iter().copied());
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "{script}: {said}");
}
