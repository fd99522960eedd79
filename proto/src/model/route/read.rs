//! Reads routes from labels.

use std::collections::{BTreeMap, BTreeSet};

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::error::{Expected, RouteError, RouteFault};
use super::filters::{self, Filters};
use super::{MAX_ROUTES, Route, RouteAddress, TaskProtocol, Tls, path};
use crate::labels::{self, ROUTE_LABEL, family};
use crate::model::Labels;
use crate::settings::{self, Value};

/// No public authority signs names with these endings.
const LOCAL: [&str; 8] = ["localhost", "test", "internal", "lan", "local", "home.arpa", "invalid", "example"];
const MAX_PATH: usize = 1024;

/// # Errors
/// The invalid label, and what it may be.
pub fn read(labels: &Labels) -> Result<Vec<Route>, RouteError> {
    Ok(read_named(labels)?.into_iter().map(|(_, route)| route).collect())
}

/// The same with the name of each route's label, which is empty for `skep.route`.
pub(super) fn read_named(labels: &Labels) -> Result<Vec<(&str, Route)>, RouteError> {
    let mut named: BTreeMap<&str, (Option<&str>, Vec<_>)> = BTreeMap::new();
    for (rest, value) in family(labels, ROUTE_LABEL) {
        match rest.split_once('.').or_else(|| is_option(rest, value).then_some(("", rest))) {
            Some((name, option)) => named.entry(name).or_default().1.push((option, value)),
            None => named.entry(rest).or_default().0 = Some(value),
        }
    }
    let mut routes = Vec::new();
    let mut addresses = BTreeSet::new();
    for (name, (texts, options)) in named {
        let label = if name.is_empty() { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{name}") };
        let texts = texts.ok_or_else(|| RouteError::MissingLabel { label: label.clone() })?;
        let invalid = |why| RouteError::Label { label: label.clone(), why };
        let filters = Filters::read(&options).map_err(invalid)?.map(Arc::new);
        for text in texts.split(',') {
            let mut route = Route { filters: filters.clone(), ..read_one(text.trim(), &options).map_err(invalid)? };
            if let Some(url) = filters.as_ref().and_then(|filters| filters.redirect_url.as_ref()) {
                route.redirect_to = url.as_str().into();
            }
            if !addresses.insert(route.address()) {
                return Err(RouteError::Duplicate { address: route.address() });
            }
            if addresses.len() > MAX_ROUTES {
                return Err(RouteError::TooMany);
            }
            routes.push((name, route));
        }
    }
    Ok(routes)
}

/// The hosts and paths in labels, whatever their ports and options are.
pub(super) fn addresses(labels: &Labels) -> Vec<RouteAddress> {
    let named = family(labels, ROUTE_LABEL).filter(|(rest, value)| !rest.contains('.') && !is_option(rest, value));
    let urls = named.flat_map(|(_, texts)| texts.split(',')).filter_map(|text| text.split("->").next());
    let all = urls.filter_map(|url| read_one(url.trim(), &[]).ok()).take(MAX_ROUTES);
    all.map(RouteAddress::from).collect::<BTreeSet<_>>().into_iter().collect()
}

/// An address with or without the length of a prefix.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Earlier releases have stored routes under names that are options now. New labels with such values are refused by
/// [`settings::check_values`].
fn is_option(name: &str, value: &str) -> bool {
    let is_route = || value.split(',').all(|text| read_one(text.trim(), &[]).is_ok());
    settings::option(ROUTE_LABEL, name)
        .is_some_and(|setting| !filters::is_option(setting.key) || setting.kind.parse(value).is_some() || !is_route())
}

fn read_one(text: &str, options: &[(&str, &str)]) -> Result<Route, RouteFault> {
    let (url, port) = text.split_once("->").map_or((text, "80"), |(url, port)| (url.trim(), port.trim()));
    let (is_plain, url) = match url.split_once("://") {
        Some(("http", rest)) => (true, rest),
        Some(("https", rest)) => (false, rest),
        Some((scheme, _)) => return Err(RouteFault::Scheme { scheme: scheme.to_owned() }),
        None => (false, url),
    };
    let (host, written) = url.split_at(url.find('/').unwrap_or(url.len()));
    let is_path = written.len() <= MAX_PATH && written.bytes().all(|b| b.is_ascii_graphic() && !b"?#*\\;".contains(&b));
    let whole = if is_path { path::normalised(if written.is_empty() { "/" } else { written }) } else { None };
    let whole = whole.ok_or_else(|| RouteFault::Path { path: written.to_owned() })?;
    let host = if url.is_empty() { None } else { read_host(host) };
    let host = host.ok_or_else(|| RouteFault::Host { text: text.to_owned() })?;
    let tls = if is_plain { Tls::None } else { automatic(&host) };
    let mut route = Route { tls, ..Route::new(RouteAddress { host, path: whole.into_owned(), is_exact: false }) };
    // In the order of the labels, `tls` comes before `tls-key`.
    for (option, value) in [("port", port)].iter().chain(options) {
        let setting = settings::option(ROUTE_LABEL, option)
            .ok_or_else(|| RouteFault::UnknownOption { option: (*option).to_owned() })?;
        let invalid = |what| RouteFault::Value { option: (*option).to_owned(), value: (*value).to_owned(), what };
        let read = setting.kind.parse(value).ok_or_else(|| invalid(Expected::Type(&setting.kind)))?;
        set(&mut route, setting.key, read).map_err(invalid)?;
    }
    if !route.is_exact {
        route.path.truncate(route.path.trim_end_matches('/').len());
    }
    match &route.tls {
        Tls::Internal if route.host.is_empty() => Err(RouteFault::NoHost),
        _ if route.weight.is_some() && route.group.is_empty() => Err(RouteFault::NoGroup),
        _ => Ok(route),
    }
}

/// In lower case and without a final dot; empty for all hosts.
pub fn read_host(text: &str) -> Option<String> {
    let host = text.trim_suffix('.').to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if matches!(&*host, "" | "*") {
        return Some(String::new());
    }
    (host.len() <= 253 && host.trim_prefix("*.").split('.').all(is_label)).then_some(host)
}

fn automatic(host: &str) -> Tls {
    let has_ending = |ending: &&str| host.strip_suffix(*ending).is_some_and(|rest| rest.ends_with('.'));
    match host {
        "" => Tls::None,
        _ if !host.contains('.') || host.parse::<IpAddr>().is_ok() || LOCAL.iter().any(has_ending) => Tls::Internal,
        _ => Tls::Acme,
    }
}

/// The error says what the value may be.
fn set(route: &mut Route, key: &str, value: Value<'_>) -> Result<(), Expected> {
    match (key, value) {
        (labels::ROUTE_PORT_LABEL, Value::Number(port)) => route.port = port.try_into().map_err(|_| Expected::Port)?,
        (labels::ROUTE_EXACT_LABEL, Value::Flag(is_set)) => route.is_exact = is_set,
        (labels::ROUTE_PROTOCOL_LABEL, Value::Text("http")) => route.protocol = TaskProtocol::Http,
        (labels::ROUTE_PROTOCOL_LABEL, Value::Text("h2c" | "grpc")) => route.protocol = TaskProtocol::H2c,
        (labels::ROUTE_PROTOCOL_LABEL, Value::Text("https")) => route.protocol = TaskProtocol::Https,
        (labels::ROUTE_TLS_LABEL, Value::Text(text)) => {
            route.tls = match text {
                "auto" => automatic(&route.host),
                "internal" => Tls::Internal,
                "none" => Tls::None,
                secret => Tls::Secret { chain: secret.into(), key: secret.into() },
            }
        }
        (labels::ROUTE_TLS_KEY_LABEL, Value::Text(secret)) => match &mut route.tls {
            Tls::Secret { key, .. } => secret.clone_into(key),
            Tls::None | Tls::Internal | Tls::Acme => return Err(Expected::TlsSecret),
        },
        (labels::ROUTE_REDIRECT_HTTP_LABEL, Value::Flag(is_set)) => route.redirects_http = is_set,
        (labels::ROUTE_STRIP_PATH_LABEL, Value::Flag(is_set)) => route.strips_path = is_set,
        (labels::ROUTE_REDIRECT_TO_LABEL, Value::Text(url)) => route.redirect_to = url.into(),
        (labels::ROUTE_ALLOW_LABEL, Value::Networks(networks)) => route.allow = networks,
        (labels::ROUTE_BASIC_AUTH_LABEL, Value::Text(secret)) => route.basic_auth = secret.into(),
        (labels::ROUTE_STICKY_LABEL, Value::Flag(is_set)) => route.is_sticky = is_set,
        (labels::ROUTE_HOLD_LABEL, Value::Duration(time)) => route.hold = time,
        (labels::ROUTE_DRAIN_LABEL, Value::Duration(time)) => route.drain = time,
        (labels::ROUTE_TIMEOUT_LABEL, Value::Duration(time)) => route.timeout = time,
        (labels::ROUTE_MAX_BODY_LABEL, Value::Number(bytes)) => route.max_body = Some(bytes).filter(|bytes| *bytes > 0),
        (labels::ROUTE_GROUP_LABEL, Value::Text(group)) => route.group = group.into(),
        (labels::ROUTE_WEIGHT_LABEL, Value::Number(percent)) => route.weight = percent.try_into().ok(),
        _ if filters::is_option(key) => {}
        _ => return Err(Expected::Supported),
    }
    Ok(())
}
