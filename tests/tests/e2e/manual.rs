//! The sessions of the manual: their commands in their order, and what the pages say that they print.

use anyhow::ensure;
use skep_tests::pebble::Pebble;
use skep_tests::s3::Server;
use skep_tests::session::{Reader, blocks};
use skep_tests::stand_ins::Archive;
use skep_tests::{Lab, eventually, images};

use crate::kubectl::kubectl_program;

/// The cluster that the page on installing leaves: `m1`, `w1`, and a task of `web` on each.
fn installed() -> Lab {
    let lab = Lab::up(1, 1, &[]);
    lab.docker("m1", "service create -d --name web --replicas 2 -p 8080:80 skep/whoami").expect("web is created");
    lab.wait_for_running("m1", "web", 2);
    lab
}

fn follow(lab: &mut Lab, page: &str, heading: &str) {
    Reader::new(&[]).follow(lab, &blocks(page, heading));
}

#[test]
#[ignore = "needs root"]
fn readme() {
    follow(&mut Lab::up(3, 0, &[]), include_str!("../../../README.md"), "# skep");
}

/// The lab stands for `skep cluster create`, which `tests/scripts/servers` tests.
#[test]
#[ignore = "needs root"]
fn tutorial() {
    let mut lab = Lab::up(3, 0, &[]);
    let mut reader = Reader::new(&[]);
    let page = include_str!("../../../docs/start/tutorial.md");
    reader.follow(&mut lab, &blocks(page, "## Form a cluster"));
    // In place of a registry, a bucket, and public DNS and roots.
    Archive::of(&["adminer:latest", "postgres:16"]).expect("the stand-ins are unpacked").load(&lab);
    let rule = format!("insert rule inet offline out ip daddr {} accept", lab.address("m2"));
    lab.lab(&["exec", "m1", "--", "nft", &rule]).expect("the reader reaches port 443 of a node");
    let (Some(pebble), Some(server)) = (Pebble::start(&lab, "m2", 86_400), Server::start(&lab)) else { return };
    let curl = format!("$ curl --cacert {} --connect-to ::{}:", pebble.root().display(), lab.address("m2"));
    let page = page.replace("$ curl", &curl).replace("https://s3.example.com", &server.endpoint);
    let page = page.replace("s3-keys", &server.keys_file().to_string_lossy());
    for heading in ["## Deploy an application", "## Survive a bad release"] {
        reader.follow(&mut lab, &blocks(&page, heading));
    }
    lab.skep("m1", "volume move shop_data m3").expect("the data is where the page shows it");
    reader.follow(&mut lab, &blocks(&page, "## Protect the data"));
    lab.detect_failures();
    lab.lab(&["power-off", "m3"]).expect("the server dies");
    reader.follow(&mut lab, &blocks(&page, "## Pull the plug"));
}

#[test]
#[ignore = "needs root"]
fn install() {
    follow(&mut Lab::up(1, 1, &["--no-cluster"]), include_str!("../../../docs/start/install.md"), "## Install by hand");
}

#[test]
#[ignore = "needs root"]
fn configure() {
    let mut reader = Reader::new(&[]);
    let mut lab = Lab::up(1, 0, &[&format!("--daemon-arg=--config={}", reader.config().display())]);
    reader.follow(&mut lab, &blocks(include_str!("../../../docs/operate/nodes.md"), "## Change a node's settings"));
}

#[test]
#[ignore = "needs root"]
fn firewalls() {
    follow(&mut Lab::up(1, 1, &[]), include_str!("../../../docs/operate/network.md"), "# Firewalls and DNS");
}

#[test]
#[ignore = "needs root"]
fn nodes() {
    follow(&mut installed(), include_str!("../../../docs/operate/nodes.md"), "# Maintain nodes");
}

#[test]
#[ignore = "needs root"]
fn routes() {
    let mut lab = Lab::up(1, 1, &[]);
    let page = include_str!("../../../docs/deploy/routes.md");
    let Some(pebble) = Pebble::start(&lab, "w1", 86_400) else { return };
    // In place of public DNS and roots.
    let curl = format!("curl --cacert {} --connect-to ::{}:", pebble.root().display(), lab.address("w1"));
    follow(&mut lab, &page.replace("$ curl", &format!("$ {curl}")), "## Put a site online");
}

#[test]
#[ignore = "needs root"]
fn volumes() {
    let mut lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    let database = "--name shop_db --init --mount src=shop_data,dst=/v busybox:test sleep 1000";
    lab.docker("m1", &format!("service create --constraint node.role==worker {database}")).expect("it starts");
    lab.docker("m1", "service update --constraint-rm node.role==worker shop_db").expect("it may run anywhere");
    follow(&mut lab, include_str!("../../../docs/operate/nodes.md"), "## Replace a server that has data");
}

