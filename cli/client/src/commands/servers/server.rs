//! One server: what it has, and the steps that change it (`server.sh`).

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use skep_docker_json::types::swarm::SwarmInfo;
use skep_docker_json::types::system::SystemInfo;
use skep_proto::model::node::{OLDEST_KERNEL, kernel_version};
use skep_proto::text::printable;
use tokio::io::AsyncWriteExt;

use super::programs::{NAMES, Sources};
use super::wait_until;
use crate::client::ssh::{Destination, Remote};
use crate::client::{Client, Endpoint, parse};

const SCRIPT: &str = include_str!("server.sh");
const UNIT: &str = include_str!("../../../../../deploy/systemd/skep.service");
/// Runs its arguments as root. sudo drops the environment.
const AS_ROOT: &str = r#"[ "$(id -u)" = 0 ] || set -- sudo -n env "SSH_CONNECTION=$SSH_CONNECTION" "$@"; exec "$@""#;
/// For the programs and the cluster's state.
const LEAST_FREE_KIB: u64 = 1 << 20;
/// Certificates are not valid before their time.
const MAX_CLOCK_OFFSET: i64 = 120;

pub struct Server {
    pub destination: Destination,
    pub facts: Facts,
    /// Seconds that its clock is ahead of this machine's.
    clock_offset: i64,
}

/// The lines that a step has printed.
pub struct Facts(BTreeMap<String, String>);

impl Facts {
    pub fn read(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Self(pairs.map(|(key, value)| (key.to_owned(), printable(value.trim()).to_string())).collect())
    }

    pub fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// `None` while no daemon answers.
    pub fn swarm(&self) -> Option<SwarmInfo> {
        parse::<SystemInfo>(self.get("info").as_bytes()).ok().map(|info| info.swarm)
    }

    /// Whether systemd runs its daemon, which does not answer.
    pub fn is_silent(&self) -> bool {
        !["", "inactive", "failed"].contains(&self.get("state")) && self.swarm().is_none()
    }

    /// Whether the daemon may be on its way back, as an interrupted command leaves it.
    fn is_restarting(&self) -> bool {
        self.is_silent()
            || self.get("state") == "deactivating"
            || self.swarm().is_some_and(|swarm| swarm.local_node_state == "pending")
    }
}

impl Server {
    pub async fn inspect(destination: &Destination) -> anyhow::Result<Self> {
        let server = Self::look(destination).await?;
        if !server.facts.is_restarting() {
            return Ok(server);
        }
        server.report("waiting for its daemon");
        let is_back = wait_until(async || {
            ensure!(!server.status().await?.is_restarting(), "it is not back");
            Ok(())
        });
        // The caller names a daemon that stays away.
        if is_back.await.is_ok() { Self::look(destination).await } else { Ok(server) }
    }

    async fn look(destination: &Destination) -> anyhow::Result<Self> {
        let before = jiff::Timestamp::now().as_second();
        let facts = Facts::read(&run(destination, &["inspect"], &[]).await?);
        let time: i64 = facts.get("time").parse().context("its shell does not run commands")?;
        let clock_offset = time - time.clamp(before, jiff::Timestamp::now().as_second().max(before));
        Ok(Self { destination: destination.clone(), facts, clock_offset })
    }

    pub fn hostname(&self) -> &str {
        self.facts.get("hostname")
    }

    /// The id of its node, if it is in a cluster.
    pub fn node(&self) -> Option<String> {
        self.facts.swarm().map(|swarm| swarm.node_id).filter(|id| !id.is_empty())
    }

    /// The same as of now; empty outside a cluster.
    pub async fn node_id(&self) -> anyhow::Result<String> {
        Ok(self.client().get::<SystemInfo>("/info").await?.swarm.node_id)
    }

    /// The address at which it got the connection of ssh, unless that came through a tunnel.
    pub fn address(&self) -> Option<IpAddr> {
        self.facts.get("connection").split(' ').nth(2)?.parse().ok().filter(|address: &IpAddr| !address.is_loopback())
    }

