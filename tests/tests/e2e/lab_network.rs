//! Networking of lab nodes: dual-stack addresses, the port of plain networks, and a separate data path.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use skep_tests::capture::Capture;
use skep_tests::{Lab, eventually, images};

const WHOAMI: &str = "skep/whoami:latest";

/// Runs `ip` in a namespace.
fn ip(namespace: &Path, arguments: &str) {
    let inside = format!("--net={}", namespace.display());
    let output = Command::new("nsenter").args([&inside, "ip"]).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Starts a task on `w1`, and a container on `m1` that reaches it by name.
fn ask_across(lab: &Lab, network: &str) {
    let create = ["service", "create", "-d", "--name", "web", "--constraint", "node.hostname==w1", "-p", "8080:80"];
    lab.docker("m1", &[&create[..], &["--network", network, WHOAMI]].concat()).unwrap();
    lab.wait_for_running("m1", "web", 1);
    lab.docker("m1", &format!("run -d --name near --network {network} busybox:test sleep 600")).unwrap();
    eventually("the other node's task answers", || ask(lab));
}

/// Sends a request from the container to the service.
fn ask(lab: &Lab) -> anyhow::Result<()> {
    let ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 web 80";
    let said = lab.docker("m1", &["exec", "near", "sh", "-c", ask])?;
    ensure!(said.contains("RemoteAddr: "), "{said}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn nodes_have_both_families_and_the_port_that_plain_networks_were_given() {
    let lab = Lab::up(1, 1, &["--data-path-port", "5789"]);
    images::load_busybox(&lab);
    let wire = lab.namespace("bridge");
    let plain = "network create -d overlay --attachable --opt encrypted=false open";
    lab.docker("m1", plain).unwrap();
    let capture = Capture::start(&wire);
    ask_across(&lab, "open");
    let frames = capture.stop();
    assert!(frames.udp_to(5789) > 0 && frames.with("RemoteAddr: ") > 0, "{}", frames.udp_to(5789));
    assert_eq!(frames.udp_to(4789), 0);

    for (from, to) in [("m1", "w1"), ("w1", "m1")] {
        let url = format!("http://[{}]:8080/", lab.address6(to));
        eventually("a port of the cluster answers on a node's IPv6 address", || {
            let said = lab.lab(&["exec", from, "--", "busybox", "timeout", "3", "busybox", "wget", "-qO-", &url])?;
            ensure!(said.contains("Hostname: "), "{said}");
            Ok(())
        });
    }
    eventually("all is well", || {
        let output = lab.skep_command("m1", "doctor -v").output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.code() == Some(0) && !text.contains("FAILED"), "{text}");
        ensure!(text.contains("port 5789/udp"), "{text}");
        Ok(())
    });
    // A rebooted node keeps its network configuration.
    lab.lab("power-off w1").unwrap();
    lab.lab("start w1").unwrap();
    let shown = lab.lab("exec w1 -- ip -6 addr show dev eth0").unwrap();
    assert!(shown.contains(&lab.address6("w1")), "{shown}");
}

/// Only a lab's files survive a reboot of the machine.
#[test]
#[ignore = "needs root"]
fn a_lab_comes_back_with_what_it_ran() {
    let lab = Lab::up(1, 1, &[]);
    let create = ["service", "create", "-q", "-d", "--name", "web", "--replicas", "2", "-p", "8080:80"];
    lab.docker("m1", &[&create[..], &["skep/whoami:latest"]].concat()).unwrap();
    lab.wait_for_running("m1", "web", 2);
    for node in ["m1", "w1"] {
        lab.lab(&format!("power-off {node}")).unwrap();
    }
    rustix::mount::unmount(lab.namespace("bridge"), rustix::mount::UnmountFlags::DETACH).unwrap();
    let host_is = |what: &str| {
        let links = Command::new("ip").args(["-o", "address"]).output()?;
        let is_there = String::from_utf8_lossy(&links.stdout).contains(&lab.gateway());
        ensure!(is_there == (what == "there"), "the host's link is not {what}");
        Ok(())
    };
    eventually("the host has no link to the lab", || host_is("gone"));
    lab.lab("start").unwrap();
    lab.wait_for_running("m1", "web", 2);
    eventually("the port answers", || lab.http("w1", 8080, "/").map(drop));
}

#[test]
#[ignore = "needs root"]
fn the_data_path_is_an_interface_where_one_is_named() {
    let lab = Lab::up(1, 1, &["--no-cluster"]);
    images::load_busybox(&lab);
    let bridge = lab.namespace("bridge");
    ip(&bridge, "link add data type bridge forward_delay 0");
    ip(&bridge, "link set data up");
    for (node, last) in [("m1", 1), ("w1", 2)] {
        let namespace = lab.namespace(node);
        ip(&bridge, &format!("link add d-{node} type veth peer name data0 netns {}", namespace.display()));
        ip(&bridge, &format!("link set d-{node} master data up"));
        ip(&namespace, &format!("addr add 10.66.0.{last}/24 dev data0"));
        ip(&namespace, "link set data0 up");
    }
    let refused = |data_path: &str, text: &str| {
        let init = ["swarm", "init", "--advertise-addr", "eth0", "--data-path-addr", data_path];
        let error = lab.docker("m1", &init).unwrap_err().to_string();
        assert!(error.contains(text), "{data_path}: {error}");
    };
    refused("nowhere0", "data path address must be a non-zero IP address or network interface");
    refused("10.66.0.1:4789", "data path address must be a non-zero IP address or network interface");
    refused("0.0.0.0", "data path address must be a non-zero IP address or network interface");
    lab.docker("m1", "swarm init --advertise-addr eth0 --data-path-addr data0").unwrap();
    let token = lab.docker("m1", "swarm join-token -q worker").unwrap();
    let manager = format!("{}:2377", lab.address("m1"));
    let join = ["swarm", "join", "--token", token.trim(), "--advertise-addr", "eth0", "--data-path-addr", "data0"];
    lab.docker("w1", &[&join[..], &[&manager]].concat()).unwrap();
    lab.docker("m1", "network create -d overlay --attachable inner").unwrap();
    let capture = Capture::start(&bridge);
    ask_across(&lab, "inner");
    assert!(capture.stop().udp_to(51820) > 0);
    let shown = lab.inspect("m1", "network", "inner").unwrap();
    let mut peers: Vec<&str> = shown["Peers"].as_array().unwrap().iter().filter_map(|p| p["IP"].as_str()).collect();
    peers.sort_unstable();
    assert_eq!(peers, ["10.66.0.1", "10.66.0.2"]);
    // No task traffic uses the other interface.
    ip(&bridge, "link set data down");
    assert!(ask(&lab).is_err());
    ip(&bridge, "link set data up");
    eventually("traffic resumes", || ask(&lab));
}
