//! Content of `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf` in containers. Pure but for [`NodeEtc::read`].

use std::net::{IpAddr, Ipv6Addr};

use skep_engine::containers::EtcContents;
use skep_proto::model::container::{ContainerSpec, DnsConfig, HOST_GATEWAY};
use skep_proto::model::engine::Container;

use super::network::Sandbox;

/// The node's own files, for containers that use its network or none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeEtc {
    pub hosts: String,
    pub resolv_conf: String,
}

impl NodeEtc {
    /// A file that does not exist is empty.
    pub async fn read() -> Self {
        let read = async |path| tokio::fs::read_to_string(path).await.unwrap_or_default();
        Self { hosts: read("/etc/hosts").await, resolv_conf: read("/etc/resolv.conf").await }
    }
}

/// The operator's lines of `/etc/hosts` with [`HOST_GATEWAY`] replaced by the node's addresses, one line for each.
pub fn with_gateway(extra: &[String], gateways: &[IpAddr]) -> Vec<String> {
    let resolve = |line: &String| match line.strip_prefix(HOST_GATEWAY).filter(|names| names.starts_with(' ')) {
        Some(names) => gateways.iter().map(|gateway| format!("{gateway}{names}")).collect(),
        None => vec![line.clone()],
    };
    extra.iter().flat_map(resolve).collect()
}

/// The container's names in `/etc/hosts`: with a domain, the complete one and the short one.
pub fn own_names(container: &Container) -> String {
    let hostname = &container.process.hostname;
    let domain = &container.config.isolation.domainname;
    names(hostname, domain)
}

fn names(hostname: &str, domain: &str) -> String {
    let complete = if domain.is_empty() { hostname.to_owned() } else { format!("{hostname}.{domain}") };
    match complete.split_once('.') {
        Some((short, _)) => format!("{complete} {short}"),
        None => complete,
    }
}

/// Whether the container turns IPv6 off for all its links.
pub fn disables_ipv6(spec: &ContainerSpec) -> bool {
    spec.sysctls.get("net.ipv6.conf.all.disable_ipv6").is_some_and(|value| value.trim() != "0")
}

/// Removes the lines with IPv6 addresses from `/etc/hosts`.
pub fn without_ipv6(contents: EtcContents) -> EtcContents {
    let is_ipv6 = |line: &str| line.split_whitespace().next().is_some_and(|word| word.parse::<Ipv6Addr>().is_ok());
    EtcContents { hosts: contents.hosts.split_inclusive('\n').filter(|line| !is_ipv6(line)).collect(), ..contents }
}

/// The files of a container in a sandbox. `names` are those of [`own_names`].
pub fn of_sandbox(hostname: &str, names: &str, extra: &[String], sandbox: &Sandbox) -> EtcContents {
    let addresses: Vec<IpAddr> = sandbox.own_addresses().collect();
    EtcContents {
        hostname: format!("{hostname}\n"),
        hosts: hosts(names, extra, &addresses),
        resolv_conf: sandbox.resolv_conf.clone(),
    }
}

/// The files of a container without a network.
pub fn of_nothing(hostname: &str, extra: &[String], dns: &DnsConfig, node: &NodeEtc) -> EtcContents {
    EtcContents {
        hostname: format!("{hostname}\n"),
        hosts: hosts(hostname, extra, &[]),
        resolv_conf: resolv_conf(&node.resolv_conf, dns),
    }
}

/// The files of a container on the node's own network: the node's, with the operator's additions.
pub fn of_host(hostname: &str, extra: &[String], dns: &DnsConfig, node: &NodeEtc) -> EtcContents {
    let mut hosts = node.hosts.clone();
    if !hosts.is_empty() && !hosts.ends_with('\n') {
        hosts.push('\n');
    }
    push_extra(&mut hosts, extra);
    EtcContents { hostname: format!("{hostname}\n"), hosts, resolv_conf: resolv_conf(&node.resolv_conf, dns) }
}

/// `/etc/hosts` as Docker writes it: local names, the operator's lines (`IP NAME…`), then the container itself.
fn hosts(hostname: &str, extra: &[String], addresses: &[IpAddr]) -> String {
    let mut text = String::from(
        "127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::\tip6-localnet\n\
         ff00::\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\n\
         ff02::2\tip6-allrouters\n",
    );
    push_extra(&mut text, extra);
    for address in addresses {
        text.push_str(&format!("{address}\t{hostname}\n"));
    }
    text
}

/// `/etc/hosts` after the container's own addresses changed: without the lines of removed addresses, with lines for new
/// ones.
pub fn move_hosts(text: &str, names: &str, before: &[IpAddr], after: &[IpAddr]) -> String {
    let line = |address: &IpAddr| format!("{address}\t{names}");
    let gone: Vec<String> = before.iter().filter(|address| !after.contains(address)).map(line).collect();
    let new = after.iter().filter(|address| !before.contains(address)).map(line);
    let kept = text.lines().filter(|old| !gone.iter().any(|gone| gone == old)).map(str::to_owned);
    kept.chain(new).map(|line| line + "\n").collect()
}

