//! Limits and reservations of a service's tasks.

use std::collections::BTreeMap;

use skep_proto::model::ContainerSpec;
use skep_proto::model::task::{Limits, Reservations, Resources};
use skep_proto::model::validate;

use crate::RequestError;
use crate::spec::limits;
use crate::types::service as json;

/// The settings of swap are stored in `container`, the task's first one.
pub(super) fn read(given: json::Resources, container: &mut ContainerSpec) -> Result<Resources, RequestError> {
    let json::Resources { limits, reservations, swap_bytes, memory_swappiness } = given;
    let limits =
        limits.map(|json::Limits { nano_cpus, memory_bytes, pids }| Limits { nano_cpus, memory: memory_bytes, pids });
    container.swap = match swap_bytes {
        Some(bytes @ ..=-2) => {
            let text = format!("invalid SwapBytes {bytes}: it is a number of bytes, or -1 for no limit");
            return Err(RequestError::invalid_argument(text));
        }
        other => other,
    };
    validate::swap(container.swap, limits.as_ref())?;
    container.swappiness = limits::swappiness(memory_swappiness)?.map(u32::from);
    Ok(Resources { limits, reservations: reservations.map(read_reservations).transpose()? })
}

fn read_reservations(given: json::Reservations) -> Result<Reservations, RequestError> {
    let json::Reservations { nano_cpus, memory_bytes, generic_resources } = given;
    let generic = generic_resources.into_iter().map(read_generic).collect::<Result<_, _>>()?;
    Ok(Reservations { nano_cpus, memory: memory_bytes, generic })
}

/// A request for one resource by its name becomes one of the kind `KIND=NAME`. No node has such a kind, so its tasks
/// stay pending with that reason, as in Swarm: a service requests an amount, and the node chooses the named resources.
fn read_generic(given: json::GenericResource) -> Result<(String, u64), RequestError> {
    let json::GenericResource { discrete_resource_spec, named_resource_spec } = given;
    let invalid = |text: &str| RequestError::invalid_argument(format!("invalid generic resource{text}"));
    match (discrete_resource_spec, named_resource_spec) {
        (Some(json::DiscreteResource { kind, value }), None) => match u64::try_from(value) {
            Ok(value) => Ok((kind, value)),
            Err(_) => Err(invalid(&format!(" {kind}: cannot be negative"))),
        },
        (None, Some(json::NamedResource { kind, value })) => Ok((format!("{kind}={value}"), 1)),
        _ => Err(invalid(": give either DiscreteResourceSpec or NamedResourceSpec")),
    }
}

pub(super) fn show(resources: &Resources, container: Option<&ContainerSpec>) -> json::Resources {
    json::Resources {
        limits: resources.limits.as_ref().map(|l| json::Limits {
            nano_cpus: l.nano_cpus,
            memory_bytes: l.memory,
            pids: l.pids,
        }),
        reservations: resources.reservations.as_ref().map(|r| json::Reservations {
            nano_cpus: r.nano_cpus,
            memory_bytes: r.memory,
            generic_resources: show_generic(&r.generic),
        }),
        swap_bytes: container.and_then(|container| container.swap),
        memory_swappiness: container.and_then(|container| container.swappiness).map(i64::from),
    }
}

pub fn show_generic(generic: &BTreeMap<String, u64>) -> Vec<json::GenericResource> {
    let one = |(kind, value): (&String, &u64)| match kind.split_once('=') {
        Some((kind, name)) => json::GenericResource {
            discrete_resource_spec: None,
            named_resource_spec: Some(json::NamedResource { kind: kind.to_owned(), value: name.to_owned() }),
        },
        None => json::GenericResource {
            discrete_resource_spec: Some(json::DiscreteResource {
                kind: kind.clone(),
                value: i64::try_from(*value).unwrap_or(i64::MAX),
            }),
            named_resource_spec: None,
        },
    };
    generic.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn shown(given: &Value) -> Result<Value, RequestError> {
        let mut container = ContainerSpec::default();
        let resources = read(crate::decode::read(given.clone())?, &mut container)?;
        Ok(serde_json::to_value(show(&resources, Some(&container))).unwrap())
    }

    #[test]
    fn swap_needs_a_memory_limit_and_is_shown_again() {
        let given = json!({"Limits": {"MemoryBytes": 1 << 26}, "SwapBytes": 0, "MemorySwappiness": 10});
        assert_eq!(shown(&given), Ok(given));
        assert_eq!(shown(&json!({"MemorySwappiness": -1})), Ok(json!({})));
        for wrong in [json!({"SwapBytes": 1}), json!({"SwapBytes": -2}), json!({"MemorySwappiness": 101})] {
            assert!(shown(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_named_resource_is_shown_again() {
        let named = json!({"NamedResourceSpec": {"Kind": "gpu", "Value": "test"}});
        let given = json!({"Reservations": {"GenericResources": [named]}});
        assert_eq!(shown(&given), Ok(given));
    }
}
