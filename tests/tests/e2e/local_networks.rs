//! Networks of one node with the stock client: options of bridges and endpoints, and macvlan.

use serde_json::json;
use skep_tests::{Lab, eventually, images};

const SLEEP: &str = "busybox:test sleep 1000";

#[test]
#[ignore = "needs root"]
fn networks_of_a_node_have_dockers_options() {
    let lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    let docker = |command: &str| lab.docker("m1", command).unwrap();
    let refused = |command: &str, words: &str| {
        let text = lab.docker("m1", command).unwrap_err().to_string();
        assert!(text.contains(words), "{command}: {text}");
    };
    let option = "-o com.docker.network.container_iface_prefix=lan";
    docker(&format!("network create {option} --subnet 172.29.0.0/24 --aux-address nas=172.29.0.2 side"));
    let shown = lab.inspect("m1", "network", "side").unwrap();
    let ipam = json!([{"Subnet": "172.29.0.0/24", "AuxiliaryAddresses": {"nas": "172.29.0.2"}}]);
    assert_eq!(shown["IPAM"]["Config"], ipam);
    docker(&format!("run -d --name box {SLEEP}"));
    let sysctl = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1";
    docker(&format!("network connect --gw-priority 1 --driver-opt {sysctl} side box"));
    let routes = docker("exec box busybox ip route");
    assert!(routes.contains("default via 172.29.0.1 dev lan1"), "{routes}");
    assert_eq!(docker("exec box cat /proc/sys/net/ipv4/conf/lan1/log_martians"), "1\n");
    let endpoint = &lab.inspect("m1", "container", "box").unwrap()["NetworkSettings"]["Networks"]["side"];
    assert_eq!((&endpoint["GwPriority"], &endpoint["IPAddress"]), (&json!(1), &json!("172.29.0.3")));
    docker("rm -f box");
    docker("network rm side");

    let address = lab.address("m1");
    let gateway = lab.gateway();
    let (prefix, _) = address.rsplit_once('.').unwrap();
    let subnet = format!("{prefix}.0/24");
    let own = format!("{prefix}.200");
    docker(&format!("network create -d macvlan -o parent=eth0 --subnet {subnet} --gateway {gateway} lan"));
    docker(&format!("run -d --name direct --network lan --ip {own} -p 8080:80 {SLEEP}"));
    let shown = lab.inspect("m1", "container", "direct").unwrap();
    assert_eq!(shown["NetworkSettings"]["Ports"], json!({"80/tcp": null}), "published ports have no effect");
    let other = lab.address("w1");
    eventually("the container and another host reach each other", || {
        lab.docker("m1", &format!("exec direct busybox ping -c 1 -W 2 {other}"))?;
        lab.lab(&format!("exec w1 -- busybox ping -c 1 -W 2 {own}")).map(drop)
    });
    refused("network rm lan", "has active endpoints");
    refused("network create -d macvlan -o parent=eth7 other", "no link eth7");
    refused("network create -d macvlan -o macvlan_mode=l2 other", "requested macvlan mode 'l2' is not valid");
    refused("network create -d weave other", "use bridge, macvlan or ipvlan");
    lab.lab("kill m1").unwrap();
    lab.lab("start m1").unwrap();
    docker(&format!("exec direct busybox ping -c 1 -W 5 {other}"));
    docker("rm -f direct");
    docker("network rm lan");
}
