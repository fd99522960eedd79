//! The sessions of the manual: their commands in their order, and what the pages say that they print.

use anyhow::ensure;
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

#[test]
#[ignore = "needs root"]
fn install() {
    follow(&mut Lab::up(1, 1, &["--no-cluster"]), include_str!("../../../docs/install.md"), "# Install");
}

#[test]
#[ignore = "needs root"]
fn configure() {
    let mut reader = Reader::new(&[]);
    let mut lab = Lab::up(1, 0, &[&format!("--daemon-arg=--config={}", reader.config().display())]);
    reader.follow(&mut lab, &blocks(include_str!("../../../docs/configure.md"), "# Configure"));
}

#[test]
#[ignore = "needs root"]
fn firewalls() {
    follow(&mut Lab::up(1, 1, &[]), include_str!("../../../docs/firewalls.md"), "# Firewalls");
}

#[test]
#[ignore = "needs root"]
fn nodes() {
    follow(&mut installed(), include_str!("../../../docs/nodes.md"), "# Maintain nodes");
}

#[test]
#[ignore = "needs root"]
fn volumes() {
    let mut lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    let database = "--name shop_db --init --mount src=shop_data,dst=/v busybox:test sleep 1000";
    lab.docker("m1", &format!("service create --constraint node.role==worker {database}")).expect("it starts");
    lab.docker("m1", "service update --constraint-rm node.role==worker shop_db").expect("it may run anywhere");
    follow(&mut lab, include_str!("../../../docs/volumes.md"), "## Replace a server that has data");
}

/// Both versions are the current one here; `earlier_release` upgrades real releases.
#[test]
#[ignore = "needs root"]
fn upgrade() {
    follow(&mut installed(), include_str!("../../../docs/upgrade.md"), "# Upgrade");
}

#[test]
#[ignore = "needs root"]
fn backup() {
    let session = blocks(include_str!("../../../docs/backup.md"), "# Back up and recover");
    let (backup, restore) = session.split_at(1);
    let (mut lab, mut reader) = (installed(), Reader::new(&[]));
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
    follow(&mut Lab::up(1, 1, &[]), include_str!("../../../docs/troubleshoot.md"), "# Troubleshoot");
}

#[test]
#[ignore = "needs root"]
fn kubernetes() {
    let mut lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    lab.docker("m1", "tag busybox:test busybox:1.37").expect("the image has another name");
    Archive::of(&["nginx:1.27", "nginx:1.28"]).expect("the stand-ins are unpacked").load(&lab);
    let session = blocks(include_str!("../../../docs/kubernetes.md"), "## Tutorial");
    Reader::new(&[("kubectl", kubectl_program())]).follow(&mut lab, &session);
    eventually("nothing runs any longer", || {
        let services = lab.docker("m1", "service ls -q")?;
        ensure!(services.is_empty(), "{services}");
        Ok(())
    });
}
