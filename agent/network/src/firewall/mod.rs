//! Opens the host's firewalls for the traffic of containers: iptables with rules of Docker, ufw or an administrator,
//! and firewalld.
//!
//! A packet must be accepted by every base chain at its hook, so other tables may drop what ours accept. This module
//! adds rules to each kind of firewall in its own way. [`iptables`] decides, and this file runs the programs. If a
//! firewall is reloaded and loses our rules, the watch adds them again.

mod iptables;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::{Command, Output, Stdio};

use self::iptables::{Filter, SkepRules};
use crate::config::LinkNames;
use crate::nft;
use crate::sys::netns::Netns;

/// Families of tables (`NFPROTO_*`).
const INET: u8 = 1;
const IPV4: u8 = 2;
const IPV6: u8 = 10;
/// Timeout in seconds: iptables waits for other programs that change rules, and busctl for a reply.
const LOCK_TIMEOUT: &str = "5";
/// firewalld's zone whose traffic is accepted.
const ZONE: &str = "trusted";

/// A filter table of iptables, either in nf_tables or in the kernel's older tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Xtables {
    Nft4,
    Nft6,
    Legacy4,
    Legacy6,
}

impl Xtables {
    /// Programs that manage it, the most specific first.
    fn programs(self) -> [&'static str; 2] {
        match self {
            Self::Nft4 => ["iptables-nft", "iptables"],
            Self::Nft6 => ["ip6tables-nft", "ip6tables"],
            Self::Legacy4 => ["iptables-legacy", "iptables"],
            Self::Legacy6 => ["ip6tables-legacy", "ip6tables"],
        }
    }
}

/// The state of our rules in the host's firewalls.
#[derive(Debug, Default)]
pub struct Firewalls {
    settled: BTreeMap<Xtables, Settled>,
    /// The gateway's TCP ports, and those that we have opened in firewalld.
    pub ports: Vec<u16>,
    opened: Vec<u16>,
    /// The last logged failure.
    failure: Option<String>,
}

/// The last desired rules of a table, and the form in which the table listed them: iptables rewrites rules.
#[derive(Debug)]
struct Settled {
    wanted: SkepRules,
    shown: SkepRules,
}

impl Firewalls {
    /// Allows the traffic of links with these names and of the additional links in `own`. Does nothing if it is allowed
    /// already.
    pub fn allow(&mut self, netns: &Netns, names: &LinkNames, own: &[String]) {
        let failure = self.update(netns, names, own, true).err();
        if failure.is_some() && failure != self.failure {
            tracing::warn!(
                reason = failure,
                "containers may have no network: cannot add rules for them to the host's firewall"
            );
        }
        self.failure = failure;
    }

    /// Removes all our rules.
    pub fn clear(&mut self, netns: &Netns, names: &LinkNames, own: &[String]) {
        if let Err(reason) = self.update(netns, names, own, false) {
            tracing::warn!(reason, "cannot remove our rules from the host's firewall");
        }
    }

    /// Reason why the last attempt failed.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn update(&mut self, netns: &Netns, names: &LinkNames, own: &[String], open: bool) -> Result<(), String> {
        let tables = nft::foreign_tables::tables(netns).unwrap_or_default();
        let has = |family: u8, name: &str| tables.iter().any(|table| *table == (family, name.to_owned()));
        let mut result = Ok(());
        for table in xtables(netns, &tables) {
            result = result.and(self.update_xtables(netns, names, own, table, open));
        }
        if has(INET, "firewalld") || has(IPV4, "firewalld") {
            for link in std::iter::once(&names.all()).chain(own) {
                result = result.and(update_firewalld(netns, link, open));
            }
            result = result.and(self.update_firewalld_ports(netns, open));
        }
        result
    }

    /// In the default zone. A port that the administrator has opened is never closed.
    fn update_firewalld_ports(&mut self, netns: &Netns, open: bool) -> Result<(), String> {
        let wanted = if open { &self.ports[..] } else { &[] };
        for port in self.opened.extract_if(.., |port| !wanted.contains(port)) {
            call_firewalld(netns, &["removePort", "sss", "", &port.to_string(), "tcp"])?;
        }
        for port in wanted {
            if call_firewalld(netns, &["queryPort", "sss", "", &port.to_string(), "tcp"])? != "b true" {
                call_firewalld(netns, &["addPort", "sssi", "", &port.to_string(), "tcp", "0"])?;
                self.opened.extend(Some(port).filter(|port| !self.opened.contains(port)));
            }
        }
        Ok(())
    }

    fn update_xtables(
        &mut self,
        netns: &Netns,
        names: &LinkNames,
        own: &[String],
        table: Xtables,
        open: bool,
    ) -> Result<(), String> {
        let read = || list(netns, table).map(|text| Filter::parse(&text));
        let filter = read()?;
        let wanted = if open { filter.wanted(names, own).with_ports(&self.ports) } else { SkepRules::default() };
        let there = filter.skep_rules();
        let is_settled = match self.settled.get(&table) {
            Some(settled) => settled.wanted == wanted && settled.shown == there,
            None => there == wanted,
        };
        if is_settled {
            return Ok(());
        }
        restore(netns, table, &filter.script(&wanted))?;
        let shown = read()?.skep_rules();
        if !shown.is_placed_as(&wanted) {
            // Another program is changing rules at the same time; the watch notices and tries again.
            self.settled.remove(&table);
            return Ok(());
        }
        tracing::info!(?table, open = !wanted.is_empty(), "updated the rules for containers in the host's firewall");
        self.settled.insert(table, Settled { wanted, shown });
        Ok(())
    }
}

