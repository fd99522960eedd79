//! What the labels of a service say about its placement.

use skep_proto::labels::{DISPLACE_LABEL, MAX_SKEW_LABEL, PLACEMENT_LABEL, PRIORITY_LABEL};
use skep_proto::model::Service;

pub(crate) fn priority(service: &Service) -> i32 {
    label(service, PRIORITY_LABEL).and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(crate) fn displaces(service: &Service) -> bool {
    label(service, DISPLACE_LABEL) != Some("false")
}

pub(crate) fn packs(service: &Service) -> bool {
    label(service, PLACEMENT_LABEL) == Some("pack")
}

pub(crate) fn max_skew(service: &Service) -> Option<u32> {
    label(service, MAX_SKEW_LABEL)?.parse().ok()
}

pub(super) fn label<'a>(service: &'a Service, key: &str) -> Option<&'a str> {
    service.spec.annotations.labels.get(key).map(String::as_str)
}
