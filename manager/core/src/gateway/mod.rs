//! The managers' part of the gateway: what nodes are sent for it, and when its hosts need certificates.
//!
//! 1. [`check`] and [`check_settings`] refuse routes and settings that the cluster cannot serve.
//! 2. [`orders`] derives what a node's gateway is sent: its settings, the routes and the certificates.
//! 3. [`renewal`] names the next step for a host's certificate. The leader takes that step, and stores its result.
//! 4. [`status`] describes routes and certificates for clients.
//!
//! Guarantees:
//! - Nothing here contacts an authority or a DNS server. An open order and the time of the next attempt are in the
//!   host's record, so a new leader continues from them.
//! - Renewal leaves an unreadable record alone, because it may hold a key that is in use.

pub mod dns;
mod error;
pub mod orders;
pub mod pem;
pub mod renewal;
mod secrets;
pub mod status;
#[cfg(test)]
mod tests;
pub mod way_in;

use skep_proto::labels::DOCUMENT_LABEL;
use skep_proto::model::ServiceSpec;
use skep_proto::model::constraint;
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::route::{self, Route, Tls};

pub use self::error::GatewayError;
pub use self::secrets::SecretError;
use self::secrets::{MAX_SECRET, Secrets};
use crate::store::State;

/// Checks what the routes of a service need from the cluster.
///
/// # Errors
/// [`GatewayError`].
pub fn check(spec: &ServiceSpec, state: &State) -> Result<(), GatewayError> {
    route::check(spec)?;
    let labels = &spec.annotations.labels;
    if spec.has_routes() && state.cluster().is_some_and(|cluster| cluster.ingress_removed) {
        return Err(GatewayError::NoIngress);
    }
    // Routes of Kubernetes workloads are not checked: their planner does not choose their Secrets, and a faulty route
    // must not stop a workload. The gateway keeps a faulty route closed.
    let checked = if labels.contains_key(DOCUMENT_LABEL) { &[] } else { spec.routes() };
    // A service keeps its existing wildcard route when the DNS settings change, so that it can still be updated.
    let is_new = |route: &Route| !state.routes_of(&route.host).iter().any(|(known, _)| known.needs_dns());
    let lacks_dns =
        |route: &&Route| route.needs_dns() && state.gateway().dns_for(&route.host).is_none() && is_new(route);
    if let Some(route) = checked.iter().find(lacks_dns) {
        return Err(GatewayError::NoDns { host: route.host.clone() });
    }
    let mut secrets = Secrets::new(state);
    Ok(checked.iter().try_for_each(|route| secrets.check_certificate(&route.tls).and(secrets.check_users(route)))?)
}

/// # Errors
/// [`GatewayError`].
pub fn check_settings(settings: &GatewaySettings, state: &State) -> Result<(), GatewayError> {
    let GatewaySettings {
        http_port, https_port, nodes, trusted_proxies, acme_directory, acme_email, acme_root, ..
    } = settings;
    nodes.iter().try_for_each(|text| constraint::parse(text).map(drop))?;
    if let Some(own) = &settings.dns {
        dns::check(own, state)?;
    }
    check_domain(&settings.domain)?;
    way_in::check(settings, state)?;
    let is_word = |text: &str| text.len() <= 1000 && text.bytes().all(|byte| byte.is_ascii_graphic());
    Err(match () {
        () if *http_port == 0 || *https_port == 0 || http_port == https_port => GatewayError::Ports,
        () if settings.proxy_protocol && trusted_proxies.is_empty() => GatewayError::NoTrustedProxy,
        () if nodes.len().max(trusted_proxies.len()) > 1000 => GatewayError::TooMany,
        () if !acme_directory.starts_with("https://") || !is_word(acme_directory) => GatewayError::AcmeDirectory,
        () if !(is_word(acme_email) && (acme_email.is_empty() || acme_email.contains('@'))) => GatewayError::AcmeEmail,
        () if !is_word(&settings.acme_profile) => GatewayError::AcmeProfile,
        () if acme_root.len() > MAX_SECRET || !(acme_root.is_empty() || pem::validity(acme_root).is_some()) => {
            GatewayError::AcmeRoot
        }
        () => return Ok(()),
    })
}

fn check_domain(domain: &str) -> Result<(), GatewayError> {
    if domain.is_empty() {
        return Ok(());
    }
    match skep_proto::model::route::read_host(domain) {
        Some(host) if host == domain && !host.starts_with('*') && host.parse::<std::net::IpAddr>().is_err() => Ok(()),
        Some(_) | None => Err(GatewayError::Domain { domain: domain.to_owned() }),
    }
}

/// The certificate that a host's routes ask for.
pub fn source(state: &State, host: &str) -> Tls {
    let routes = if state.has_routes() { state.routes_of(host) } else { Vec::new() };
    routes.into_iter().map(|(route, _)| &route.tls).max().cloned().unwrap_or(Tls::None)
}