fn push_extra(text: &mut String, extra: &[String]) {
    for line in extra {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [address, names @ ..] = &words[..] {
            let separator = if line.contains('\t') { "\t" } else { " " };
            text.push_str(&format!("{address}\t{}\n", names.join(separator)));
        }
    }
}

/// The node's `/etc/resolv.conf`, in which each kind of line is replaced by the container's settings of that kind.
fn resolv_conf(node: &str, dns: &DnsConfig) -> String {
    let replaced = [
        ("nameserver", !dns.nameservers.is_empty()),
        ("search", !dns.search.is_empty()),
        // The older word for one search domain.
        ("domain", !dns.search.is_empty()),
        ("options", !dns.options.is_empty()),
    ];
    let mut text = String::new();
    for line in node.lines() {
        let word = line.split_whitespace().next().unwrap_or_default();
        if !replaced.iter().any(|(key, is_replaced)| *is_replaced && *key == word) {
            text.push_str(line);
            text.push('\n');
        }
    }
    for server in &dns.nameservers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    for (key, values) in [("search", &dns.search), ("options", &dns.options)] {
        if !values.is_empty() {
            text.push_str(&format!("{key} {}\n", values.join(" ")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use skep_proto::model::{ContainerId, TaskId};

    use super::*;
    use crate::Owner;
    use crate::network::{Link, LinkTo};

    fn node() -> NodeEtc {
        NodeEtc {
            hosts: "127.0.0.1 localhost\n10.0.0.1 node1".into(),
            resolv_conf: "# here\nnameserver 10.0.0.53\nsearch lan\n".into(),
        }
    }

    fn link(to: LinkTo, address: &str) -> Link {
        let addresses = vec![address.parse().unwrap()];
        Link { to, addresses, gateways: Vec::new(), mac: [2, 0, 0, 0, 0, 1], has_hidden_ipv6: false }
    }

    #[test]
    fn a_container_finds_itself_by_the_addresses_that_others_reach() {
        let sandbox = Sandbox {
            owner: Owner::Container(ContainerId([1; 32])),
            netns: "/run/x".into(),
            links: vec![link(LinkTo::Bridge("b".into()), "172.18.0.2/16"), link(LinkTo::Node, "172.17.0.9/16")],
            ports: Vec::new(),
            resolv_conf: "nameserver 127.0.0.11\n".into(),
        };
        let etc = of_sandbox("box", "box", &["10.1.1.1 db database".into()], &sandbox);
        assert!(etc.hosts.starts_with("127.0.0.1\tlocalhost\n"), "{}", etc.hosts);
        assert!(etc.hosts.ends_with("10.1.1.1\tdb database\n172.18.0.2\tbox\n"), "{}", etc.hosts);
        assert_eq!((etc.hostname.as_str(), etc.resolv_conf.as_str()), ("box\n", "nameserver 127.0.0.11\n"));
        let of_task = Sandbox { owner: Owner::Task(TaskId(1)), ..sandbox };
        assert!(
            of_sandbox("box", "box.a box", &[], &of_task)
                .hosts
                .ends_with("172.18.0.2\tbox.a box\n172.17.0.9\tbox.a box\n")
        );
    }

    #[test]
    fn host_gateway_is_replaced_by_each_address_of_the_node() {
        let lines = ["host-gateway host.docker.internal".into(), "10.1.1.1 host-gateway".into()];
        let both = ["172.17.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let expected = ["172.17.0.1 host.docker.internal", "fd00::1 host.docker.internal", "10.1.1.1 host-gateway"];
        assert_eq!(with_gateway(&lines, &both), expected);
    }

    #[test]
    fn on_the_nodes_network_a_container_has_the_nodes_files() {
        let etc = of_host("node1", &["10.1.1.1 db".into()], &DnsConfig::default(), &node());
        assert_eq!(etc.hosts, "127.0.0.1 localhost\n10.0.0.1 node1\n10.1.1.1\tdb\n");
        assert_eq!(etc.resolv_conf, node().resolv_conf);
    }

    #[test]
    fn resolver_settings_replace_the_nodes_of_their_kind() {
        let dns = DnsConfig { nameservers: vec!["1.1.1.1".parse().unwrap()], ..DnsConfig::default() };
        assert_eq!(of_nothing("a", &[], &dns, &node()).resolv_conf, "# here\nsearch lan\nnameserver 1.1.1.1\n");
        let dns = DnsConfig { search: vec!["a".into(), "b".into()], options: vec!["ndots:2".into()], ..dns };
        let want = "# here\nnameserver 1.1.1.1\nsearch a b\noptions ndots:2\n";
        assert_eq!(of_nothing("a", &[], &dns, &node()).resolv_conf, want);
    }

    #[test]
    fn a_host_name_with_dots_has_its_short_form_too() {
        let all =
            [("mail", ""), ("mail.shop.test", ""), ("mail", "shop.test")].map(|(name, domain)| names(name, domain));
        assert_eq!(all, ["mail", "mail.shop.test mail", "mail.shop.test mail"]);
    }

    #[test]
    fn without_ipv6_no_name_has_such_an_address() {
        let contents = of_nothing("a", &["fd00::1 db".into()], &DnsConfig::default(), &node());
        assert_eq!(without_ipv6(contents).hosts, "127.0.0.1\tlocalhost\n");
    }
}
