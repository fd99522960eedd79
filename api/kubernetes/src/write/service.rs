//! Rules for writes of Services: their fixed address, and their ports on the nodes.

use serde_json::{Value, json};
use skep_proto::model::Document;
use skep_proto::model::service::PublishMode;

use crate::kinds::known;
use crate::patch;
use crate::refusal::Refusal;
use crate::view::ports::{self, NodePort};
use crate::view::{World, meta};

/// Gives a Service its address and node ports, or keeps those that it has. Returns a warning if the client has asked for
/// another address.
///
/// # Errors
/// 422 if no address is left, or if a `nodePort` is taken.
pub fn allocate(world: &World, live: Option<&Value>, object: &mut Value) -> Result<Option<String>, Refusal> {
    let kind = known("Service");
    let [namespace, name] =
        ["namespace", "name"].map(|key| object["metadata"][key].as_str().unwrap_or_default().to_owned());
    let invalid = |field: &str, text: String| Refusal::invalid(kind, &name, &[(field.to_owned(), text)]);
    let stored = world.document(kind, &namespace, &name).map(|document| meta::content(&document));
    live.inspect(|live| follow_type(live, object));
    let path = Document::path(&kind.resource(), &namespace, &name);
    let holders = world.port_holders();
    let known_ports = live.map(ports::of_service).unwrap_or_default();
    let is_held = |port: &NodePort| holders.get(port).is_some_and(|holder| *holder != path);
    let mut asked_ports = ports::of_service(object).into_iter().filter(|port| !known_ports.contains(port));
    if let Some((_, port)) =
        asked_ports.find(|port| is_held(port) || is_published(world, &namespace, *port, &object["spec"]["selector"]))
    {
        return Err(invalid("spec.ports", format!("Invalid value: {port}: provided port is already allocated")));
    }
    if !world.choose_node_ports(&holders, &path, object) {
        return Err(invalid("spec.ports", "all node ports from 30000 to 32767 are in use: name another".to_owned()));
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
        let wanted = stored.as_ref().and_then(World::address_of);
        address = World::choose_address(subnet, &world.address_holders(), &path, wanted.or(asked));
        let chosen =
            address.ok_or_else(|| invalid("spec.clusterIP", "all addresses for Services are in use".to_owned()))?;
        spec.insert("clusterIP".to_owned(), json!(chosen));
    }
    let is_other = asked.is_some() && asked != address && asked != live.and_then(World::address_of);
    Ok(is_other.then(|| "spec.clusterIP: the Service cannot have this address: it is left out".to_owned()))
}

/// Keeps the node ports that the client has left out, and drops what was allocated or defaulted for the former type.
fn follow_type(live: &Value, object: &mut Value) {
    let (old, Some(spec)) = (&live["spec"], object["spec"].as_object_mut()) else { return };
    let has = |key: &str, values: &[&str]| spec.get(key).is_some_and(|own| values.iter().any(|value| own == value));
    let is_published = has("type", &["NodePort", "LoadBalancer"]);
    let is_alias = has("type", &["ExternalName"]);
    let is_sticky = has("sessionAffinity", &["ClientIP"]);
    spec.retain(|key, value| match key.as_str() {
        "clusterIP" | "clusterIPs" | "ipFamilies" | "ipFamilyPolicy" | "internalTrafficPolicy" => !is_alias,
        "externalTrafficPolicy" => is_published || old[key] != *value,
        "sessionAffinityConfig" => is_sticky,
        _ => true,
    });
    let known = old["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let name = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let ports = spec.get_mut("ports").and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default();
    let asked: Vec<_> = ports.iter().filter_map(ports::of_port).collect();
    for port in ports.iter_mut().filter(|port| port.is_object()) {
        let before = known.iter().find(|other| name(other) == name(port)).and_then(ports::of_port);
        match (ports::of_port(port), before) {
            (None, Some(before)) if is_published && !asked.contains(&before) => port["nodePort"] = json!(before.1),
            (Some(own), _) if !is_published && known.iter().any(|other| ports::of_port(other) == Some(own)) => {
                patch::merge(port, &json!({"nodePort": null}));
            }
            _ => {}
        }
    }
}

/// By a service of the cluster that `selector` does not select.
fn is_published(world: &World, namespace: &str, port: NodePort, selector: &Value) -> bool {
    let (protocol, number) = port;
    let own = world.selected(namespace, selector);
    let mut services = world.0.services();
    services.retain(|service| own.iter().all(|own| own.id != service.id));
    let mut published = services.iter().flat_map(|service| &service.endpoint.ports);
    published.any(|one| one.mode == PublishMode::Ingress && (one.protocol, one.published) == (protocol, Some(number)))
}
