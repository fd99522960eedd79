//! A guard that cannot be applied refuses.

use skep_proto::model::repository::Confidential;
use skep_proto::model::route::RouteAddress;

use super::*;

#[tokio::test]
async fn a_reserved_path_gets_no_broader_rule() {
    let mut node = Node::new();
    let reserved = vec![RouteAddress { host: "a".into(), path: "/admin".into(), is_exact: false }];
    let ingress = RoutedService { reserved, ..RoutedService::new(ServiceId(2), String::new()) };
    node.orders.apply(GatewayChange::PutService(Arc::new(ingress)));
    node.serve(1, "http://a", "").await;
    assert_eq!([outcome(&node.get("a", "/", "").await), outcome(&node.get("a", "/admin/x", "").await)], [1, 503]);
    node.serve(3, "http://a/admin", "").await;
    assert_eq!(outcome(&node.get("a", "/admin/x", "").await), 3);
    node.orders.apply(GatewayChange::RemoveService(ServiceId(3)));
    node.apply().await;
    assert_eq!(outcome(&node.get("a", "/admin/x", "").await), 503);
}

#[tokio::test]
async fn users_that_are_missing_or_unreadable_close_the_route() {
    let mut node = Node::new();
    node.route(2, "http://b", "basic-auth=users").secrets.insert("users".into(), Confidential("x:$6$y".into()));
    node.start(2, 2).await;
    node.serve(1, "http://a", "basic-auth=users").await;
    for host in ["a", "b"] {
        assert_eq!(outcome(&node.get(host, "/", "Authorization: Basic eDp5\r\n").await), 503);
    }
}

#[tokio::test]
async fn a_shared_route_has_the_guards_of_all_its_services() {
    for guarded in [1, 2] {
        let mut node = Node::new();
        node.serve(guarded, "http://a", "group=g allow=192.0.2.1").await;
        node.serve(3 - guarded, "http://a", "group=g").await;
        assert_eq!(outcome(&node.get("a", "/", "").await), 403);
    }
}

#[tokio::test]
async fn a_client_that_cannot_be_read_is_not_taken_for_the_proxy() {
    let mut node = Node::new();
    node.set(|settings| settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()]);
    node.serve(1, "http://a", "allow=127.0.0.0/8,192.0.2.1,2001:db8::1").await;
    for (client, expected) in [
        ("203.0.113.9:5123", 403),
        ("unknown", 403),
        ("192.0.2.1, _hidden", 403),
        ("192.0.2.1:5123", 1),
        ("[2001:db8::1]", 1),
        ("unknown, [2001:db8::1]:80", 1),
    ] {
        assert_eq!(outcome(&node.get("a", "/", &format!("X-Forwarded-For: {client}\r\n")).await), expected, "{client}");
    }
}