/// The service of the pages on backups and standbys, with a file in its volume.
fn shop(workers: u16) -> Lab {
    let lab = Lab::up(1, workers, &[]);
    images::load_busybox(&lab);
    lab.docker("w1", &["run", "--rm", "-v", "shop_data:/v", "busybox:test", "sh", "-c", "echo 17 >/v/orders"])
        .expect("it runs");
    lab.skep("m1", "volume move shop_data w1").expect("the managers know the volume");
    let database = "--name shop_db --init --mount src=shop_data,dst=/v busybox:test sleep 1000";
    lab.docker("m1", &format!("service create {database}")).expect("it starts");
    lab
}

fn has_orders(lab: &Lab, node: &str) {
    eventually(&format!("the database has its data on {node}"), || {
        let container = lab.docker(node, "ps -q --filter name=shop_db")?;
        ensure!(lab.docker(node, &["exec", container.trim(), "cat", "/v/orders"])? == "17\n");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn standbys() {
    let mut lab = shop(1);
    let page = include_str!("../../../docs/reference/standbys.md");
    follow(&mut lab, page, "# Standbys and failover");
    lab.detect_failures();
    lab.lab(&["power-off", "w1"]).expect("the server dies");
    follow(&mut lab, page, "## A server died");
    has_orders(&lab, "m1");
}

#[test]
#[ignore = "needs root"]
fn volume_backups() {
    let mut lab = shop(1);
    let mut reader = Reader::new(&[]);
    let Some(server) = Server::start(&lab) else { return };
    let page =
        include_str!("../../../docs/reference/volume-backups.md").replace("https://s3.example.com", &server.endpoint);
    let page = page.replace("s3-keys", &server.keys_file().to_string_lossy());
    for heading in ["## Set up backups", "## Snapshots", "## Restore last night"] {
        reader.follow(&mut lab, &blocks(&page, heading));
    }
    has_orders(&lab, "w1");
    // In place of a registry.
    let image = lab.root("m1").join("image.tar");
    lab.docker("m1", &format!("save -o {} busybox:test", image.display())).expect("the image is saved");
    for node in ["w1", "m1"] {
        lab.lab(&["power-off", node]).expect("the host is lost");
        std::fs::remove_dir_all(lab.daemon_root(node)).expect("its disk is lost");
    }
    lab.lab(&["start", "m1"]).expect("a new host starts");
    let session = blocks(&page, "## All servers are gone");
    reader.follow(&mut lab, &session[..1]);
    lab.docker("m1", &format!("load -qi {}", image.display())).expect("the image is loaded again");
    reader.follow(&mut lab, &session[1..]);
    has_orders(&lab, "m1");
}

/// Both versions are the current one here; `earlier_release` upgrades real releases.
#[test]
#[ignore = "needs root"]
fn upgrade() {
    follow(&mut installed(), include_str!("../../../docs/operate/upgrade.md"), "## Upgrade by hand");
}

#[test]
#[ignore = "needs root"]
fn backup() {
    let session = blocks(include_str!("../../../docs/reference/cluster-backups.md"), "# Backups of the managers");
    let (backup, restore) = session.split_at(1);
    let mut lab = installed();
    let mut reader = Reader::new(&[]);
    reader.follow(&mut lab, backup);
    lab.lab(&["power-off", "m1"]).expect("the host is lost");
    std::fs::remove_dir_all(lab.daemon_root("m1")).expect("its disk is lost");
    lab.lab(&["start", "m1"]).expect("a new host starts");
    reader.follow(&mut lab, restore);
    lab.wait_for_running("m1", "web", 2);
}

#[test]
#[ignore = "needs root"]
fn troubleshoot() {
    follow(&mut Lab::up(1, 1, &[]), include_str!("../../../docs/operate/troubleshoot.md"), "# Troubleshoot");
}

#[test]
#[ignore = "needs root"]
fn kubernetes() {
    let mut lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    lab.docker("m1", "tag busybox:test busybox:1.37").expect("the image has another name");
    Archive::of(&["nginx:1.27", "nginx:1.28"]).expect("the stand-ins are unpacked").load(&lab);
    let session = blocks(include_str!("../../../docs/kubernetes/start.md"), "## Tutorial");
    Reader::new(&[("kubectl", kubectl_program())]).follow(&mut lab, &session);
    eventually("nothing runs any longer", || {
        let services = lab.docker("m1", "service ls -q")?;
        ensure!(services.is_empty(), "{services}");
        Ok(())
    });
}
