//! A stock Prometheus discovers the cluster by `dockerswarm_sd_configs` and containers by `docker_sd_configs`, and scrapes
//! the cluster's metrics.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_test_support::missing::optional;
use skep_tests::{Lab, eventually};

/// Kills the process on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn labels(port: u16, job: &str) -> anyhow::Result<Vec<Value>> {
    let text = skep_tests::http(&format!("127.0.0.1:{port}"), "/api/v1/targets?state=active")?;
    let json: Value = serde_json::from_str(
        text.get(text.find('{').context("no JSON")?..=text.rfind('}').context("no JSON")?).unwrap(),
    )?;
    let targets = json["data"]["activeTargets"].as_array().context("no targets")?;
    Ok(targets.iter().filter(|t| t["labels"]["job"] == job).map(|t| t["discoveredLabels"].clone()).collect())
}

/// `skep dashboard`, and its address.
fn dashboard(lab: &Lab) -> (Running, String) {
    let mut command = lab.skep_command("m1", "dashboard --port 0");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut link = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut link).unwrap();
    let address = link.split('/').nth(2).unwrap().to_owned();
    (Running(child), address)
}

#[test]
#[ignore = "needs root"]
fn prometheus_finds_nodes_services_and_tasks() {
    let Some(program) = optional("PROMETHEUS") else { return };
    let lab = Lab::up(1, 1, &[]);
    lab.docker("m1", "network create -d overlay net").unwrap();
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "2", "--network", "net", "-p", "8080:80"];
    lab.docker("m1", &[&create[..], &["--label", "team=a", "--container-label", "part=b", "skep/whoami"]].concat())
        .unwrap();
    lab.wait_for_running("m1", "web", 2);
    let dir = tempfile::tempdir().unwrap();
    let socket = lab.socket("m1");
    let job = |role: &str| {
        format!(
            "- job_name: {role}\n  dockerswarm_sd_configs: [{{host: 'unix://{socket}', role: {role}, refresh_interval: 1s}}]\n"
        )
    };
    let (_dashboard, address) = dashboard(&lab);
    let token = lab.skep("m1", "token create prometheus").unwrap();
    let own = format!(
        "- job_name: skep\n  scrape_interval: 1s\n  scrape_timeout: 1s\n  authorization: {{credentials: {}}}\n  \
         static_configs: [{{targets: ['{address}']}}]\n",
        token.trim()
    );
    lab.docker("m1", "run -d --name plain --label shown=yes -p 8081:80 skep/whoami").unwrap();
    let containers = format!(
        "- job_name: containers\n  docker_sd_configs: [{{host: 'unix://{socket}', refresh_interval: 1s, \
         filters: [{{name: name, values: [plain]}}]}}]\n"
    );
    let config = format!("scrape_configs:\n{}{}{}{containers}{own}", job("nodes"), job("services"), job("tasks"));
    std::fs::write(dir.path().join("prometheus.yml"), config).unwrap();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let child = Command::new(program)
        .arg(format!("--config.file={}", dir.path().join("prometheus.yml").display()))
        .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(dir.path().join("log")).unwrap())
        .spawn()
        .unwrap();
    let _running = Running(child);
    let set = |found: &[Value], label: &str| -> BTreeSet<String> {
        found.iter().filter_map(|t| t[label].as_str().map(str::to_owned)).collect()
    };
    let names = |all: &[&str]| all.iter().map(|n| (*n).to_owned()).collect::<BTreeSet<_>>();
    eventually("the nodes are targets", || {
        let found = labels(port, "nodes")?;
        ensure!(set(&found, "__meta_dockerswarm_node_hostname") == names(&["m1", "w1"]), "{found:?}");
        ensure!(set(&found, "__meta_dockerswarm_node_role") == names(&["manager", "worker"]), "{found:?}");
        ensure!(set(&found, "__meta_dockerswarm_node_status") == names(&["ready"]), "{found:?}");
        Ok(())
    });
    eventually("the service is one", || {
        let found = labels(port, "services")?;
        ensure!(set(&found, "__meta_dockerswarm_service_name") == names(&["web"]), "{found:?}");
        ensure!(set(&found, "__meta_dockerswarm_service_label_team") == names(&["a"]), "{found:?}");
        ensure!(set(&found, "__meta_dockerswarm_service_mode") == names(&["replicated"]), "{found:?}");
        Ok(())
    });
    eventually("its tasks are, by their addresses on the network", || {
        let found = labels(port, "tasks")?;
        let on_net: Vec<Value> = found.into_iter().filter(|t| t["__meta_dockerswarm_network_name"] == "net").collect();
        ensure!(set(&on_net, "__address__").len() == 2, "{on_net:?}");
        ensure!(set(&on_net, "__meta_dockerswarm_task_state") == names(&["running"]), "{on_net:?}");
        ensure!(set(&on_net, "__meta_dockerswarm_task_slot") == names(&["1", "2"]), "{on_net:?}");
        ensure!(set(&on_net, "__meta_dockerswarm_node_hostname") == names(&["m1", "w1"]), "{on_net:?}");
        ensure!(set(&on_net, "__meta_dockerswarm_container_label_part") == names(&["b"]), "{on_net:?}");
        Ok(())
    });
    eventually("a container is one, by its address on the bridge", || {
        let found = labels(port, "containers")?;
        ensure!(set(&found, "__meta_docker_container_name") == names(&["/plain"]), "{found:?}");
        ensure!(set(&found, "__meta_docker_container_label_shown") == names(&["yes"]), "{found:?}");
        ensure!(set(&found, "__meta_docker_network_name") == names(&["bridge"]), "{found:?}");
        ensure!(set(&found, "__meta_docker_port_private") == names(&["80"]), "{found:?}");
        ensure!(set(&found, "__meta_docker_port_public") == names(&["8081"]), "{found:?}");
        Ok(())
    });
    eventually("the cluster's own metrics are scraped", || {
        let path = "/api/v1/query?query=skep_service_running_tasks";
        let answer = skep_tests::http(&format!("127.0.0.1:{port}"), path)?;
        ensure!(answer.contains("\"service\":\"web\"") && answer.contains("\"2\"]"), "{answer}");
        Ok(())
    });
}
