//! Links between containers on the default bridge (`--link`): variables, and lines in `/etc/hosts`. Pure.

use std::net::IpAddr;

use skep_proto::model::service::Protocol;

/// A running container that another one has a link to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Linked {
    pub alias: String,
    pub name: String,
    pub hostname: String,
    /// On the default bridge; IPv4 first.
    pub addresses: Vec<IpAddr>,
    pub env: Vec<String>,
    /// Declared and published ports.
    pub ports: Vec<(Protocol, u16)>,
}

impl Linked {
    /// Its names in `/etc/hosts`: the alias first, by which [`relink`] finds the line again.
    fn names(&self) -> String {
        let name = if self.name == self.alias { String::new() } else { format!(" {}", self.name) };
        format!("{} {}{name}", self.alias, self.hostname)
    }

    /// Lines of `/etc/hosts`, one for each address.
    pub fn hosts(&self) -> impl Iterator<Item = String> {
        self.addresses.iter().map(|address| format!("{address} {}", self.names()))
    }

    /// The variables that dockerd makes for container `parent` (moby `daemon/links`).
    pub fn variables(&self, parent: &str) -> Vec<String> {
        let prefix = self.alias.to_uppercase().replace('-', "_");
        let address = self.addresses.first().map(ToString::to_string).unwrap_or_default();
        let mut ports = self.ports.clone();
        // Of two ports with one number, TCP comes first.
        ports.sort_by_key(|(protocol, port)| (*port, *protocol != Protocol::Tcp, *protocol));
        ports.dedup();
        let url = |(protocol, port): (Protocol, u16)| format!("{}://{address}:{port}", word(protocol));
        let key = |(protocol, port): (Protocol, u16)| format!("{prefix}_PORT_{port}_{}", word(protocol).to_uppercase());
        let mut all: Vec<String> =
            ports.first().map(|first| format!("{prefix}_PORT={}", url(*first))).into_iter().collect();
        for range in ranges(&ports) {
            let first = range[0];
            let last = range[range.len() - 1];
            let key = key(first);
            let protocol = word(first.0);
            all.extend([
                format!("{key}_START={}", url(first)),
                format!("{key}_ADDR={address}"),
                format!("{key}_PROTO={protocol}"),
                format!("{key}_PORT_START={}", first.1),
                format!("{key}_END={}", url(last)),
                format!("{key}_PORT_END={}", last.1),
            ]);
        }
        for port in &ports {
            let key = key(*port);
            all.extend([
                format!("{key}={}", url(*port)),
                format!("{key}_ADDR={address}"),
                format!("{key}_PORT={}", port.1),
                format!("{key}_PROTO={}", word(port.0)),
            ]);
        }
        all.push(format!("{prefix}_NAME=/{parent}/{}", self.alias));
        let own = self.env.iter().filter_map(|variable| variable.split_once('='));
        let own = own.filter(|(name, _)| !["HOME", "PATH"].contains(name));
        all.extend(own.map(|(name, value)| format!("{prefix}_ENV_{name}={value}")));
        all
    }
}

fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// Runs of three or more ports with successive numbers.
fn ranges(ports: &[(Protocol, u16)]) -> impl Iterator<Item = &[(Protocol, u16)]> {
    ports.chunk_by(|one, next| next.1.checked_sub(one.1) == Some(1)).filter(|range| range.len() > 2)
}

/// `/etc/hosts` after the addresses of a linked container changed. Without any, its lines are removed.
pub fn relink(text: &str, alias: &str, hostname: &str, after: &[String]) -> String {
    let is_link = |line: &str| {
        let mut names = line.split_whitespace().skip(1);
        names.next() == Some(alias) && names.next() == Some(hostname)
    };
    let at = text.lines().position(is_link);
    let mut lines: Vec<String> = text.lines().filter(|line| !is_link(line)).map(str::to_owned).collect();
    let at = at.unwrap_or(lines.len()).min(lines.len());
    lines.splice(at..at, after.iter().map(|line| line.replacen(' ', "\t", 1)));
    lines.into_iter().map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn linked(ports: &[u16]) -> Linked {
        Linked {
            alias: "my-db".into(),
            name: "db".into(),
            hostname: "0123456789ab".into(),
            addresses: vec!["172.17.0.2".parse().unwrap()],
            env: vec!["PATH=/bin".into(), "USER=a=b".into(), "EMPTY".into()],
            ports: ports.iter().map(|port| (Protocol::Tcp, *port)).collect(),
        }
    }

    #[test]
    fn a_link_gives_the_variables_of_dockerd() {
        let wanted = [
            "MY_DB_PORT=tcp://172.17.0.2:80",
            "MY_DB_PORT_80_TCP=tcp://172.17.0.2:80",
            "MY_DB_PORT_80_TCP_ADDR=172.17.0.2",
            "MY_DB_PORT_80_TCP_PORT=80",
            "MY_DB_PORT_80_TCP_PROTO=tcp",
            "MY_DB_NAME=/app/my-db",
            "MY_DB_ENV_USER=a=b",
        ];
        assert_eq!(linked(&[80]).variables("app"), wanted);
        assert_eq!(linked(&[]).variables("app"), wanted[5..]);
    }

    #[test]
    fn three_successive_ports_are_also_a_range() {
        let all = linked(&[82, 80, 81, 90, 91]).variables("app");
        let range = all.iter().filter(|variable| variable.contains("_START=") || variable.contains("_END="));
        let wanted = [
            "MY_DB_PORT_80_TCP_START=tcp://172.17.0.2:80",
            "MY_DB_PORT_80_TCP_PORT_START=80",
            "MY_DB_PORT_80_TCP_END=tcp://172.17.0.2:82",
            "MY_DB_PORT_80_TCP_PORT_END=82",
        ];
        assert_eq!(range.collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn the_line_of_a_link_follows_the_address_and_other_lines_stay() {
        let text = "127.0.0.1\tlocalhost\n172.17.0.2\tmy-db 0123456789ab db\n10.0.0.1\tmy-db\n172.17.0.3\tapp\n";
        let mut moved = linked(&[]);
        assert_eq!(moved.hosts().collect::<Vec<_>>(), ["172.17.0.2 my-db 0123456789ab db"]);
        moved.addresses = vec!["172.17.0.9".parse().unwrap()];
        let after: Vec<String> = moved.hosts().collect();
        let alias = "my-db";
        let hostname = "0123456789ab";
        assert_eq!(relink(text, alias, hostname, &after), text.replace("172.17.0.2", "172.17.0.9"));
        assert_eq!(relink(text, alias, hostname, &[]), text.replace("172.17.0.2\tmy-db 0123456789ab db\n", ""));
    }
}
