//! Finds the ports of the node that a filter table closes to all other hosts.

use super::{DEPTH, Filter, Rule};

impl Filter {
    /// Whether the table drops what no rule accepts, and no rule can accept a new connection to the port. A condition
    /// that is not understood may hold, so an open port is never called closed.
    pub fn closes(&self, protocol: &str, port: u16) -> bool {
        self.position("INPUT").is_some() && !self.may_accept("INPUT", protocol, port, DEPTH)
    }

    fn may_accept(&self, chain: &str, protocol: &str, port: u16, depth: usize) -> bool {
        for rule in self.others(chain).filter(|rule| may_match(rule, protocol, port)) {
            match rule.target() {
                Some("ACCEPT" | "NFQUEUE") => return true,
                Some("DROP" | "REJECT" | "RETURN") if rule.is_for_all() => return false,
                Some(next) if depth > 0 && self.may_accept(next, protocol, port, depth - 1) => return true,
                Some(_) | None => {}
            }
        }
        false
    }
}

fn may_match(rule: &Rule, protocol: &str, port: u16) -> bool {
    let has_port = |ports: &str| ports.split(',').any(|range| may_contain(range, port));
    let holds = |(at, [option, value]): (usize, &[String; 2])| {
        let is_negated = at > 0 && rule.words[at - 1] == "!";
        match option.as_str() {
            _ if is_negated => true,
            "-p" => value == protocol,
            "-i" => value != "lo",
            "--dport" | "--dports" => has_port(value),
            // A rule for the answers of a service, such as NTP. WireGuard sends from the port on which it listens.
            "--sport" if !value.contains(':') => has_port(value),
            "--state" | "--ctstate" => value.split(',').any(|state| matches!(state, "NEW" | "UNTRACKED")),
            _ => true,
        }
    };
    rule.words.array_windows().enumerate().all(holds)
}

/// `range` is `PORT` or `FIRST:LAST`.
fn may_contain(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once(':').unwrap_or((range, range));
    (first.parse().unwrap_or(0)..=last.parse().unwrap_or(u16::MAX)).contains(&port)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that accepts only SSH, as the Ubuntu images of Oracle Cloud do.
    const ONLY_SSH: &str = "-P INPUT ACCEPT
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p udp -m udp --sport 123 -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
";
    const REJECT: &str = "-A INPUT -j REJECT --reject-with icmp-host-prohibited\n";

    fn closed(rules: &[&str]) -> [bool; 2] {
        let filter = Filter::parse(&rules.concat());
        [filter.closes("tcp", 2377), filter.closes("udp", 51820)]
    }

    #[test]
    fn a_port_is_closed_unless_a_rule_before_the_last_drop_can_accept_it() {
        let managers = "-A INPUT -p tcp -m multiport --dports 80,2000:2400 -j ACCEPT\n";
        assert_eq!(closed(&[ONLY_SSH]), [false, false]);
        assert_eq!(closed(&[ONLY_SSH, REJECT]), [true, true]);
        assert_eq!(closed(&[ONLY_SSH, "-P INPUT DROP\n"]), [true, true]);
        assert_eq!(closed(&[ONLY_SSH, managers, REJECT]), [false, true]);
        assert_eq!(closed(&[ONLY_SSH, REJECT, managers]), [true, true]);
        assert_eq!(closed(&[ONLY_SSH, "-A INPUT -s 192.0.2.0/24 -j ACCEPT\n", REJECT]), [false, false]);
        assert_eq!(closed(&[ONLY_SSH, "-A INPUT ! -i lo -j ACCEPT\n", REJECT]), [false, false]);
        assert_eq!(closed(&[ONLY_SSH, "-A INPUT -p udp -j own\n-A own -j ACCEPT\n", REJECT]), [true, false]);
    }
}
