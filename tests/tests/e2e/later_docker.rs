//! Docker's CLI 29, which speaks API 1.52. `$DOCKER_LATER` names it; `find_clients` of `tests/scripts/clients.sh` sets it.

use serde_json::Value;
use skep_test_support::missing::optional;
use skep_tests::{Lab, eventually, images};

pub fn docker_29_runs_containers_and_updates_services(lab: &Lab) {
    let Some(program) = optional("DOCKER_LATER") else { return };
    images::load_busybox(lab);
    let docker = |words: &str| {
        let output = lab.client_command(&program, "m1", words).output().unwrap();
        assert!(output.status.success(), "docker {words}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    assert_eq!(docker("version -f {{.Client.APIVersion}}"), "1.52");

    docker("network create --subnet 10.213.0.0/24 back");
    docker("run -d --name web --network back -v data:/data busybox:test sleep 1000");
    let shown: Value = serde_json::from_str(&docker("inspect web")).unwrap();
    let settings = &shown[0]["NetworkSettings"];
    assert_eq!((&settings["Networks"]["back"]["IPAddress"], settings.get("IPAddress")), (&"10.213.0.2".into(), None));
    let unversioned: Value = serde_json::from_str(&lab.api("m1", "GET", "/containers/web/json", "").unwrap()).unwrap();
    assert_eq!(unversioned["NetworkSettings"]["IPAddress"], "");
    assert_eq!(docker("network inspect -f '{{range .Status.IPAM.Subnets}}{{.IPsInUse}}{{end}}' back"), "4");
    let usage = docker("system df --format '{{.Type}} {{.TotalCount}} {{.Active}}'");
    assert!(usage.contains("Containers 1 1\nLocal Volumes 1 1\n"), "{usage}");
    assert!(docker("system df -v").contains("web"));
    assert_eq!(docker("events --since 0 --until=-1s -f container=web --format {{.Action}}"), "create\nstart");

    docker("service create -d --no-resolve-image --name who --limit-memory 64M --reserve-memory 32M skep/whoami");
    lab.wait_for_running("m1", "who", 1);
    // The task had no network through which the routing mesh reaches it.
    docker("service update -d --publish-add 18391:80 who");
    eventually("the added port answers", || lab.http("m1", 18391, "/").map(drop));
    docker("service update -d --oom-score-adj 300 --memory-swappiness 10 who");
    eventually("the task's container has the settings", || {
        let id = docker("ps -q -n 1 -f name=who");
        let format = "{{.HostConfig.OomScoreAdj}} {{.HostConfig.MemoryReservation}}";
        let shown = lab.docker("m1", &["inspect", "-f", format, &id])?;
        anyhow::ensure!(shown.trim() == "300 33554432", "{shown}");
        Ok(())
    });
}
