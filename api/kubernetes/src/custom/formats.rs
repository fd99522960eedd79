//! The formats of strings that are checked. As in Kubernetes, any other format accepts everything.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use skep_proto::units::parse_signed_duration;

use crate::names::{is_label, is_subdomain};
use crate::schema::check::is_base64;

pub fn is_valid(format: &str, text: &str) -> bool {
    let is_hex = |part: &str| part.chars().all(|c| c.is_ascii_hexdigit());
    match format {
        "byte" => is_base64(text),
        "cidr" => text.parse::<IpNet>().is_ok(),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "date-time" | "datetime" => !text.contains(' ') && text.parse::<jiff::Timestamp>().is_ok(),
        "duration" => parse_signed_duration(text).is_some(),
        "email" => text.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty()),
        "hostname" => is_subdomain(&text.to_lowercase()),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "k8s-long-name" => is_subdomain(text),
        "k8s-short-name" => is_label(text),
        "uri" => text.starts_with('/') || url::Url::parse(text).is_ok(),
        "uuid" | "uuid3" | "uuid4" | "uuid5" => text.split('-').all(is_hex) && text.replace('-', "").len() == 32,
        _ => true,
    }
}
