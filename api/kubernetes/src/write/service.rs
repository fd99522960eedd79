//! Rules for writes of Services: their fixed address, and their ports on the nodes.

use serde_json::{Value, json};
use skep_proto::model::Document;
use skep_proto::model::service::{Protocol, PublishMode};

use crate::kinds::known;
use crate::refusal::Refusal;
use crate::view::{World, meta};

/// Gives a Service its address, or keeps the one that it has. Returns a warning if the client has asked for another.
///
/// # Errors
/// 422 if no address is left, or if a `nodePort` is taken.
pub fn allocate(world: &World, live: Option<&Value>, object: &mut Value) -> Result<Option<String>, Refusal> {
    let kind = known("Service");
    let [namespace, name] =
        ["namespace", "name"].map(|key| object["metadata"][key].as_str().unwrap_or_default().to_owned());
    let invalid = |field: &str, text: String| Refusal::invalid(kind, &name, &[(field.to_owned(), text)]);
    let stored = world.document(kind, &namespace, &name).map(|document| meta::content(&document));
    let known_ports = stored.as_ref().map(node_ports).unwrap_or_default();
    let mut asked_ports = node_ports(object).into_iter().filter(|port| !known_ports.contains(port));
    if let Some((port, _)) =
        asked_ports.find(|port| is_taken(world, (&namespace, &name), port, &object["spec"]["selector"]))
    {
        return Err(invalid("spec.ports", format!("Invalid value: {port}: provided port is already allocated")));
    }
    if !World::needs_address(object) {
        return Ok(None);
    }
    let asked = World::address_of(object);
    let Some(spec) = object["spec"].as_object_mut() else { return Ok(None) };
    spec.remove("clusterIPs");
    spec.remove("clusterIP");
    let mut address = None;
    if let Some(subnet) = world.pod_subnet() {
        let (path, wanted) =
            (Document::path(&kind.resource(), &namespace, &name), stored.as_ref().and_then(World::address_of));
        address = World::choose_address(subnet, &world.address_holders(), &path, wanted.or(asked));
        let chosen =
            address.ok_or_else(|| invalid("spec.clusterIP", "all addresses for Services are in use".to_owned()))?;
        spec.insert("clusterIP".to_owned(), json!(chosen));
    }
    let is_other = asked.is_some() && asked != address && asked != live.and_then(World::address_of);
    Ok(is_other.then(|| "spec.clusterIP: the Service cannot have this address: it is left out".to_owned()))
}

/// With their protocols.
fn node_ports(service: &Value) -> Vec<(u64, String)> {
    let has_any = matches!(service["spec"]["type"].as_str(), Some("NodePort" | "LoadBalancer"));
    let ports = service["spec"]["ports"].as_array().into_iter().flatten().filter(|_| has_any);
    let protocol = |port: &Value| port["protocol"].as_str().unwrap_or("TCP").to_owned();
    ports.filter_map(|port| Some((port["nodePort"].as_u64().filter(|number| *number > 0)?, protocol(port)))).collect()
}

/// By another Service, or by a service of the cluster that `selector` does not select.
fn is_taken(world: &World, (namespace, name): (&str, &str), port: &(u64, String), selector: &Value) -> bool {
    let mut others = world.documents(known("Service"), None);
    others.retain(|other| (other.namespace(), other.name()) != (namespace, name));
    let own = world.selected(namespace, selector);
    let mut services = world.0.services();
    services.retain(|service| own.iter().all(|own| own.id != service.id));
    let mut published =
        services.iter().flat_map(|service| &service.endpoint.ports).filter(|one| one.mode == PublishMode::Ingress);
    others.iter().any(|other| node_ports(&meta::content(other)).contains(port))
        || published.any(|one| {
            one.published.map(u64::from) == Some(port.0) && (one.protocol == Protocol::Udp) == (port.1 == "UDP")
        })
}
