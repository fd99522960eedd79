//! Rules for the Endpoints and EndpointSlices that clients write.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value;

use crate::kinds::{Kind, known};
use crate::refusal::Refusal;
use crate::schema::rules::Causes;
use crate::types::endpoints::Slice;
use crate::view::endpoints::SERVICE_NAME;
use crate::view::{World, key, meta};

/// As in a slice of Kubernetes.
const MAX_ADDRESSES: usize = 1000;

/// Returns warnings about addresses that get no connections.
///
/// # Errors
/// 422 for a new address that is none, or to which no Service may lead.
pub fn admit(world: &World, kind: &Kind, old: Option<&Value>, object: &Value) -> Result<Vec<String>, Refusal> {
    let (namespace, name) = key(object);
    let slices = Slice::all_of(object);
    let field = if kind.kind == "Endpoints" { "subsets" } else { "endpoints" };
    let all = addresses(&slices);
    let known_before = addresses(&old.map(Slice::all_of).unwrap_or_default());
    let mut causes = Causes::default();
    let mut warnings = BTreeSet::new();
    if all.len() > MAX_ADDRESSES.max(known_before.len()) {
        causes.add(field, format_args!("Too many: {}: must have at most {MAX_ADDRESSES} addresses", all.len()));
    }
    for text in all.difference(&known_before) {
        match text.parse::<IpAddr>().map(|address| (address, world.why_no_backend(address))) {
            Ok((_, Some(why))) => causes.invalid(field, &text.as_str().into(), why),
            Err(_) if object["addressType"] != "FQDN" => {
                causes.invalid(field, &text.as_str().into(), "must be a valid IP address")
            }
            Ok((IpAddr::V4(_), None)) => {}
            Ok((IpAddr::V6(_), None)) | Err(_) => drop(warnings.insert("only IPv4 addresses get connections")),
        }
    }
    if !causes.0.is_empty() {
        return Err(Refusal::invalid(kind, &name, &causes.0));
    }
    if slices.array_windows().any(|[one, next]| one.ports != next.ports) {
        warnings.insert("the Service's address leads only to the largest group of addresses with the same ports");
    }
    let service = object["metadata"]["labels"][SERVICE_NAME].as_str().unwrap_or(&name);
    if world
        .document(known("Service"), &namespace, service)
        .is_some_and(|one| meta::content(&one)["spec"]["selector"].is_object())
    {
        warnings.insert("these addresses get no connections while the Service has a selector");
    }
    Ok(warnings.into_iter().map(|text| format!("{field}: {text}")).collect())
}

fn addresses(slices: &[Slice]) -> BTreeSet<String> {
    slices.iter().flat_map(|slice| &slice.endpoints).flat_map(|endpoint| endpoint.addresses.clone()).collect()
}
