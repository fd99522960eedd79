//! Limits of plain containers, `docker update` and `docker stats`, with the stock client and with skep's.

use anyhow::ensure;
use serde_json::Value;
use skep_tests::{Lab, eventually, images};

#[test]
#[ignore = "needs root"]
fn limits_are_set_changed_and_shown() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let docker = |arguments: &[&str]| lab.docker("m1", arguments).unwrap();
    let refused = |arguments: &[&str]| {
        let output = lab.docker_output("m1", arguments);
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let limits =
        ["--cpu-shares", "512", "--cpuset-cpus", "0", "-m", "64m", "--memory-swap", "80m", "--pids-limit", "50"];
    let more = ["--memory-reservation", "32m", "--oom-score-adj", "500", "--annotation", "a=b"];
    docker(&[&["run", "-d", "--name", "box"], &limits[..], &more[..], &["busybox:test", "sleep", "1000"]].concat());
    let host = |container: &str| -> Value {
        serde_json::from_str(&docker(&["inspect", "-f", "{{json .HostConfig}}", container])).unwrap()
    };
    let shown = host("box");
    for (key, wanted) in [("CpuShares", 512), ("Memory", 64 << 20), ("MemorySwap", 80 << 20), ("PidsLimit", 50)] {
        assert_eq!(shown[key], wanted, "{key}");
    }
    assert_eq!((&shown["CpusetCpus"], &shown["Annotations"]["a"]), (&"0".into(), &"b".into()));
    assert!(
        refused(&["run", "--cpuset-cpus", "4000", "busybox:test", "true"]).contains("Requested CPUs are not available")
    );
    assert!(refused(&["run", "-m", "1m", "busybox:test", "true"]).contains("Minimum memory limit allowed is 6MB"));

    assert_eq!(docker(&["update", "-m", "100m", "--memory-swap", "-1", "--restart", "always", "box"]), "box\n");
    let shown = host("box");
    assert_eq!((&shown["Memory"], &shown["MemorySwap"]), (&(100 << 20).into(), &(-1).into()));
    assert_eq!(shown["RestartPolicy"]["Name"], "always");
    assert!(refused(&["update", "--cpus", "1000", "box"]).contains("range of CPUs is from 0.01"));
    // A new daemon reads them from the record.
    lab.lab(&["kill", "m1"]).unwrap();
    lab.lab(&["start", "m1"]).unwrap();
    assert_eq!(host("box"), shown);
    lab.skep("m1", &["update", "--cpu-shares", "300", "box"]).unwrap();
    assert_eq!(host("box")["CpuShares"], 300);
    docker(&["rm", "-f", "box"]);
}

pub fn usage_is_measured_for_containers_of_any_node(lab: &Lab) {
    images::load_busybox(lab);
    let spin = ["sh", "-c", "while true; do true; done"];
    let run = ["run", "-d", "--name", "spin", "--cpus", "0.5", "-m", "64m", "busybox:test"];
    lab.docker("m1", &[&run[..], &spin[..]].concat()).unwrap();
    let format = "{{.Name}} {{.CPUPerc}} {{.MemUsage}} {{.PIDs}}";
    // The first line has a sensible value.
    let line = lab.docker("m1", &["stats", "--no-stream", "--format", format, "spin"]).unwrap();
    let words: Vec<&str> = line.split_whitespace().collect();
    let percent: f64 = words[1].trim_end_matches('%').parse().unwrap();
    assert!((5.0..80.0).contains(&percent) && words[4] == "64MiB" && words[5] == "1", "{line}");
    let own = lab.skep("m1", &["stats", "--no-stream", "--format", "{{.Name}} {{.PIDs}}"]).unwrap();
    assert_eq!(own, "spin 1\n");
    let unknown = lab.docker_output("m1", &["stats", "--no-stream", "none"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("No such container: none"));
    lab.docker("m1", &["rm", "-f", "spin"]).unwrap();

    let service =
        ["service", "create", "-d", "--name", "web", "--constraint", "node.role==worker", "skep/whoami:latest"];
    lab.docker("m1", &service).unwrap();
    lab.wait_for_running("m1", "web", 1);
    eventually("the task on the worker is measured", || {
        let task = lab.docker("m1", &["service", "ps", "-q", "--no-trunc", "web"])?;
        let format = "{{.Status.ContainerStatus.ContainerID}}";
        let container = lab.docker("m1", &["inspect", "--type", "task", "-f", format, task.trim()])?;
        let line = lab.docker("m1", &["stats", "--no-stream", "--format", "{{.PIDs}} {{.NetIO}}", container.trim()])?;
        ensure!(!line.starts_with("0 ") && !line.contains(" 0B / 0B"), "{line}");
        Ok(())
    });
}