    pub fn listens_on(&self, port: u16) -> bool {
        self.facts.get("listening").split(' ').any(|socket| socket.ends_with(&format!(":{port:04X}")))
    }

    /// Why skep cannot run there.
    pub fn obstacles(&self, sources: &Sources) -> Vec<String> {
        let fact = |key| self.facts.get(key);
        if fact("system") != "Linux" {
            return vec![format!("it runs {}, and skep needs Linux", fact("system"))];
        }
        let is_full = fact("free").parse().is_ok_and(|free: u64| free < LEAST_FREE_KIB);
        let (major, minor) = OLDEST_KERNEL;
        let checks = [
            (
                kernel_version(fact("kernel")).is_some_and(|version| version < OLDEST_KERNEL),
                format!("it runs Linux {}, and containers need {major}.{minor}", fact("kernel")),
            ),
            (fact("systemd").is_empty(), "it has no systemd: install skep by hand (docs/start/install.md)".to_owned()),
            (fact("libc").is_empty(), "it has no glibc".to_owned()),
            (!fact("missing").is_empty(), format!("its kernel lacks the modules {}", fact("missing"))),
            // An interrupted upgrade is continued also if its programs do not start: the next ones may.
            (
                self.facts.is_silent() && fact("record").is_empty(),
                "its daemon does not answer: see journalctl -u skep".to_owned(),
            ),
            (is_full, "it has less than 1 GiB free in /var/lib".to_owned()),
            (
                self.clock_offset.abs() > MAX_CLOCK_OFFSET,
                format!("its clock differs by {} s from this machine's: timedatectl set-ntp true", self.clock_offset),
            ),
        ];
        let failed = checks.into_iter().filter(|(fails, _)| *fails).map(|(_, text)| text);
        failed.chain(sources.of(fact("machine")).err().map(|error| error.to_string())).collect()
    }

    /// Whether its daemon runs the programs.
    pub fn is_current(&self, sources: &Sources) -> bool {
        self.has_sums("programs", sources)
    }

    /// Whether the programs are installed, whatever its daemon runs.
    pub fn has_installed(&self, sources: &Sources) -> bool {
        self.has_sums("files", sources)
    }

    fn has_sums(&self, fact: &str, sources: &Sources) -> bool {
        let programs = sources.of(self.facts.get("machine"));
        programs.is_ok_and(|[skep, shim]| self.facts.get(fact) == format!("{} {}", skep.sum, shim.sum))
    }

    /// Copies the programs there without using them yet. Fails if they do not run there.
    pub async fn send(&self, sources: &Sources) -> anyhow::Result<()> {
        if self.has_sums("received", sources) {
            return Ok(());
        }
        self.report("copying the programs");
        for (name, program) in NAMES.iter().zip(sources.of(self.facts.get("machine"))?) {
            run(&self.destination, &["receive", name, &program.sum], &program.bytes).await?;
        }
        Ok(())
    }

    /// Starts the daemon with the programs that were sent, and returns when its socket answers.
    pub async fn activate(&self) -> anyhow::Result<()> {
        self.report("starting the daemon");
        run(&self.destination, &["activate"], UNIT.as_bytes()).await.map(drop)
    }

    /// Returns to the programs from before [`Self::activate`].
    pub async fn undo(&self) -> anyhow::Result<()> {
        self.report("returning to the earlier programs");
        run(&self.destination, &["undo"], &[]).await.map(drop)
    }

    /// Deletes those programs, and the record of an upgrade.
    pub async fn confirm(&self) -> anyhow::Result<()> {
        run(&self.destination, &["confirm"], &[]).await.map(drop)
    }

    pub async fn keep_record(&self, record: &[u8]) -> anyhow::Result<()> {
        run(&self.destination, &["record", &record.len().to_string()], record).await.map(drop)
    }

