//! What the Docker API demands of each spec that an apply writes.
//!
//! The reader of a file or of a request has checked each value by itself. A merge with manual changes can still combine
//! values that exclude each other, so the rules between fields are checked here.

use std::collections::BTreeMap;

use skep_proto::model::credentials::Credentials;
use skep_proto::model::network::IpamConfig;
use skep_proto::model::service::UpdateConfig;
use skep_proto::model::validate::{self, InvalidSpec};
use skep_proto::model::{NetworkSpec, ServiceSpec, TaskSpec, addressing};
use skep_wire::convert::{WireForm, encode};

use super::Proposal;

const OVERLAY: &str = "overlay";

/// Returns the spec as `POST /services/create` would store it. Each container gets the credentials for its own image
/// only.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn service(spec: &ServiceSpec, proposal: &Proposal<'_>) -> Result<ServiceSpec, InvalidSpec> {
    let mut spec = as_from_client(spec);
    for mount in spec.mounts() {
        if let Some(options) = &mount.bind {
            validate::bind_options(options, mount.read_only)?;
        }
    }
    check_containers(&spec.task)?;
    validate::service(&spec)?;
    let own = proposal.credentials.get(&spec.annotations.name).map(String::as_str);
    let headers = own.into_iter().chain([proposal.user_credentials]);
    let all: Vec<Credentials> = headers.filter_map(Credentials::from_header).collect();
    for container in &mut spec.task.containers {
        container.registry_auth = all.iter().find_map(|credentials| credentials.for_image(&container.image));
    }
    let bytes = encode(&spec).len();
    if bytes > ServiceSpec::MAX_BYTES {
        return Err(InvalidSpec(format!("its spec has {bytes} bytes: put large data into a config")));
    }
    Ok(spec)
}

/// Drops what only the cluster sets, which a merge carries over from the present spec, and fills in the API's defaults.
fn as_from_client(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { order: None, ..spec.clone() };
    for update in spec.update.iter_mut().chain(&mut spec.rollback) {
        update.awaited_ports.clear();
        update.awaited_pages.clear();
        if update.monitor.is_zero() {
            update.monitor = UpdateConfig::default().monitor;
        }
    }
    match &mut spec.task.containers[..] {
        [only] if only.pod.is_none() => only.name.clear(),
        [first, _, ..] => {
            first.pod.get_or_insert_default();
        }
        _ => {}
    }
    spec
}

fn check_containers(task: &TaskSpec) -> Result<(), InvalidSpec> {
    let Some(first) = task.containers.first() else { return validate::image_reference("") };
    validate::swap(first.swap, task.resources.limits.as_ref())
}

/// Returns the spec as `POST /networks/create` would store it. One that replaces a bridge has passed no reader.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn network(spec: &NetworkSpec) -> Result<NetworkSpec, InvalidSpec> {
    // A revision stores neither of the two.
    let mut spec = NetworkSpec { ingress: false, ipam_options: BTreeMap::new(), ..spec.clone() };
    if !["", OVERLAY].contains(&spec.driver.name.as_str()) {
        return Err(InvalidSpec::new("a network of a stack is an overlay"));
    }
    OVERLAY.clone_into(&mut spec.driver.name);
    spec.ipam.retain(|config| *config != IpamConfig::default());
    for config in &mut spec.ipam {
        config.subnet = config.subnet.map(|subnet| subnet.trunc());
    }
    if let Some(text) = addressing::contradiction(spec.ipv6, &spec.ipam) {
        return Err(InvalidSpec::new(text));
    }
    validate::dns_name("network", &spec.annotations.name)?;
    Ok(spec)
}
