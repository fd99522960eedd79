//! Placement constraints and preferences: their format, and which nodes satisfy them. The rules are those of the
//! scheduler (`manager/src/placement/constraint.rs`).

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use skep_proto::platform::is_same_architecture;

/// Node attributes for constraints, and their JSON pointers in the API.
const KEYS: [(&str, &str); 6] = [
    ("node.id", "/ID"),
    ("node.hostname", "/Description/Hostname"),
    ("node.ip", "/Status/Addr"),
    ("node.role", "/Spec/Role"),
    ("node.platform.os", "/Description/Platform/OS"),
    ("node.platform.arch", "/Description/Platform/Architecture"),
];
/// The same for labels of nodes and of their daemons.
const LABELS: [(&str, &str); 2] = [("node.labels.", "/Spec/Labels"), ("engine.labels.", "/Description/Engine/Labels")];

/// Splits a constraint into key, whether it requires equality, and value.
fn split(text: &str) -> Option<(&str, bool, &str)> {
    let unequal = text.split_once("!=").map(|(key, value)| (key, false, value)).filter(|(key, ..)| !key.contains("=="));
    let (key, is_equal, value) = unequal.or_else(|| text.split_once("==").map(|(key, value)| (key, true, value)))?;
    Some((key.trim(), is_equal, value.trim()))
}

/// The label name in a key, and the JSON pointer to the labels of that kind.
fn label(key: &str) -> Option<(&str, &'static str)> {
    LABELS.iter().find_map(|(prefix, at)| {
        let (head, name) = key.split_at_checked(prefix.len())?;
        (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then_some((name, *at))
    })
}

///
/// # Errors
/// How the constraint is invalid.
pub fn check_constraint(text: &str) -> Result<(), String> {
    let Some((key, _, value)) = split(text) else {
        return Err(format!("a constraint is KEY==VALUE or KEY!=VALUE, like node.role==worker, not {text:?}"));
    };
    if !KEYS.iter().any(|(known, _)| known.eq_ignore_ascii_case(key)) && label(key).is_none() {
        let known: Vec<&str> = KEYS.iter().map(|(known, _)| *known).collect();
        return Err(format!(
            "{key:?} is not an attribute for constraints: use {}, node.labels.NAME or engine.labels.NAME",
            known.join(", ")
        ));
    }
    if value.is_empty() || value.contains('=') || !value.chars().all(|c| c.is_ascii_graphic() || c == ' ') {
        return Err(format!("the constraint {text:?} has no valid value"));
    }
    Ok(())
}

/// Checks an attribute to spread tasks over.
///
/// # Errors
/// The expected format.
pub fn check_preference(text: &str) -> Result<(), String> {
    let wrong = || format!("tasks spread over node.labels.NAME or engine.labels.NAME, not {text:?}");
    label(text).map(drop).ok_or_else(wrong)
}

/// Whether a node, in the API's format, satisfies a constraint.
pub fn satisfies(constraint: &str, node: &Value) -> bool {
    let Some((key, is_equal, wanted)) = split(constraint) else { return false };
    let text = |at: &str| node.pointer(at).and_then(Value::as_str);
    let found = match KEYS.iter().find(|(known, _)| known.eq_ignore_ascii_case(key)) {
        Some((_, at)) => text(at),
        None => label(key).and_then(|(name, at)| node.pointer(at)?.get(name)?.as_str()),
    };
    let is = found.is_some_and(|found| match key.to_ascii_lowercase().as_str() {
        "node.ip" => found.parse().is_ok_and(|address| is_address(wanted, address)),
        "node.platform.arch" => is_same_architecture(found, wanted),
        _ => found.eq_ignore_ascii_case(wanted),
    });
    is == is_equal
}

fn is_address(text: &str, address: IpAddr) -> bool {
    text.parse::<IpAddr>().is_ok_and(|a| a == address) || text.parse::<IpNet>().is_ok_and(|net| net.contains(&address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn constraints_are_checked_like_by_the_scheduler() {
        for good in ["node.role==manager", "Node.Role != worker", "node.labels.zone == a b", "engine.labels.x==1"] {
            assert_eq!(check_constraint(good), Ok(()), "{good}");
        }
        for wrong in
            ["", "node.role", "node.role=worker", "node.roll==worker", "node.labels.==x", "node.id==", "a!=b==c"]
        {
            assert!(check_constraint(wrong).is_err(), "{wrong}");
        }
        assert!(check_preference("node.labels.zone").is_ok() && check_preference("zone").is_err());
    }

    #[test]
    fn constraints_are_compared_with_nodes_in_the_api() {
        let node = json!({
            "ID": "abc", "Spec": {"Role": "worker", "Labels": {"zone": "a"}}, "Status": {"Addr": "10.0.0.7"},
            "Description": {"Hostname": "w1", "Platform": {"OS": "linux", "Architecture": "x86_64"}},
        });
        for (constraint, expected) in [
            ("node.role==worker", true),
            ("node.role!=worker", false),
            ("node.labels.zone==A", true),
            ("node.labels.none==a", false),
            ("node.labels.none!=a", true),
            ("node.platform.arch==amd64", true),
            ("node.ip==10.0.0.0/24", true),
            ("node.hostname==w2", false),
        ] {
            assert_eq!(satisfies(constraint, &node), expected, "{constraint}");
        }
    }
}
