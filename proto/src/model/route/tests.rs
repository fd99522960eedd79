use super::*;

fn labels(text: &str) -> Labels {
    let pairs = text.split('|').filter_map(|pair| pair.split_once('='));
    pairs.map(|(rest, value)| (format!("{ROUTE_LABEL}{rest}"), value.into())).collect()
}

#[test]
fn a_host_is_a_whole_route() {
    for (text, address, port, tls) in [
        ("Shop.Example.com.", "shop.example.com", 80, Tls::Acme),
        ("https://shop.example.com/api/ -> 3000", "shop.example.com/api", 3000, Tls::Acme),
        ("http://api.example.com->81", "api.example.com", 81, Tls::None),
        ("*.shop.test", "*.shop.test", 80, Tls::Internal),
        ("*.example.com", "*.example.com", 80, Tls::Acme),
        ("192.0.2.1", "192.0.2.1", 80, Tls::Internal),
        ("nas", "nas", 80, Tls::Internal),
        ("a.latest", "a.latest", 80, Tls::Acme),
        ("/a/%62", "*/a/b", 80, Tls::None),
    ] {
        let route = read(&labels(&format!("={text}"))).unwrap().remove(0);
        assert_eq!((&*route.address(), route.port, route.tls), (address, port, tls));
    }
    assert_eq!(read(&labels("r=x|-by=y|s.a=z")), Ok(Vec::new()));
}

#[test]
fn options_belong_to_the_routes_of_their_label() {
    let labels =
        labels("=a.lan,b.lan|.port=81|.x=c.lan/|.x.exact=true|.x.tls=chain|.x.tls-key=key|.x.basic-auth=users");
    let routes = read(&labels).unwrap();
    let shown: Vec<_> = routes.iter().map(|route| (route.address(), route.port)).collect();
    assert_eq!(shown, [("a.lan".into(), 81), ("b.lan".into(), 81), ("c.lan/ (exact)".into(), 80)]);
    assert_eq!(routes[2].tls, Tls::Secret { chain: "chain".into(), key: "key".into() });
    assert_eq!(secrets(&labels).collect::<Vec<_>>(), ["users", "chain", "key"]);
}

#[test]
fn mistakes_are_named() {
    for (text, part) in [
        ("=", "is like shop.example.com"),
        ("=a.lan:3000", "-> 3000"),
        ("=a.lan -> 0", "from 1 to 65535"),
        ("=tcp://a.lan", "publish a port"),
        ("=a.lan/api/*", "plain prefix"),
        ("=a.lan/../x", "invalid path"),
        ("=a.lan,a.lan/", "two routes for a.lan"),
        (".x.port=1", "skep.route.x, which is missing"),
        (".x=a.lan|.x.alow=10.0.0.0/8", "unknown option alow"),
        ("=a.lan|.allow=", "a list like"),
        ("=a.lan|.tls-key=key", "only for a secret"),
        ("=a.lan|.weight=5", "needs a group"),
        ("=a.lan|.redirect-to=b.lan", "a URL"),
    ] {
        let error = read(&labels(text)).unwrap_err();
        assert!(error.to_string().contains(part), "{text}: {error}");
    }
}

/// The first three are from RFC 3986, sections 5.2.4 and 6.2.2.
#[test]
fn paths_are_normalised() {
    for (written, read) in [
        ("/a/b/c/./../../g", Some("/a/g")),
        ("/mid/content=5/../6", Some("/mid/6")),
        ("/./b/../b/%63/%7bfoo%7d", Some("/b/c/%7Bfoo%7D")),
        ("/a/%2e%2E/b/.", Some("/b/")),
        ("/a//b/.well-known", Some("/a//b/.well-known")),
        ("/%252e%252e/x", Some("/%252e%252e/x")),
        ("/a/../%2e%2e/b", None),
        ("/a%", None),
        ("/a%+1", None),
        ("/a%00", None),
        ("*", None),
    ] {
        assert_eq!(path::normalised(written).as_deref(), read, "{written}");
    }
}

#[test]
fn a_lenient_server_sees_more_separators() {
    for written in ["//admin", "/x/..%2Fadmin", "/x/..;/admin", "/x\\..\\admin", "/admin;a=b", "/%2Fadmin"] {
        assert_eq!(path::lenient(written).as_deref(), Some("/admin"), "{written}");
    }
    assert_eq!(path::lenient("/a%20b"), None);
}
