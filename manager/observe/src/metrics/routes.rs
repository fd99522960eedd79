//! Metrics of routes, summed over all nodes. They are labelled by route and service, never by what a client sends.

use std::collections::BTreeMap;
use std::fmt::Write;

use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::traffic::{BOUNDS, RouteTraffic};

use super::{Kind, Text, escaped};

/// Empty without routes. The counters begin again with each leader.
pub fn of_routes(routes: &[RouteStatus]) -> String {
    let mut text = Text::default();
    if routes.is_empty() {
        return text.0;
    }
    let labels = |status: &RouteStatus| vec![("route", status.route.clone()), ("service", status.service.clone())];
    let by_class = routes.iter().flat_map(|status| {
        let classes = (1..).zip(&status.traffic.total.responses);
        classes.map(move |(class, count)| ([labels(status), vec![("code", format!("{class}xx"))]].concat(), *count))
    });
    text.metric(Kind::Counter, "skep_route_requests_total", "Requests that were answered.", by_class);
    let mut each = |kind, name, help, value: fn(&RouteTraffic) -> u64| {
        text.metric(kind, name, help, routes.iter().map(|status| (labels(status), value(&status.traffic))));
    };
    each(Kind::Gauge, "skep_route_requests_in_flight", "Requests in progress, without streams.", |of| of.in_flight);
    each(Kind::Gauge, "skep_route_requests_held", "Requests that wait for a task.", |of| of.held);
    each(Kind::Counter, "skep_route_retries_total", "Requests that were sent again.", |of| of.total.retries);
    each(Kind::Counter, "skep_route_bytes_total", "Bytes of the bodies of responses.", |of| of.total.bytes);
    durations(&mut text, routes);
    let certificates = routes.iter().filter_map(|status| status.certificate.as_ref());
    let ends: BTreeMap<_, _> =
        certificates.map(|one| (vec![("host", one.host.clone())], one.expires.map_or(0, |at| at.0 / 1000))).collect();
    let help = "Unix time at which the host's certificate ends; 0 without one.";
    text.metric(Kind::Gauge, "skep_certificate_expiry_timestamp_seconds", help, ends);
    text.0
}

fn durations(Text(text): &mut Text, routes: &[RouteStatus]) {
    const NAME: &str = "skep_route_request_duration_seconds";
    // Writing to a string cannot fail.
    _ = writeln!(text, "# HELP {NAME} Time until the head of the response.\n# TYPE {NAME} histogram");
    for RouteStatus { route, service, traffic, .. } in
        routes.iter().filter(|status| status.traffic.total.requests() > 0)
    {
        let labels = format!("route=\"{}\",service=\"{}\"", escaped(route), escaped(service));
        let mut count = 0_u64;
        let bounds = BOUNDS.iter().map(|millis| (*millis as f64 / 1000.0).to_string()).chain(["+Inf".to_owned()]);
        for (bound, more) in bounds.zip(&traffic.total.latencies) {
            count = count.saturating_add(*more);
            _ = writeln!(text, "{NAME}_bucket{{{labels},le=\"{bound}\"}} {count}");
        }
        let seconds = traffic.total.latency_micros as f64 / 1e6;
        _ = writeln!(text, "{NAME}_sum{{{labels}}} {seconds}\n{NAME}_count{{{labels}}} {count}");
    }
}
