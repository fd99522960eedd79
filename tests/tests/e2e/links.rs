//! `--link` with the stock client, on the default bridge and on a user-defined network.

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

const SLEEP: &str = "busybox:test sleep 1000";

struct Node(Lab);

impl Node {
    fn docker(&self, command: &str) -> String {
        self.0.docker("m1", command).unwrap()
    }

    fn refused(&self, command: &str, words: &str) {
        let text = self.0.docker("m1", command).unwrap_err().to_string();
        assert!(text.contains(words), "{command}: {text}");
    }

    fn address(&self, container: &str, network: &str) -> String {
        let shown = self.0.inspect("m1", "container", container).unwrap();
        shown["NetworkSettings"]["Networks"][network]["IPAddress"].as_str().unwrap().to_owned()
    }

    /// Starts a container again with another address, because a new one has taken its former one.
    fn move_container(&self, container: &str, network: &str) -> String {
        let before = self.address(container, network);
        self.docker(&format!("stop -t 0 {container}"));
        self.docker(&format!("run -d --name filler --network {network} {SLEEP}"));
        self.docker(&format!("start {container}"));
        let after = self.address(container, network);
        assert_ne!(before, after);
        self.docker("rm -f filler");
        after
    }
}

#[test]
#[ignore = "needs root"]
fn a_link_gives_names_and_variables_and_follows_the_linked_container() {
    let node = Node(Lab::up(1, 0, &[]));
    images::load_busybox(&node.0);
    on_the_default_bridge(&node);
    on_a_network(&node);
    after_a_reboot(&node);
}

fn on_the_default_bridge(node: &Node) {
    let id = node.docker(&format!("run -d --name web -e COLOR=red --expose 80 {SLEEP}"));
    node.docker(&format!("run -d --name app --link web:my-db {SLEEP}"));
    let address = node.address("web", "bridge");
    let hosts = |address: &str| format!("{address}\tmy-db {} web\n", &id[..12]);
    let shown = node.docker("exec app cat /etc/hosts");
    assert!(shown.contains(&hosts(&address)), "{shown}");
    assert!(!node.docker("exec web cat /etc/hosts").contains("app"), "a link has one direction");
    for command in ["exec app busybox env", "exec app busybox cat /proc/1/environ"] {
        let variables = node.docker(command).replace('\0', "\n");
        let port = format!("MY_DB_PORT=tcp://{address}:80");
        for variable in [&port, "MY_DB_PORT_80_TCP_PROTO=tcp", "MY_DB_NAME=/app/my-db", "MY_DB_ENV_COLOR=red"] {
            assert!(variables.lines().any(|line| line == variable), "{variable}: {variables}");
        }
    }
    assert_eq!(node.docker("inspect -f {{.HostConfig.Links}} app"), "[/web:/app/my-db]\n");
    let names = node.docker("ps --no-trunc --filter name=web --format {{.Names}}");
    assert!(names.contains("app/my-db") && names.contains("web"), "{names}");

    let moved = node.move_container("web", "bridge");
    let shown = node.docker("exec app cat /etc/hosts");
    assert!(shown.contains(&hosts(&moved)) && !shown.contains(&hosts(&address)), "{shown}");
    node.docker("exec app busybox ping -c 1 -W 5 my-db");

    node.refused(&format!("create --link nobody:x {SLEEP}"), "could not get container for nobody: No such container");
    node.refused(&format!("create --link a:b:c {SLEEP}"), "bad format for links");
    node.refused(&format!("create --network host --link web {SLEEP}"), "host type networking can't be used with links");
    node.refused(&format!("create --network container:web --link web {SLEEP}"), "networking can't be used with links");
    node.docker("stop -t 0 app web");
    node.refused("start app", "Cannot link to a non running container: /web AS /app/my-db");
    node.docker("start web");
    node.docker("start app");
    node.docker("rm --link app/my-db");
    assert!(!node.docker("exec app cat /etc/hosts").contains("my-db"));
    assert_eq!(node.docker("inspect -f {{.HostConfig.Links}} app"), "[]\n");
    node.refused("rm --link app/my-db", "No such container");
    node.docker("rm -f app web");
}

fn on_a_network(node: &Node) {
    node.docker("network create back");
    for run in ["--name app --link web:db", "--name web", "--name other"] {
        node.docker(&format!("run -d --network back {run} {SLEEP}"));
    }
    let resolves =
        |container: &str, name: &str| node.0.docker("m1", &format!("exec {container} nslookup {name} 127.0.0.11"));
    let found = resolves("app", "db").unwrap();
    assert!(found.contains(&node.address("web", "back")), "{found}");
    assert!(resolves("app", "db.back").is_ok() && resolves("other", "db").is_err());
    assert_eq!(node.docker("inspect -f {{.NetworkSettings.Networks.back.Links}} app"), "[web:db]\n");
    let moved = node.move_container("web", "back");
    let found = resolves("app", "db").unwrap();
    assert!(found.contains(&moved), "{found}");

    node.docker("network disconnect back other");
    node.docker("network connect --link web:store back other");
    assert!(resolves("other", "store").is_ok() && resolves("app", "store").is_err());
    node.docker("rm -f app web other");
    node.docker("network rm back");
}

/// Containers start after those that they have links to.
fn after_a_reboot(node: &Node) {
    node.docker(&format!("run -d --restart always --name web {SLEEP}"));
    node.docker(&format!("run -d --restart always --name app --link web {SLEEP}"));
    node.docker(&format!("run -d --restart always --name front --link app {SLEEP}"));
    node.0.lab("power-off m1").unwrap();
    node.0.lab("start m1").unwrap();
    eventually("the containers run again", || {
        let running = node.0.docker("m1", "ps --format {{.Names}}")?;
        ensure!(running.lines().count() == 3, "{running}");
        Ok(())
    });
    let shown = node.docker("exec app cat /etc/hosts");
    assert!(shown.contains(&format!("{}\tweb ", node.address("web", "bridge"))), "{shown}");
    let logs = node.0.logs();
    assert!(!logs.contains("cannot start a container"), "{logs}");
    node.docker("rm -f front app web");
}
