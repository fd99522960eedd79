//! Knot DNS as the primary name server of `example.com`, which takes updates that are signed with [`KEY`].

use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Command};

use anyhow::ensure;
use tempfile::TempDir;

use crate::{Lab, eventually};

/// In the format of `nsupdate -y`.
pub const KEY: &str = "hmac-sha256:acme:c2tlcCBzaWducyB1cGRhdGVzIHdpdGggdGhpcyBrZXk=";

/// It is stopped when this value is dropped.
pub struct Knot {
    /// With the port.
    pub address: String,
    process: Child,
    dir: TempDir,
}

impl Knot {
    /// `None` where the scripts could not get it.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(lab: &Lab) -> Option<Self> {
        let program = skep_test_support::missing::optional("KNOTD")?;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let free = || TcpListener::bind((lab.gateway(), 0)).and_then(|port| port.local_addr()).expect("it is ours");
        let address = std::iter::repeat_with(free).find(|port| UdpSocket::bind(port).is_ok()).expect("it is endless");
        let path = dir.path().display();
        let ip = address.ip();
        let port = address.port();
        let secret = KEY.rsplit(':').next().unwrap_or_default();
        let config = format!(
            "server:\n  rundir: {path}\n  listen: {ip}@{port}\n  udp-workers: 1\n  tcp-workers: 1\n\
             database:\n  storage: {path}\n\
             log:\n  - target: stderr\n    any: info\n\
             key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {secret}\n\
             acl:\n  - id: txt\n    key: acme\n    action: update\n    update-type: [TXT, A, AAAA]\n\
             zone:\n  - domain: example.com\n    file: {path}/zone\n    acl: txt\n"
        );
        let zone = format!("$TTL 60\n@ SOA ns admin 1 3600 600 86400 60\n@ NS ns\nns A {ip}\nold A 192.0.2.1\n");
        for (name, text) in [("knot.conf", config), ("zone", zone)] {
            std::fs::write(dir.path().join(name), text).expect("the directory is ours");
        }
        let log = File::create(dir.path().join("log")).expect("the directory is ours");
        let process = Command::new(program).args(["-c", "knot.conf"]).current_dir(&dir).stderr(log).spawn();
        let this = Self { address: address.to_string(), process: process.expect("it starts"), dir };
        eventually("Knot has its zone", || {
            let log = std::fs::read_to_string(this.dir.path().join("log"))?;
            ensure!(log.contains("server started") && log.contains("loaded, serial"), "{log}");
            Ok(())
        });
        Some(this)
    }

    /// The zone's file, which it writes after each update.
    pub fn zone(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("zone")).unwrap_or_default()
    }
}

impl Drop for Knot {
    fn drop(&mut self) {
        // It may have ended already.
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
