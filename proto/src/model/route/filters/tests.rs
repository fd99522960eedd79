use super::forward_auth::Server;
use super::template::Variables;
use super::*;
use crate::model::Labels;
use crate::model::route::{self, Route};

/// Options have `|` between them.
fn routes(address: &str, options: &str) -> Result<Vec<Route>, String> {
    let options = options.split('|').filter_map(|pair| pair.split_once('='));
    let options = options.map(|(name, value)| (format!("{ROUTE_LABEL}.{name}"), value.to_owned()));
    route::read(&options.chain([(ROUTE_LABEL.into(), address.into())]).collect::<Labels>())
        .map_err(|error| error.to_string())
}

fn route(address: &str, options: &str) -> Route {
    routes(address, options).unwrap().remove(0)
}

fn filters(options: &str) -> Filters {
    Filters::clone(&route("a.test", options).filters.unwrap())
}

#[test]
fn mistakes_are_named() {
    for (options, part) in [
        ("response-headers=X-A b", "X-Frame-Options: DENY"),
        ("response-headers=X-A: b\rSet-Cookie: c", "X-Frame-Options: DENY"),
        ("request-headers=Content-Length: 0", "without Host"),
        ("hsts-subdomains=true", "hsts-subdomains, which needs hsts"),
        ("hsts=24h|hsts-subdomains=true|hsts-preload=true", "1y or more"),
        ("cors-origins=*|cors-credentials=true", "list them"),
        ("cors-origins=*,https://a.test:1", "a list like https://"),
        ("forward-auth-headers=Remote-User", "needs forward-auth"),
        ("forward-auth=http://sso:80/a/../admin", "a URL of a service"),
        ("forward-auth=http://sso:80/a%2Fadmin", "a URL of a service"),
        ("forward-auth=http://user@sso/a", "a URL of a service"),
        ("rate-limit=0/s burst 1", "like 10/s"),
        ("redirect-url=/$request_uri;", "a URL or a path"),
        ("redirect-url=https://b.test/?a=$uri", "no variables but"),
        ("redirect-status=301", "needs redirect-to or redirect-url"),
        ("redirect-to=https://b.test|redirect-url=/b", "remove one"),
    ] {
        let error = routes("a.test", options).unwrap_err();
        assert!(error.contains(part), "{options}: {error}");
    }
}

#[test]
fn a_stored_route_with_the_name_of_a_later_option_stays_a_route() {
    for label in ["compress=zip.test", "forward-auth=https://sso.test", "hsts=nas -> 81"] {
        let all = routes("a.test", label).unwrap();
        assert!(all.len() == 2 && all.iter().all(|route| route.filters.is_none()), "{label}");
    }
}

/// Earlier releases read the label like any name that is no option.
#[test]
fn earlier_releases_read_no_route_of_a_service_with_forward_authentication() {
    for typed in ["https://sso.test/verify", "http://sso/verify", "http://sso:9091", "https://$host/oauth2/auth"] {
        let mut labels = Labels::from([(ROUTE_FORWARD_AUTH_LABEL.into(), typed.into())]);
        settings::normalise(&mut labels, settings::Object::Service);
        let stored = &labels[ROUTE_FORWARD_AUTH_LABEL];
        assert_eq!(ForwardAuth::parse(stored).unwrap(), ForwardAuth::parse(typed).unwrap());
        assert!(routes("a.test", &format!("other={stored}")).is_err(), "{stored}");
    }
}

/// The first is from RFC 6797 section 6.2, the second from hstspreload.org.
#[test]
fn hsts_has_its_directives() {
    assert_eq!(filters("hsts=8760h").hsts.unwrap(), "max-age=31536000");
    let preloaded = filters("hsts=17520h|hsts-subdomains=true|hsts-preload=true");
    assert_eq!(preloaded.hsts.unwrap(), "max-age=63072000; includeSubDomains; preload");
}

#[test]
fn an_origin_matches_by_scheme_host_and_port() {
    let cors = filters("cors-origins=HTTPS://App.test:443/, https://*.b.test:8443").cors.unwrap();
    assert!(cors.allows("https://app.test") && cors.allows("https://x.b.test:8443"));
    let others = "http://app.test https://app.test:8443 https://app.test.evil.test https://x.y.b.test:8443 \
                  https://b.test:8443 https://xb.test:8443 null";
    others.split(' ').for_each(|origin| assert!(!cors.allows(origin), "{origin}"));
}

#[test]
fn a_burst_is_the_count_unless_it_is_named() {
    let rate = |millis, burst| Rate { interval: Duration::from_millis(millis), burst };
    assert_eq!(filters("rate-limit=10/s burst 50, 120/m").rates, [rate(100, 50), rate(500, 120)]);
}

/// The templates are from the manuals of ingress-nginx and Authelia.
#[test]
fn a_page_that_signs_in_learns_where_to_return() {
    let request =
        Variables { scheme: "https", host: "a.test", authority: "a.test:8443", method: "GET", target: "/x?y=$host&z" };
    let url = |text| Template::parse(text).unwrap().expand_with_return(&request);
    assert_eq!(
        url("https://$host/oauth2/start?rd=$escaped_request_uri"),
        "https://a.test/oauth2/start?rd=%2Fx%3Fy%3D%24host%26z"
    );
    assert_eq!(
        url("https://auth.example.com?rm=$request_method"),
        "https://auth.example.com?rm=GET&rd=https%3A%2F%2Fa.test%3A8443%2Fx%3Fy%3D%24host%26z"
    );
}

#[test]
fn only_an_open_route_serves_the_authentication() {
    let guarded = route("a.test/admin", "forward-auth=http://sso:4180/oauth2/auth?allowed_groups=ops");
    let auth = guarded.forward_auth().unwrap();
    assert!(guarded.has_guard() && auth.server == Server::Service("sso".into(), Some(4180)));
    for (address, options, serves) in [
        ("b.test -> 4180", "", true),
        ("a.test/oauth2 -> 4180", "", true),
        ("b.test -> 81", "", false),
        ("b.test/oauth -> 4180", "", false),
        ("b.test -> 4180", "allow=::1", false),
        ("b.test/oauth2 -> 4180", "strip-path=true", false),
    ] {
        assert_eq!(auth.is_served_by(&route(address, options), &guarded), serves, "{address} {options}");
    }
    let by_host = ForwardAuth::parse("https://$host/oauth2/auth").unwrap();
    assert_eq!(["a.test/oauth2", "a.test"].map(|own| by_host.is_served_by(&route(own, ""), &guarded)), [true, false]);
}
