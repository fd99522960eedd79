//! A service's spec in the Swarm, as this cluster needs it.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use skep_docker_json::requests::{each_reference, read_service_spec};
use skep_proto::model::SecretId;
use skep_proto::model::validate;

use crate::commands::text;

pub fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub fn list_mut<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    value.pointer_mut(pointer).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

/// The mounts whose data is in a named volume of a node.
pub fn volume_mounts(spec: &Value) -> impl Iterator<Item = &Value> {
    list(spec, "/TaskTemplate/ContainerSpec/Mounts").iter().filter(|mount| {
        let driver = &mount["VolumeOptions"]["DriverConfig"];
        let is_plain = ["", "local"].contains(&&*text(&driver["Name"]))
            && driver["Options"].as_object().is_none_or(serde_json::Map::is_empty);
        mount["Type"] == "volume" && !text(&mount["Source"]).is_empty() && is_plain
    })
}

/// `networks` has names by id. `nodes` has the host name here for the ids and names of the Swarm's nodes.
///
/// # Errors
/// Why the service cannot run here.
pub fn translate(
    service: &Value,
    original: &Value,
    networks: &BTreeMap<String, String>,
    nodes: &BTreeMap<String, String>,
) -> anyhow::Result<Value> {
    let mut spec = original.clone();
    let mode = &spec["Mode"];
    ensure!(
        mode.get("Replicated").or(mode.get("Global")).is_some(),
        "a job would run again: create it here when it is due"
    );
    for network in list_mut(&mut spec, "/TaskTemplate/Networks") {
        network["Target"] = json!(networks.get(&text(&network["Target"])).context("one of its networks is gone")?);
    }
    // Clients know the ports that the Swarm has chosen.
    for port in list_mut(&mut spec, "/EndpointSpec/Ports")
        .iter_mut()
        .filter(|port| port["PublishedPort"].as_u64().unwrap_or(0) == 0)
    {
        let is_it = |open: &&Value| ["TargetPort", "Protocol", "PublishMode"].iter().all(|key| open[key] == port[key]);
        port["PublishedPort"] = list(service, "/Endpoint/Ports")
            .iter()
            .find(is_it)
            .map_or(Value::Null, |open| open["PublishedPort"].clone());
    }
    for constraint in list_mut(&mut spec, "/TaskTemplate/Placement/Constraints") {
        let written = text(constraint);
        let Some((operator, (key, value))) =
            ["==", "!="].into_iter().find_map(|op| Some((op, written.split_once(op)?)))
        else {
            continue;
        };
        match (key.trim().to_lowercase().as_str(), nodes.get(value.trim())) {
            ("node.id" | "node.hostname", Some(node)) => *constraint = json!(format!("node.hostname{operator}{node}")),
            ("node.id" | "node.hostname", None) if operator == "==" => {
                bail!("no node here matches {written}: name one with --to")
            }
            _ => {}
        }
    }
    // The ids of secrets and configs are still the Swarm's, which need not fit here.
    let mut checked = spec.clone();
    each_reference(&mut checked, |_, reference, _, id| reference[id] = json!(SecretId(1).to_string()));
    validate::service(&read_service_spec(checked)?)?;
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_become_names_and_chosen_ports_stay() {
        let port = json!({"Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress"});
        let mut service = json!({"ID": "s1", "Endpoint": {"Ports": [port]}, "Spec": {"Name": "web", "Mode": {"Global": {}},
            "EndpointSpec": {"Ports": [port]}, "TaskTemplate": {"ContainerSpec": {"Image": "web:1"},
            "Networks": [{"Target": "n1"}], "Placement": {"Constraints": ["node.id == a1", "node.labels.a!=b"]}}}});
        service["Endpoint"]["Ports"][0]["PublishedPort"] = json!(30007);
        let map = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
        let with = |nodes| translate(&service, &service["Spec"], &map("n1", "back"), &nodes);
        let spec = with(map("a1", "w1")).unwrap();
        assert_eq!(spec["TaskTemplate"]["Placement"]["Constraints"], json!(["node.hostname==w1", "node.labels.a!=b"]));
        assert_eq!(spec["TaskTemplate"]["Networks"][0]["Target"], "back");
        assert_eq!(spec["EndpointSpec"]["Ports"][0]["PublishedPort"], 30007);
        assert!(with(map("a2", "w1")).unwrap_err().to_string().contains("--to"));
    }
}
