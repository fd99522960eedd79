//! The dashboard's certificate, which a manager issues for itself with the cluster's authority.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rustls::ServerConfig;
use skep_control::Swarm;
use skep_manager::ca::web;
use skep_proto::ControlError;
use skep_proto::model::{Cluster, Timestamp};

use crate::node::now;
use crate::swarm::addresses;

/// Between two looks at the host's names and addresses: with many containers a list of them takes milliseconds.
const RECHECK: Duration = Duration::from_secs(10);

/// Issues the certificate when a browser needs it: again when the host has other addresses, the cluster has another root,
/// or half of its life has passed.
pub struct ClusterCertificate {
    swarm: Arc<dyn Swarm>,
    names: Box<dyn Fn() -> BTreeSet<String> + Send + Sync>,
    issued: Mutex<Option<Issued>>,
}

struct Issued {
    config: Arc<ServerConfig>,
    names: BTreeSet<String>,
    /// The cluster's roots at that time, PEM.
    roots: String,
    renew_at: Timestamp,
    checked_at: Timestamp,
}

impl Issued {
    /// Whether the certificate has the host's present names. They are looked up now and then only.
    fn has_names(&mut self, now: Timestamp, names: impl FnOnce() -> BTreeSet<String>) -> bool {
        if now < self.checked_at.after(RECHECK) {
            return true;
        }
        self.checked_at = now;
        self.names == names()
    }
}

impl ClusterCertificate {
    /// For the names and addresses of the host, and those that the operator has `added`.
    pub fn new(swarm: Arc<dyn Swarm>, added: Vec<String>) -> Self {
        Self::with_names(swarm.clone(), move || names(&*swarm, &added))
    }

    pub fn with_names(swarm: Arc<dyn Swarm>, names: impl Fn() -> BTreeSet<String> + Send + Sync + 'static) -> Self {
        Self { swarm, names: Box::new(names), issued: Mutex::default() }
    }

    /// The settings for the next connection.
    ///
    /// # Errors
    /// When this node is no manager, or the certificate cannot be issued.
    pub fn current(&self) -> io::Result<Arc<ServerConfig>> {
        let control = self.swarm.control().map_err(io::Error::other)?;
        let cluster = control.state().cluster().ok_or_else(|| io::Error::other(ControlError::NotInSwarm))?;
        let now = now();
        let roots = cluster.trusted_roots();
        let mut issued = self.issued.lock();
        if let Some(issued) = issued.as_mut()
            && issued.roots == roots
            && now < issued.renew_at
            && issued.has_names(now, &self.names)
        {
            return Ok(issued.config.clone());
        }
        let new = issue(&cluster, roots, (self.names)(), now).map_err(io::Error::other)?;
        Ok(issued.insert(new).config.clone())
    }
}

fn names(swarm: &dyn Swarm, added: &[String]) -> BTreeSet<String> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let resolver = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let advertised = swarm.status().address;
    let ips = addresses::for_other_machines().into_iter().chain(advertised).map(|ip| ip.to_string());
    host_names(&host, &resolver).into_iter().chain(ips).chain(added.iter().cloned()).collect()
}

fn issue(cluster: &Cluster, roots: String, names: BTreeSet<String>, now: Timestamp) -> anyhow::Result<Issued> {
    let list: Vec<String> = names.iter().cloned().collect();
    let certificate = web::issue(cluster, &list, now, rand::rng().random())?;
    let config = Arc::new(skep_identity::web_server_config(certificate.chain, certificate.key)?);
    tracing::info!(names = list.join(" "), "issued a certificate for a server of this manager");
    Ok(Issued { config, names, roots, renew_at: certificate.renew_at, checked_at: now })
}

/// The names by which people reach a host: its own, that of multicast DNS (RFC 6762), and those in the search domains of
/// its resolver (resolv.conf(5)); and this machine's names for itself.
fn host_names(host: &str, resolver: &str) -> Vec<String> {
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].map(|ip| ip.to_string());
    let mut names = vec!["localhost".to_owned()];
    names.extend(loopback);
    let host = host.to_lowercase();
    let short = host.split('.').next().unwrap_or_default();
    if is_host_name(short) {
        let search = resolver.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            matches!(words.next(), Some("search" | "domain")).then_some(words)
        });
        let domains = search.flatten().map(|domain| domain.trim_matches('.').to_lowercase());
        names.extend(domains.chain(["local".to_owned()]).map(|domain| format!("{short}.{domain}")));
        names.extend([short.to_owned(), host.clone()]);
    }
    names.retain(|name| name.parse::<IpAddr>().is_ok() || is_host_name(name));
    names
}

/// Whether a certificate can have the name (RFC 1123, section 2.1).
pub fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let fits = (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-');
        fits && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_known_by_its_short_and_its_full_names() {
        let resolver = "nameserver 192.0.2.53\nsearch lan. corp.example\n";
        let all = ["localhost", "127.0.0.1", "::1", "m1.lan", "m1.corp.example", "m1.local", "m1", "m1.example.org"];
        assert_eq!(host_names("M1.example.org", resolver), all);
        assert_eq!(host_names("my_host", "search ."), ["localhost", "127.0.0.1", "::1"]);
    }
}
