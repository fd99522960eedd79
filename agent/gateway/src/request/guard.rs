//! What the gateway answers itself once it has found a request's rule: refusals, redirects and preflights.

use std::sync::Arc;
use std::time::Instant;

use hyper::http::request::Parts;
use skep_proto::model::route::{Route, Tls, path};

use super::Selection;
use super::filters::cors;
use super::local_response::LocalResponse;
use crate::Gateway;
use crate::table::{Rule, Table};

/// The checks that need no waiting. Passwords and authentication services are asked after them.
pub fn check(gateway: &Gateway, table: &Table, selection: &Selection, head: &Parts) -> Result<(), LocalResponse> {
    let Selection { rule, origin, host } = selection;
    if rule.first().is_reserved {
        return Err(LocalResponse::Incomplete);
    }
    let allows = |route: &Route| !origin.is_unknown && route.allow.iter().any(|net| net.contains(&origin.address));
    if !rule.routes().all(|route| route.allow.is_empty() || allows(route)) {
        return Err(LocalResponse::Forbidden);
    }
    for rule in [Some(rule), other_case(table, selection, head)].into_iter().flatten() {
        if let Some(route) = rule.routes().find(|route| route.filters.as_ref().is_some_and(|own| !own.rates.is_empty()))
        {
            gateway.limiter.admit(route, origin.address, Instant::now()).map_err(LocalResponse::Limited)?;
        }
    }
    let route = &rule.first().route;
    let filters = route.filters.as_deref();
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let needs_https = !origin.is_https && rule.routes().any(|route| route.redirects_http && route.tls != Tls::None);
    // A browser learns HSTS only over HTTPS, from the host itself.
    let is_https_first =
        needs_https && filters.is_some_and(|own| own.hsts.is_some()) && table.certificate(Some(host)).is_some();
    if !route.redirect_to.is_empty() && !is_https_first {
        let url = match filters.and_then(|filters| filters.redirect_url.as_ref()) {
            Some(template) => template.expand(&selection.address(head).variables()),
            None => {
                let rest = &target[route.path.trim_end_matches('/').len()..];
                let url = &route.redirect_to;
                format!("{}{rest}", if rest.starts_with('/') { url.trim_end_matches('/') } else { url })
            }
        };
        return Err(LocalResponse::Redirect(filters.map_or(308, |filters| filters.redirect_status), url));
    }
    if needs_https {
        let port = Some(table.settings.https_port).filter(|port| *port != 443).map(|port| format!(":{port}"));
        match table.certificate(Some(host)) {
            Some(_) => {
                let url = format!("https://{host}{}{target}", port.unwrap_or_default());
                return Err(LocalResponse::Redirect(308, url));
            }
            // Nobody is asked for a password or a session in the clear by accident.
            None if rule.routes().any(|route| !route.basic_auth.is_empty() || route.forward_auth().is_some()) => {
                return Err(LocalResponse::NoCertificate);
            }
            None => {}
        }
    }
    let Some(filters) = filters else { return Ok(()) };
    // Browsers send no credentials with it, so it must not depend on them.
    if filters.cors.is_some() && cors::is_preflight(head) {
        return Err(LocalResponse::Preflight);
    }
    let is_root = |_: &_| head.uri.path().trim_end_matches('/') == route.path.trim_end_matches('/');
    match filters.redirect_root.as_ref().filter(is_root) {
        Some(template) => Err(LocalResponse::Redirect(302, template.expand(&selection.address(head).variables()))),
        None => Ok(()),
    }
}

/// The rule of the path in lower case, if that is another one: many servers take `/LOGIN` for `/login`.
fn other_case<'a>(table: &'a Table, selection: &Selection, head: &Parts) -> Option<&'a Arc<Rule>> {
    let path = path::normalised(head.uri.path()).filter(|path| path.bytes().any(|byte| byte.is_ascii_uppercase()))?;
    let lower = path::lenient(&path).as_deref().unwrap_or(&path).to_ascii_lowercase();
    table.rule(&selection.host, &lower).filter(|other| !Arc::ptr_eq(other, &selection.rule))
}
