//! The managers' part of the gateway: what nodes are sent for it, and the [`certificates`] of its hosts.

pub mod certificates;
pub mod orders;
mod pem;
pub mod renewal;
#[cfg(test)]
mod tests;

use skep_proto::model::gateway::{CertificateStatus, GatewaySettings};
use skep_proto::model::route::{self, Tls};
use skep_proto::model::{ServiceSpec, autoscale, canary::CanaryRules, users::Users};

use crate::placement::constraint;
use crate::store::{GATEWAY_VERSION, State};

/// Bytes of a secret that a route uses.
const MAX_SECRET: usize = 200 << 10;

/// Checks what the routes, the autoscaling and the canary of a service need from the cluster.
///
/// # Errors
/// A text that says what to do.
pub fn check(spec: &ServiceSpec, state: &State) -> Result<(), String> {
    route::check(spec)?;
    let labels = &spec.annotations.labels;
    if route::has_any(labels) || autoscale::has_any(labels) || CanaryRules::of(spec).is_some() {
        check_managers(state)?;
    }
    if route::has_any(labels) && state.cluster().is_some_and(|cluster| cluster.ingress_removed) {
        return Err("routes need the routing mesh, whose ingress network was removed: create one".into());
    }
    for name in std::collections::BTreeSet::from_iter(route::secrets(labels)) {
        let text = secret(state, name).ok_or_else(|| format!("secret not found: {name}"))?;
        if text.len() > MAX_SECRET {
            return Err(format!("the secret {name} has more than {MAX_SECRET} bytes, the limit for a route"));
        }
    }
    for route in route::of(labels) {
        if let Tls::Secret { chain, key } = &route.tls {
            let [certificates, private] = [chain, key].map(|name| secret(state, name).unwrap_or_default());
            pem::check_pair(&certificates, &private).map_err(|why| format!("the secret {chain} is unusable: {why}"))?;
        }
        if let Some(users) = secret(state, &route.basic_auth) {
            Users::read(&users).map_err(|why| format!("the secret {} is unusable: {why}", route.basic_auth))?;
        }
    }
    Ok(())
}

/// # Errors
/// A text that names the setting.
pub fn check_settings(settings: &GatewaySettings, state: &State) -> Result<(), String> {
    check_managers(state)?;
    let GatewaySettings {
        http_port, https_port, nodes, trusted_proxies, acme_directory, acme_email, acme_root, ..
    } = settings;
    nodes.iter().try_for_each(|text| constraint::parse(text).map(drop)).map_err(|error| error.to_string())?;
    let is_word = |text: &str| text.len() <= 1000 && text.bytes().all(|byte| byte.is_ascii_graphic());
    Err(match () {
        () if *http_port == 0 || *https_port == 0 || http_port == https_port => {
            "the gateway needs two different ports from 1 to 65535"
        }
        () if settings.proxy_protocol && trusted_proxies.is_empty() => {
            "only trusted proxies may use the PROXY protocol: name them with --trusted-proxy"
        }
        () if nodes.len().max(trusted_proxies.len()) > 1000 => "at most 1000 constraints and proxies are allowed",
        () if !acme_directory.starts_with("https://") || !is_word(acme_directory) => {
            "the ACME directory is an https URL"
        }
        () if !(is_word(acme_email) && (acme_email.is_empty() || acme_email.contains('@'))) => {
            "the e-mail address is like ops@example.com"
        }
        () if !is_word(&settings.acme_profile) => "the ACME profile is one word, like tlsserver",
        () if acme_root.len() > MAX_SECRET || !(acme_root.is_empty() || pem::validity(acme_root).is_some()) => {
            "the ACME root is a certificate in the format PEM"
        }
        () => return Ok(()),
    }
    .into())
}

/// The certificate that a host's routes ask for.
pub fn source(state: &State, host: &str) -> Tls {
    let routes = if state.has_routes() { state.routes_of(host) } else { Vec::new() };
    routes.into_iter().map(|(route, _)| route.tls).max().unwrap_or(Tls::None)
}

/// `None` for a host without TLS.
pub fn certificate_status(state: &State, host: &str) -> Option<CertificateStatus> {
    let (record, unreadable) = match renewal::record(state, host) {
        Ok(record) => (record.unwrap_or_default(), None),
        Err(error) => (Default::default(), Some(error.to_string())),
    };
    let managed = (!record.pem.0.is_empty()).then_some(record.expires);
    let (source, expires, failure) = match source(state, host) {
        Tls::None => return None,
        Tls::Internal => ("internal", managed, record.failure),
        Tls::Acme => ("acme", managed, record.failure),
        Tls::Secret { chain, .. } => {
            ("secret", secret(state, &chain).and_then(|text| pem::validity(&text)).map(|(_, end)| end), None)
        }
    };
    let error = unreadable.or_else(|| failure.map(|failure| failure.explain(host))).unwrap_or_default();
    Some(CertificateStatus { host: host.to_owned(), source: source.into(), expires, error })
}

fn secret(state: &State, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&state.secrets().named(name)?.spec.data.0).into())
}

fn check_managers(state: &State) -> Result<(), String> {
    let text = "a manager runs a release without routes, autoscaling and canaries: upgrade all managers first";
    if state.cluster_version() < GATEWAY_VERSION { Err(text.into()) } else { Ok(()) }
}
