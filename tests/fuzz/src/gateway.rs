//! What the gateway reads itself: labels, users, settings for DNS-01, the path of a request, and the header of the PROXY protocol.

use skep_proto::model::Labels;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::canary::CanaryRules;
use skep_proto::model::dns_provider::{DnsProvider, TsigKey};
use skep_proto::model::route::filters::Filters;
use skep_proto::model::route::filters::template::Variables;
use skep_proto::model::route::{self, path};
use skep_proto::model::users::Users;

pub fn check(input: &[u8]) {
    _ = skep_gateway::parse_proxy_header(input);
    let text = String::from_utf8_lossy(input);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let labels: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    drop((Autoscale::read(&labels), CanaryRules::read(&labels), Users::read(&text)));
    // These become values of headers.
    for route in route::read(&labels).unwrap_or_default() {
        assert!([route.host, route.path, route.redirect_to].concat().bytes().all(|byte| byte.is_ascii_graphic()));
        if let Some(filters) = &route.filters {
            check_filters(filters, &text);
        }
    }
    drop((DnsProvider::parse(&text), TsigKey::parse(&text)));
    // A task that normalises the path again finds the one that was matched.
    if let Some(normal) = path::normalised(&text) {
        assert_eq!(path::normalised(&normal).as_ref(), Some(&normal));
        assert!(normal.split('/').all(|segment| segment != ".." && segment != "."));
        drop(path::lenient(&normal));
    }
}

/// The gateway makes headers of these without another check.
fn check_filters(filters: &Filters, input: &str) {
    let is_value = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() || b" \t".contains(&byte));
    let is_name = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
    let mut headers = filters.request_headers.iter().chain(&filters.response_headers);
    assert!(headers.all(|header| is_name(&header.name) && is_value(&header.value)));
    assert!(filters.forward_auth.iter().flat_map(|auth| &auth.headers).all(|name| is_name(name)));
    assert!(filters.rates.iter().all(|rate| rate.burst > 0 && !rate.interval.is_zero()));
    if let Some(cors) = &filters.cors {
        assert!([&cors.methods, &cors.headers, &cors.expose].iter().all(|list| is_value(list)));
        assert!(cors.is_public() || !cors.allows(input) || is_value(input));
    }
    let request = Variables { scheme: "https", host: "a.test", authority: "a.test", method: "GET", target: "//b.test" };
    for template in filters.redirect_url.iter().chain(&filters.redirect_root) {
        assert!(is_value(&template.expand_with_return(&request)) && !template.expand(&request).starts_with("//"));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 10] = [
        b"skep.route=a.test\nskep.route.response-headers=X-Frame-Options: DENY\nskep.route.hsts=24h\n\
          skep.route.cors-origins=https://*.b.test:81\nskep.route.rate-limit=10/s burst 50,300/m",
        b"skep.route=a.test\nskep.route.forward-auth=http://sso:9091/verify?a=b\nskep.route.forward-auth-headers=X-User\n\
          skep.route.redirect-url=$scheme://www.$host$request_uri\nskep.route.redirect-root=/app",
        b"rfc2136:[2001:db8::1]:53",
        b"hmac-sha256:acme.:YWJj",
        b"skep.route=a.test/api -> 3000, http://*.b.test\nskep.route.allow=10.0.0.0/8,::1\nskep.route.max-body=10m\n\
          skep.route.old=c.test\nskep.route.old.redirect-to=https://a.test/x\nskep.route.hold=1m30s",
        b"skep.autoscale.min=0\nskep.autoscale.max=9\nskep.autoscale.cpu=70%\nskep.canary.steps=10,50",
        b"a:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\nb:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=",
        b"/a/%2e%2E/b/./c%2f..;x//%7e%25\\d/..",
        b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 443\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x7f\0\0\x01\xdc\x04\0\x50",
    ];
    inputs.map(<[u8]>::to_vec).into()
}