    /// Stops the daemon alone: containers keep running.
    pub async fn stop(&self) -> anyhow::Result<()> {
        self.report("stopping the daemon");
        run(&self.destination, &["stop"], &[]).await.map(drop)
    }

    /// Installs the programs that were sent.
    pub async fn replace(&self) -> anyhow::Result<()> {
        self.report("replacing the programs");
        run(&self.destination, &["replace"], &[]).await.map(drop)
    }

    pub async fn start(&self) -> anyhow::Result<()> {
        self.report("starting the daemon");
        run(&self.destination, &["start"], &[]).await.map(drop)
    }

    /// Lets its user reach the daemon by `ssh://`.
    pub async fn admit(&self) -> anyhow::Result<()> {
        run(&self.destination, &["admit"], &[]).await?;
        if !self.facts.get("outsider").is_empty() {
            self.destination.end_shared_login().await;
        }
        Ok(())
    }

    pub async fn configure(&self, key: &str, value: &str) -> anyhow::Result<()> {
        run(&self.destination, &["configure", key, value], &[]).await.map(drop)
    }

    pub async fn open_ports(&self, interface: &str, ports: &[&str]) -> anyhow::Result<()> {
        let said = run(&self.destination, &[&["open_ports", interface], ports].concat(), &[]).await?;
        if !Facts::read(&said).get("unsaved").is_empty() {
            self.report("warning: the new rules of iptables end with a reboot: add them to what loads its firewall");
        }
        Ok(())
    }

    /// The present facts about its daemon.
    pub async fn status(&self) -> anyhow::Result<Facts> {
        Ok(Facts::read(&run(&self.destination, &["status"], &[]).await?))
    }

    /// Secrets such as join tokens travel in requests, and so are in no list of processes.
    pub fn client(&self) -> Client {
        Client::of(Endpoint::Ssh(step(&self.destination, &["skep", "system", "dial-stdio"])))
    }

    pub fn report(&self, progress: &str) {
        eprintln!("{}: {progress}", self.destination);
    }
}

fn step(destination: &Destination, words: &[&str]) -> Remote {
    let all = ["sh", "-c", AS_ROOT, "sh", "sh", "-c", SCRIPT, "skep"].iter().chain(words);
    Remote::new(destination.clone(), all.map(|word| (*word).to_owned()).collect())
}

/// Runs a step, and returns its output.
pub async fn run(destination: &Destination, words: &[&str], input: &[u8]) -> anyhow::Result<String> {
    let mut ssh = step(destination, words).spawn()?;
    let mut pipe = ssh.stdin.take().context("ssh has no pipes")?;
    // A step that ends early says why.
    let (_, output) = tokio::join!(async move { pipe.write_all(input).await }, ssh.wait_with_output());
    let output = output.context("running ssh")?;
    let said = String::from_utf8_lossy(&output.stderr);
    let advice =
        if said.contains("sudo") { " (log in as root, or as a user whose sudo needs no password)" } else { "" };
    ensure!(output.status.success(), "{}{advice}", if said.is_empty() { "the connection ended" } else { said.trim() });
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(unit: &str, node: Option<&str>) -> Facts {
        let info = node.map(|state| {
            let swarm = SwarmInfo { local_node_state: state.into(), ..SwarmInfo::default() };
            serde_json::to_string(&SystemInfo { swarm, ..SystemInfo::default() }).unwrap()
        });
        Facts::read(&format!("state={unit}\ninfo={}\n", info.unwrap_or_default()))
    }

    #[test]
    fn only_a_daemon_on_its_way_back_is_waited_for() {
        let waited =
            [("activating", None), ("active", None), ("active", Some("pending")), ("deactivating", Some("active"))];
        for (unit, node) in waited {
            assert!(facts(unit, node).is_restarting(), "{unit} {node:?}");
        }
        for (unit, node) in [("", None), ("inactive", None), ("active", Some("active")), ("active", Some("locked"))] {
            assert!(!facts(unit, node).is_restarting(), "{unit} {node:?}");
        }
    }
}
