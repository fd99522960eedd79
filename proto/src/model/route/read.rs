//! Reads routes from labels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::{MAX_ROUTES, Route, TaskProtocol, Tls, path};
use crate::labels::{ROUTE_LABEL, family};
use crate::model::Labels;
use crate::units::{parse_duration, parse_size};

pub const OPTIONS: [&str; 17] = [
    "port",
    "exact",
    "protocol",
    "tls",
    "tls-key",
    "redirect-http",
    "strip-path",
    "redirect-to",
    "allow",
    "basic-auth",
    "sticky",
    "hold",
    "drain",
    "timeout",
    "max-body",
    "group",
    "weight",
];
/// No public authority signs names with these endings.
const LOCAL: [&str; 8] = ["localhost", "test", "internal", "lan", "local", "home.arpa", "invalid", "example"];
const MAX_PATH: usize = 1024;

/// # Errors
/// The invalid label, and what it may be.
pub fn read(labels: &Labels) -> Result<Vec<Route>, String> {
    let mut named: BTreeMap<&str, (Option<&str>, Vec<_>)> = BTreeMap::new();
    for (rest, value) in family(labels, ROUTE_LABEL) {
        match rest.split_once('.').or_else(|| OPTIONS.contains(&rest).then_some(("", rest))) {
            Some((name, option)) => named.entry(name).or_default().1.push((option, value)),
            None => named.entry(rest).or_default().0 = Some(value),
        }
    }
    let (mut routes, mut addresses) = (Vec::new(), BTreeSet::new());
    for (name, (texts, options)) in named {
        let label = if name.is_empty() { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{name}") };
        let texts = texts.ok_or_else(|| format!("there are options for the label {label}, which is missing"))?;
        for text in texts.split(',') {
            let route = read_one(text.trim(), &options).map_err(|why| format!("the label {label} {why}"))?;
            if !addresses.insert(route.address()) {
                return Err(format!("the service has two routes for {}", route.address()));
            }
            if addresses.len() > MAX_ROUTES {
                return Err(format!("a service has at most {MAX_ROUTES} routes"));
            }
            routes.push(route);
        }
    }
    Ok(routes)
}

/// An address with or without the length of a prefix.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

fn read_one(text: &str, options: &[(&str, &str)]) -> Result<Route, String> {
    let (url, port) = text.split_once("->").map_or((text, "80"), |(url, port)| (url.trim(), port.trim()));
    let (is_plain, url) = match url.split_once("://") {
        Some(("http", rest)) => (true, rest),
        Some(("https", rest)) => (false, rest),
        Some((scheme, _)) => return Err(format!("is for http or https, not {scheme:?}: publish a port instead")),
        None => (false, url),
    };
    let (host, written) = url.split_at(url.find('/').unwrap_or(url.len()));
    let is_path = written.len() <= MAX_PATH && written.bytes().all(|b| b.is_ascii_graphic() && !b"?#*\\;".contains(&b));
    let whole = path::normalised(if written.is_empty() { "/" } else { written }).filter(|_| is_path);
    let whole = whole.ok_or_else(|| format!("has the invalid path {written:?}: write a plain prefix, like /api"))?;
    let host = read_host(host).filter(|_| !url.is_empty());
    let host =
        host.ok_or_else(|| format!("is like shop.example.com, or shop.example.com/api -> 3000; not {text:?}"))?;
    let mut route = Route {
        tls: if is_plain { Tls::None } else { automatic(&host) },
        host,
        path: whole.into_owned(),
        is_exact: false,
        port: 80,
        protocol: TaskProtocol::Http,
        redirects_http: true,
        strips_path: false,
        redirect_to: String::new(),
        allow: Vec::new(),
        basic_auth: String::new(),
        is_sticky: false,
        hold: Duration::from_secs(30),
        drain: Duration::from_secs(30),
        timeout: Duration::from_secs(300),
        max_body: None,
        group: String::new(),
        weight: None,
    };
    // In the order of the labels, `tls` comes before `tls-key`.
    for (option, value) in [("port", port)].iter().chain(options) {
        set(&mut route, option, value).map_err(|what| match OPTIONS.contains(option) {
            true => format!("has the {option} {value:?}, but that is {what}"),
            false => format!("has the unknown option {option}; these exist: {}", OPTIONS.join(", ")),
        })?;
    }
    if !route.is_exact {
        route.path.truncate(route.path.trim_end_matches('/').len());
    }
    match &route.tls {
        Tls::Acme if route.host.starts_with('*') => {
            Err("is a wildcard, which needs DNS-01; skep lacks that, so name a secret in the option tls".into())
        }
        Tls::Internal if route.host.is_empty() => Err("needs a host for its certificate".into()),
        _ if route.weight.is_some() && route.group.is_empty() => Err("has a weight, which needs a group".into()),
        _ => Ok(route),
    }
}

fn read_host(text: &str) -> Option<String> {
    let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if matches!(&*host, "" | "*") {
        return Some(String::new());
    }
    (host.len() <= 253 && host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label)).then_some(host)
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
fn set(route: &mut Route, option: &str, value: &str) -> Result<(), &'static str> {
    let flag = || value.parse::<bool>().map_err(|_| "true or false");
    let time = |hours: u64, what| parse_duration(value).filter(|time| time.as_secs() <= hours * 3600).ok_or(what);
    let secret = || Some(value.to_owned()).filter(|name| !name.is_empty()).ok_or("the name of a secret");
    match option {
        "port" => route.port = value.parse().ok().filter(|port| *port > 0).ok_or("a number from 1 to 65535")?,
        "exact" => route.is_exact = flag()?,
        "protocol" => {
            route.protocol = match value {
                "http" => TaskProtocol::Http,
                "h2c" | "grpc" => TaskProtocol::H2c,
                "https" => TaskProtocol::Https,
                _ => return Err("http, h2c, grpc or https"),
            }
        }
        "tls" => {
            route.tls = match value {
                "auto" => automatic(&route.host),
                "internal" => Tls::Internal,
                "none" => Tls::None,
                _ => Tls::Secret { chain: secret()?, key: secret()? },
            }
        }
        "tls-key" => match &mut route.tls {
            Tls::Secret { key, .. } => *key = secret()?,
            Tls::None | Tls::Internal | Tls::Acme => return Err("only for a secret in the option tls"),
        },
        "redirect-http" => route.redirects_http = flag()?,
        "strip-path" => route.strips_path = flag()?,
        "redirect-to" => {
            let rest = value.strip_prefix("https://").or_else(|| value.strip_prefix("http://"));
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
            rest.filter(|rest| rest.starts_with(char::is_alphanumeric) && rest.bytes().all(is_plain))
                .ok_or("a URL without a query, like https://example.com")?;
            value.trim_end_matches('/').clone_into(&mut route.redirect_to);
        }
        "allow" => {
            let networks = value.split(',').map(|text| parse_network(text.trim()));
            route.allow = networks.collect::<Option<_>>().ok_or("a list like 192.0.2.0/24,2001:db8::1")?;
        }
        "basic-auth" => route.basic_auth = secret()?,
        "sticky" => route.is_sticky = flag()?,
        "hold" => route.hold = time(1, "a duration up to 1h, like 30s")?,
        "drain" => route.drain = time(1, "a duration up to 1h, like 30s")?,
        "timeout" => {
            let what = "a duration from 1s to 168h";
            route.timeout = Some(time(168, what)?).filter(|time| time.as_secs() > 0).ok_or(what)?;
        }
        "max-body" => route.max_body = Some(parse_size(value).ok_or("a size like 10m")?).filter(|size| *size > 0),
        "group" => value.clone_into(&mut route.group),
        "weight" => route.weight = Some(value.parse().ok().filter(|n| *n <= 100).ok_or("a number from 0 to 100")?),
        _ => return Err("unknown"),
    }
    Ok(())
}
