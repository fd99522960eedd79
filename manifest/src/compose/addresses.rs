//! Hosts below the cluster's base domain, for routes that name only a port.

use std::rc::Rc;

use super::names;
use super::paths::{fields, items};
use crate::problem::Problems;
use crate::reader::Options;
use crate::yaml::{Entry, Node, Value};

pub fn host(name: &str, domain: &str) -> String {
    format!("{}.{domain}", names::of_dns(&name.replace('_', "-")).to_ascii_lowercase())
}

/// The first service with such a route gets the stack's name, and each further one `SERVICE-STACK`.
pub fn complete(tree: &Rc<Node>, stack: &str, options: &Options, problems: &mut Problems) -> Rc<Node> {
    let mut first = None;
    let mut complete = |service: &str, route: &Rc<Node>| {
        if !lacks_host(route) {
            return route.clone();
        }
        let is_first = *first.get_or_insert_with(|| service.to_owned()) == service;
        let advice = "name a host, or give the cluster a base domain with `skep gateway update --domain DOMAIN`";
        let host = match (&*options.domain, is_first) {
            ("", true) if options.own_environment.is_none() => {
                problems
                    .warn(route.location, format!("this route answers at each node's address, without TLS: {advice}"));
                "*".to_owned()
            }
            ("", _) => {
                problems.add(route.location, format!("this route has no host: {advice}"));
                "*".to_owned()
            }
            (domain, true) => host(stack, domain),
            (domain, false) => host(&format!("{service}-{stack}"), domain),
        };
        with_host(route, host)
    };
    let mut of_service = |service: &Entry| {
        fields(&service.value, |field| match (&*field.key, &field.value.value) {
            ("x-route", Value::Sequence(_)) => Some(items(&field.value, |route| complete(&service.key, route))),
            ("x-route", _) => Some(complete(&service.key, &field.value)),
            _ => None,
        })
    };
    fields(tree, |top| (top.key == "services").then(|| fields(&top.value, |service| Some(of_service(service)))))
}

/// `0` has always turned a route off.
fn lacks_host(route: &Node) -> bool {
    match &route.value {
        Value::Mapping(_) => route.get("port").is_some() && route.get("host").or(route.get("path")).is_none(),
        Value::Scalar { text, .. } => text.parse::<u16>().is_ok_and(|port| port > 0),
        Value::Sequence(_) => false,
    }
}

fn with_host(route: &Node, host: String) -> Rc<Node> {
    let location = route.location;
    let scalar = |text| Rc::new(Node::new(location, Value::Scalar { text, quoted: true }, None));
    let Value::Mapping(entries) = &route.value else {
        return scalar(format!("{host} -> {}", route.as_text().unwrap_or_default()));
    };
    let host = Entry { key: "host".to_owned(), location, value: scalar(host) };
    Rc::new(Node::new(location, Value::Mapping(entries.iter().cloned().chain([host]).collect()), route.tag))
}
