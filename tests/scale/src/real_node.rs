//! What the cluster's size costs one real worker: first with tasks on networks, then as a peer of all nodes.

use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use skep_tests::process;

use crate::cluster::{Cluster, spec, wait};
use crate::stopwatch::Stopwatch;
use crate::{Report, mebibytes};

const NODE: &str = "w1";
const NETWORKS: usize = 10;
const PORT: u16 = 8081;

/// # Errors
/// When its tasks do not run.
pub fn measure(report: &mut Report, cluster: &mut Cluster, leader: &str, time: Duration) -> anyhow::Result<()> {
    let networks = cluster.lab.docker(leader, "network ls -q --filter name=stack")?;
    cluster.lab.docker(leader, &format!("node update --availability active {NODE}"))?;
    let mut names = Vec::new();
    let mut create = |cluster: &Cluster, change: &dyn Fn(&mut serde_json::Value)| {
        let name = format!("real{}", names.len());
        let mut spec = spec(&name, 1);
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": [format!("node.hostname=={NODE}")]});
        change(&mut spec);
        cluster.api(leader).call("POST", "/services/create", Some(&spec))?;
        names.push(name.clone());
        anyhow::Ok(name)
    };

    let watch = Stopwatch::start(cluster);
    let on_network = |id| create(cluster, &|spec| spec["TaskTemplate"]["Networks"] = json!([{"Target": id}]));
    let services = networks.lines().take(NETWORKS).map(on_network).collect::<anyhow::Result<Vec<_>>>()?;
    services.iter().try_for_each(|name| cluster.wait_for_service(leader, name, 1))?;
    report.time(format!("a real node: tasks on {} networks run", services.len()), &watch);
    usage(report, cluster, time)?;

    let watch = Stopwatch::start(cluster);
    let port = json!({"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": PORT}]});
    create(cluster, &|spec| spec["EndpointSpec"] = port.clone())?;
    wait("the published port answers", || cluster.lab.http(leader, PORT, "/").map(drop))?;
    report.time("a real node: its task answers at a manager's published port", &watch);
    usage(report, cluster, time)?;

    cluster.lab.docker(leader, &format!("node update --availability pause {NODE}"))?;
    cluster.lab.docker(leader, &format!("service rm {}", names.join(" ")))?;
    wait("its tasks are gone", || {
        ensure!(cluster.lab.docker(NODE, "ps -q")?.trim().is_empty(), "some run");
        Ok(())
    })
}

fn usage(report: &mut Report, cluster: &mut Cluster, time: Duration) -> anyhow::Result<()> {
    let daemon = cluster.lab.pid(NODE);
    let net = process::find(&format!("net\0--dir\0{}/", cluster.lab.root(NODE).display()));
    let before = [daemon, net].map(process::cpu);
    std::thread::sleep(time);
    for ((name, pid), before) in [("daemon", daemon), ("`skep net`", net)].into_iter().zip(before) {
        let used = (process::cpu(pid) - before) / time.as_secs_f64().max(f64::EPSILON) * 100.0;
        report.row(format!("its {name}, idle"), format!("{}, {used:.1} % of a CPU", mebibytes(process::memory(pid))));
    }
    let count = |words: &str| anyhow::Ok(cluster.lab.lab(&format!("exec {NODE} -- {words}"))?.lines().count());
    let routes = count("ip route show table all")?;
    let neighbours = count("ip neighbour show nud all")?;
    let forwarding = count("bridge fdb show")?;
    let rules = count("nft list ruleset")?;
    let tables =
        format!("{routes} routes, {neighbours} neighbours, {forwarding} FDB entries, {rules} lines of nftables");
    report.row("its kernel", tables);
    Ok(())
}
