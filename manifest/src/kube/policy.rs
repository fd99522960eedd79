//! `networking.k8s.io/v1` NetworkPolicy.

use ipnet::IpNet;
use skep_proto::model::kube::namespace::{NetworkPolicy, PolicyPeer, PolicyPort, PolicyRule, TargetPort};
use skep_proto::model::service::Protocol;

use super::service::{port_number, read_target};
use super::{pod, selector};
use crate::decode::{entries, items, parsed, texts, unknown_key};
use crate::problem::Problems;
use crate::yaml::Node;

/// Peers, with their exceptions, times ports, in all rules of a policy. Each is at least one rule in the kernel.
const MAX_PAIRS: usize = 4096;

pub fn read(node: &Node, problems: &mut Problems) -> NetworkPolicy {
    let mut policy = NetworkPolicy::default();
    let mut ingress = Vec::new();
    let mut egress = Vec::new();
    let mut types = Vec::new();
    for field in node.get("spec").map(|spec| entries(spec, "a NetworkPolicy", problems)).unwrap_or_default() {
        let value = &field.value;
        match field.key.as_str() {
            "podSelector" => policy.pods = selector::read(value, problems),
            "ingress" => ingress = rules(value, "from", problems),
            "egress" => egress = rules(value, "to", problems),
            "policyTypes" => {
                types = texts(value, "policyTypes", problems);
                if let Some(other) = types.iter().find(|word| !["Ingress", "Egress"].contains(&word.as_str())) {
                    problems.add(value.location, format!("a policy type is Ingress or Egress, not {other:?}"));
                }
            }
            _ => unknown_key(field, "a NetworkPolicy", &["podSelector", "ingress", "egress", "policyTypes"], problems),
        }
    }
    let size = |peer: &PolicyPeer| if let PolicyPeer::Block { except, .. } = peer { 1 + except.len() } else { 1 };
    let pairs = |rule: &PolicyRule| rule.peers.iter().map(size).sum::<usize>().max(1) * rule.ports.len().max(1);
    if ingress.iter().chain(&egress).map(pairs).sum::<usize>() > MAX_PAIRS {
        problems.add(node.location, format!("a policy has at most {MAX_PAIRS} pairs of a peer and a port: split it"));
    }
    let has = |word: &str| types.iter().any(|given| given == word);
    policy.ingress = (types.is_empty() || has("Ingress")).then_some(ingress);
    policy.egress = (has("Egress") || (types.is_empty() && !egress.is_empty())).then_some(egress);
    policy
}

fn rules(node: &Node, peers: &str, problems: &mut Problems) -> Vec<PolicyRule> {
    let mut all = Vec::new();
    for item in items(node, "rules", problems) {
        let mut rule = PolicyRule::default();
        for field in entries(item, "a rule", problems) {
            let list = items(&field.value, &field.key, problems).iter();
            match field.key.as_str() {
                "ports" => rule.ports = list.map(|item| port(item, problems)).collect(),
                key if key == peers => rule.peers = list.filter_map(|item| peer(item, problems)).collect(),
                _ => unknown_key(field, "a rule", &[peers, "ports"], problems),
            }
        }
        all.push(rule);
    }
    all
}

fn peer(node: &Node, problems: &mut Problems) -> Option<PolicyPeer> {
    let mut namespaces = None;
    let mut pods = None;
    let mut range = None;
    for field in entries(node, "a peer", problems) {
        match field.key.as_str() {
            "namespaceSelector" => namespaces = Some(selector::read(&field.value, problems)),
            "podSelector" => pods = Some(selector::read(&field.value, problems)),
            "ipBlock" => range = Some(&field.value),
            _ => unknown_key(field, "a peer", &["namespaceSelector", "podSelector", "ipBlock"], problems),
        }
    }
    match (range, namespaces.is_some() || pods.is_some()) {
        (Some(range), false) => block(range, problems),
        (None, true) => Some(PolicyPeer::Pods { namespaces, pods: pods.unwrap_or_default() }),
        _ => {
            problems.add(node.location, "a peer has either selectors or an ipBlock");
            None
        }
    }
}

fn block(node: &Node, problems: &mut Problems) -> Option<PolicyPeer> {
    let subnet = |node: &Node, problems: &mut Problems| parsed::<IpNet>(node, "a block", "like 10.0.0.0/8", problems);
    let Some(range) = node.get("cidr") else {
        problems.add(node.location, "an ipBlock needs a cidr");
        return None;
    };
    let range = subnet(range, problems)?;
    let mut except = Vec::new();
    for item in node.get("except").map(|list| items(list, "except", problems)).unwrap_or_default() {
        let hole = subnet(item, problems)?;
        if !range.contains(&hole) || hole.prefix_len() == range.prefix_len() {
            problems.add(item.location, format!("{hole} must be a strict subset of {range}"));
        }
        except.push(hole);
    }
    Some(PolicyPeer::Block { range, except })
}

fn port(node: &Node, problems: &mut Problems) -> PolicyPort {
    let mut port = PolicyPort { protocol: Protocol::Tcp, port: None, last: None };
    for field in entries(node, "a port", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "protocol" if value.as_text() == Some("SCTP") => port.protocol = Protocol::Sctp,
            "protocol" => port.protocol = pod::protocol(value, problems),
            "port" => port.port = read_target(value, problems),
            "endPort" => port.last = port_number(value, "endPort", problems),
            _ => unknown_key(field, "a port", &["protocol", "port", "endPort"], problems),
        }
    }
    if port.last.is_some_and(|last| !matches!(port.port, Some(TargetPort::Number(first)) if first <= last)) {
        problems.add(node.location, "endPort needs a port that is a number, and not above it");
    }
    port
}
