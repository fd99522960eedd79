//! Settings of plain containers whose effect only a real node shows, as Docker has them.

use serde_json::{Value, json};
use skep_tests::{Lab, eventually, images};

struct Node(Lab);

impl Node {
    fn docker(&self, words: &str) -> String {
        self.0.docker("m1", words).unwrap().trim().to_owned()
    }

    /// All output of a command that may fail.
    fn said(&self, words: &str) -> String {
        let output = self.0.docker_output("m1", words);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
    }

    fn run(&self, options: &str, script: &str) -> String {
        self.said(&format!("run --rm {options} busybox:test sh -c '{script}'"))
    }

    fn post(&self, path: &str, body: &Value) -> String {
        self.0.api("m1", "POST", path, &body.to_string()).unwrap()
    }
}

#[test]
#[ignore = "needs root"]
fn containers_get_the_mounts_processes_and_networks_that_docker_gives_them() {
    let node = Node(Lab::up(1, 0, &[]));
    images::load_busybox(&node.0);
    volumes_of_others(&node);
    mounts(&node);
    processes(&node);
    networks(&node);
}

fn volumes_of_others(node: &Node) {
    for name in ["first", "second"] {
        node.docker(&format!("run --name {name} -v /store busybox:test sh -c 'echo {name} > /store/f'"));
    }
    assert_eq!(node.run("--volumes-from first -v /store", "cat /store/f"), "first");
    assert_eq!(node.run("--volumes-from first --volumes-from second", "cat /store/f"), "second");
    node.docker("create --name heir --volumes-from first busybox:test true");
    node.docker("rm -v first second");
    assert_eq!(node.docker("volume ls -q").lines().count(), 1);
    node.docker("rm -v heir");
    assert_eq!(node.docker("volume ls -q"), "");

    node.docker("volume create data");
    assert!(node.said("volume create -d other data").contains("volume name must be unique"));
    node.docker("create --name part --mount src=data,dst=/d,volume-subpath=later busybox:test cat /d/f");
    assert!(node.said("start part").contains("cannot access path later"));
    node.run("-v data:/d", "mkdir /d/later; echo made > /d/later/f");
    assert_eq!(node.docker("start -a part"), "made");
    node.docker("rm part");
    std::fs::remove_dir_all(node.docker("volume inspect -f {{.Mountpoint}} data")).unwrap();
    assert_eq!(node.docker("volume rm data"), "data");
}

fn mounts(node: &Node) {
    assert!(node.run("--add-host db:192.0.2.7 -v /etc", "cat /etc/hosts").contains("192.0.2.7\tdb"));
    assert!(node.run("--read-only", "echo x >> /etc/hosts").contains("Read-only file system"));
    assert!(node.run("-v /proc//sys", "true").contains("inside /proc"));
    assert!(node.run("--tmpfs /t:shared", "busybox grep /t.rw /proc/self/mountinfo").contains("shared:"));
    // A directory of the test's own, because a mistake would change the machine's devices.
    let dev = skep_tests::shared_folder();
    std::fs::write(dev.path().join("ptmx"), "kept").unwrap();
    assert_eq!(node.run(&format!("-v {}:/dev", dev.path().display()), "cat /dev/ptmx"), "kept");
    assert_eq!(std::fs::read_dir(dev.path()).unwrap().count(), 1);
    if !std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        assert_eq!(node.run("--privileged", "cat /sys/fs/cgroup/devices/devices.list"), "a *:* rwm");
    }
    node.docker("create --name made -w /new/dir busybox:test true");
    assert!(node.docker("cp made:/new/dir/./ -").starts_with("./"));
}

fn processes(node: &Node) {
    let host = json!({"ConsoleSize": [31, 97]});
    let sized = json!({"Image": "busybox:test", "Tty": true, "Cmd": ["busybox", "stty", "size"], "HostConfig": host});
    node.post("/containers/create?name=sized", &sized);
    node.docker("start sized");
    node.docker("wait sized");
    assert_eq!(node.docker("logs sized"), "31 97");

    node.docker("run -d --name again --restart always busybox:test sh -c 'sleep 0.2; exit 3'");
    assert_eq!(node.docker("wait again"), "3");
    node.docker("rm -f again");

    node.docker("run -d --name host --network host busybox:test sleep 1000");
    assert_eq!(node.run("--network container:host", "echo joined"), "joined");
    assert!(node.said("exec -u nobody-at-all host true").contains("unable to find user nobody-at-all"));
    node.docker("exec -d host sleep 1000");
    assert_eq!(node.docker("inspect -f '{{len .ExecIDs}}' host"), "1");
}

fn networks(node: &Node) {
    node.docker("create --name fixed --network later --ip 10.213.7.2 busybox:test sleep 1000");
    assert!(node.said("start fixed").contains("network later not found"));
    node.docker("network create --subnet 10.213.7.0/24 --ipv6 later");
    let other = "--network later --link-local-ip 169.254.8.8 --mac-address 02:42:ac:11:00:02";
    node.docker(&format!("run -d --name other {other} busybox:test sleep 1000"));
    // The other one has left it its address.
    node.docker("start fixed");
    for address in ["-6 other", "fe80::42:acff:fe11:2%eth0", "169.254.8.8"] {
        let said = node.run("--network later --link-local-ip 169.254.8.9", &format!("busybox ping -c1 -W5 {address}"));
        assert!(said.contains("1 packets received"), "{said}");
    }

    node.docker("network create --internal closed");
    node.docker("run -d --name web --network closed -p 18171:80 skep/whoami");
    assert_eq!(node.docker("port web"), "");
    node.docker("network connect later web");
    eventually("the port is published", || node.0.http("m1", 18171, "/").map(drop));
}
