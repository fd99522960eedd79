//! Pebble, the ACME authority that Let's Encrypt makes for tests, as the authority of a lab.

use std::fs::File;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command};

use serde_json::json;
use tempfile::TempDir;

use crate::{Lab, eventually, run};

/// It is stopped when this value is dropped.
pub struct Pebble {
    processes: [Child; 2],
    dir: TempDir,
    /// Where its name server takes changes.
    names: String,
    management: String,
}

impl Pebble {
    /// All names resolve to `node`, and certificates last `seconds`. `None` where the scripts could not get it.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start(lab: &Lab, node: &str, seconds: u64) -> Option<Self> {
        Self::start_with_name_server(lab, node, seconds, None)
    }

    /// It asks `name_server` in place of its own.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start_with_name_server(lab: &Lab, node: &str, seconds: u64, name_server: Option<&str>) -> Option<Self> {
        let programs = skep_test_support::missing::optional("PEBBLE")?;
        let dir = crate::shared_folder();
        let write = |name: &str, text: String| std::fs::write(dir.path().join(name), text).expect("it is ours");
        let free = [(); 4].map(|()| TcpListener::bind((lab.gateway(), 0)).expect("it is an address of this machine"));
        let [acme, management, dns, names] = free.map(|port| port.local_addr().expect("it is bound").to_string());
        let own = rcgen::generate_simple_self_signed([lab.gateway()]).expect("a key can be made");
        write("own.pem", own.cert.pem());
        write("own.key", own.signing_key.serialize_pem());
        let config = json!({"listenAddress": acme, "managementListenAddress": management, "certificate": "own.pem",
            "privateKey": "own.key", "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": seconds});
        write("config.json", json!({"pebble": config}).to_string());

        let start = |program: &str, arguments: &str| {
            let log = File::create(dir.path().join(format!("{program}.log"))).expect("the directory is ours");
            let mut command = Command::new(programs.join(program));
            command.args(arguments.split(' ')).current_dir(&dir).env_clear();
            command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
            command.stderr(log.try_clone().expect("it is open")).stdout(log).spawn().expect("it starts")
        };
        let only_dns = format!("-http01= -https01= -tlsalpn01= -defaultIPv6= -defaultIPv4 {}", lab.address(node));
        let processes = [
            start("pebble-challtestsrv", &format!("-dns01 {dns} -management {names} {only_dns}")),
            start("pebble", &format!("-config config.json -strict -dnsserver {}", name_server.unwrap_or(&dns))),
        ];
        let this = Self { processes, dir, names, management: management.clone() };
        let root = format!("https://{management}/roots/0");
        eventually("Pebble has its root", || this.curl(&["--cacert", "own.pem", "-o", "root.pem", &root]));
        let own = this.dir.path().join("own.pem");
        lab.skep("m1", &format!("gateway update --acme-directory https://{acme}/dir --acme-root {}", own.display()))
            .expect("the settings are valid");
        Some(this)
    }

    /// The file with the root of the certificates that it issues.
    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root.pem")
    }

    /// # Panics
    /// When the name server does not answer.
    pub fn resolve(&self, host: &str, address: &str) {
        let record = json!({"host": host, "addresses": [address]}).to_string();
        for change in ["clear-a", "add-a"] {
            eventually("the name changes", || self.curl(&["-d", &record, &format!("http://{}/{change}", self.names)]));
        }
    }

    /// `Valid` or `Revoked`, for the certificate with this serial number.
    ///
    /// # Errors
    /// If it has issued none.
    pub fn status(&self, serial: &str) -> anyhow::Result<String> {
        let url = format!("https://{}/cert-status-by-serial/{}", self.management, serial.trim().replace(':', ""));
        let answer = Command::new("curl").args(["-sk", "--noproxy", "*", &url]).output()?.stdout;
        Ok(serde_json::from_slice::<serde_json::Value>(&answer)?["Status"].as_str().unwrap_or_default().to_owned())
    }

    /// How often its log has this text.
    pub fn count(&self, text: &str) -> usize {
        std::fs::read_to_string(self.dir.path().join("pebble.log")).unwrap_or_default().matches(text).count()
    }

    fn curl(&self, arguments: &[&str]) -> anyhow::Result<()> {
        run(Command::new("curl").args(["-q", "-fsS", "--noproxy", "*"]).args(arguments).current_dir(&self.dir))
            .map(drop)
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended already.
            _ = process.kill();
            _ = process.wait();
        }
    }
}