/// Those of the protocols with ports that iptables closes to other hosts. A table that cannot be read closes none.
pub fn closed_ports<'a>(netns: &Netns, is_ipv6: bool, ports: &[(&'a str, u16)]) -> Vec<(&'a str, u16)> {
    let mut tables = xtables(netns, &nft::foreign_tables::tables(netns).unwrap_or_default());
    tables.retain(|table| matches!(table, Xtables::Nft6 | Xtables::Legacy6) == is_ipv6);
    let listed = tables.into_iter().filter_map(|table| list(netns, table).ok());
    let filters: Vec<Filter> = listed.map(|text| Filter::parse(&text)).collect();
    let is_closed = |(protocol, port): &(&str, u16)| filters.iter().any(|filter| filter.closes(protocol, *port));
    ports.iter().copied().filter(is_closed).collect()
}

/// The filter tables that exist. `tables` are the families and names of those in nf_tables.
fn xtables(netns: &Netns, tables: &[(u8, String)]) -> Vec<Xtables> {
    let has = |family: u8| tables.contains(&(family, "filter".to_owned()));
    let legacy = |ip: &str| {
        let path = format!("/proc/thread-self/net/{ip}_tables_names");
        let read = netns.enter(|| std::fs::read_to_string(path)).flatten();
        read.is_ok_and(|tables| tables.lines().any(|table| table == "filter"))
    };
    let there = [
        (Xtables::Nft4, has(IPV4)),
        (Xtables::Nft6, has(IPV6)),
        (Xtables::Legacy4, legacy("ip")),
        (Xtables::Legacy6, legacy("ip6")),
    ];
    there.into_iter().filter(|(_, there)| *there).map(|(table, _)| table).collect()
}

fn list(netns: &Netns, table: Xtables) -> Result<String, String> {
    let output = run(netns, &table.programs(), &["-w", LOCK_TIMEOUT, "-S"], "")?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn restore(netns: &Netns, table: Xtables, script: &str) -> Result<(), String> {
    let programs = table.programs().map(|program| format!("{program}-restore"));
    let programs = [programs[0].as_str(), programs[1].as_str()];
    run(netns, &programs, &["-w", LOCK_TIMEOUT, "--noflush"], script).map(drop)
}

/// Adds a link, or all links with a prefix, to firewalld's trusted zone, or removes it. Only in the runtime
/// configuration, so that nothing remains on a host where skep is no longer used.
fn update_firewalld(netns: &Netns, link: &str, open: bool) -> Result<(), String> {
    let call = |method: &str| call_firewalld(netns, &[method, "ss", ZONE, link]);
    let is_there = call("queryInterface")? == "b true";
    if is_there == open {
        return Ok(());
    }
    call(if open { "addInterface" } else { "removeInterface" })?;
    tracing::info!(zone = ZONE, open, "updated the containers' links in firewalld");
    Ok(())
}

/// `call` is a method of firewalld's zones, its signature and its arguments.
fn call_firewalld(netns: &Netns, call: &[&str]) -> Result<String, String> {
    let path = "/org/fedoraproject/FirewallD1";
    let interface = "org.fedoraproject.FirewallD1.zone";
    let timeout = format!("--timeout={LOCK_TIMEOUT}");
    let arguments = [&[&timeout, "call", "org.fedoraproject.FirewallD1", path, interface], call].concat();
    run(netns, &["busctl"], &arguments, "").map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs the first of the programs that exists, in the namespace.
fn run(netns: &Netns, programs: &[&str], arguments: &[&str], input: &str) -> Result<Output, String> {
    let mut missing = String::new();
    for program in programs {
        match netns.enter(|| started(program, arguments, input)).flatten() {
            Ok(output) if output.status.success() => return Ok(output),
            Ok(output) => {
                let text = String::from_utf8_lossy(&output.stderr);
                return Err(format!("{program} says: {}", text.trim().lines().next().unwrap_or("nothing, and fails")));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing = format!("{program} is not installed"),
            Err(error) => return Err(format!("{program} cannot be run: {error}")),
        }
    }
    Err(missing)
}

fn started(program: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program may exit without reading everything; its exit status tells whether it failed.
        let _ = stdin.write_all(input.as_bytes());
    }
    child.wait_with_output()
}
