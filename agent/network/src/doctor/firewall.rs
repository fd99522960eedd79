//! Judges the ports between nodes that the host's iptables close.

use skep_proto::model::doctor::Check;

/// `closed` has protocols with ports. A node without peers may keep them closed.
pub fn judge(closed: &[(&str, u16)], has_peers: bool) -> Option<Check> {
    let (protocol, port) = closed.first()?;
    let ports: Vec<String> = closed.iter().map(|(protocol, port)| format!("{port}/{protocol}")).collect();
    let ports = ports.join(" and ");
    if !has_peers {
        return Some(Check::ok("firewall", format!("iptables closes {ports}, which further nodes would need")));
    }
    let advice = format!(
        "open each port, as with `ufw allow {port}/{protocol}` or `iptables -I INPUT -p {protocol} --dport {port} -j \
         ACCEPT`, and save the rule where your firewall keeps its rules"
    );
    Some(Check::warning("firewall", format!("iptables closes {ports} to the other nodes"), advice))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn a_closed_port_is_a_warning_once_another_node_needs_it() {
        let outcome = |closed, has_peers| judge(closed, has_peers).map(|check| check.outcome);
        assert_eq!(outcome(&[], true), None);
        assert_eq!(outcome(&[("tcp", 2377)], false), Some(Outcome::Ok));
        assert_eq!(outcome(&[("tcp", 2377)], true), Some(Outcome::Warning));
    }
}
