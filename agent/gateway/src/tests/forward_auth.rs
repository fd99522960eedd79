//! Forward authentication, against a service that answers as Authelia's "Proxy Authorization" guide and oauth2-proxy's
//! "Endpoints" page describe.

use hyper::HeaderMap;
use parking_lot::Mutex;

use super::*;

const GUARD: &str = "forward-auth=http://sso/api/authz/forward-auth";
const SESSION: &str = "Cookie: session=john\r\n";

/// Starts service 9, `sso`. Returns its task, and the headers of the last question.
async fn start_sso(node: &mut Node, route: &str) -> (tokio::task::JoinHandle<()>, Arc<Mutex<HeaderMap>>) {
    node.route(9, route, "hold=0s").name = "sso".into();
    let last = Arc::new(Mutex::new(HeaderMap::new()));
    let asked = Arc::clone(&last);
    let answer = move |request: Request<Incoming>| {
        assert_eq!(request.method(), "GET");
        asked.lock().clone_from(request.headers());
        let response = match (request.uri().path(), request.headers().get("cookie").map(|value| value.as_bytes())) {
            (_, Some(b"session=broken")) => Response::builder().status(500),
            ("/oauth2/auth", Some(b"session=john")) => Response::builder()
                .status(202)
                .header("x-auth-request-email", "john@example.com")
                .header("set-cookie", "session=renewed"),
            ("/oauth2/auth", _) => Response::builder().status(401),
            (_, Some(b"session=john")) => Response::builder().header("remote-user", "john").header("x-other", "no"),
            _ => Response::builder().status(302).header("location", "https://auth.example.com/?rd=x"),
        };
        std::future::ready(Ok(response.body(Full::from("from sso")).unwrap()))
    };
    (node.start_with(9, 9, answer).await, last)
}

#[tokio::test]
async fn the_service_sees_the_request_as_it_was_routed_and_names_the_user() {
    let mut node = Node::new();
    let (_sso, asked) = start_sso(&mut node, "http://auth.test").await;
    node.serve(1, "http://a.test", GUARD).await;
    let denied = node.get("a.test", "/", "").await;
    assert_eq!((status(&denied), header(&denied, "location")), (302, vec!["https://auth.example.com/?rd=x"]));
    assert!(denied.ends_with("from sso"), "{denied}");

    let forged =
        "X-Forwarded-Uri: /public\r\nX-Forwarded-Host: b\r\nX-Original-URL: http://b/\r\nRemote-User: root\r\n";
    let head = format!("POST /x/../%61dmin?b=c HTTP/1.1\r\nHost: A.test.:81\r\n{SESSION}{forged}Content-Length: 2\r\n");
    let answer = send(node.ports[0], format!("{head}Connection: close\r\n\r\nhi")).await;
    assert_has(&answer, "task 1: POST /admin?b=c HTTP/1.1, 2 bytes");
    assert!(answer.contains("> remote-user: john\n") && !answer.contains("x-other"), "{answer}");
    let asked = asked.lock();
    for (name, expected) in [
        ("x-forwarded-method", &["POST"][..]),
        ("x-forwarded-proto", &["http"]),
        ("x-forwarded-host", &["a.test:81"]),
        ("x-forwarded-uri", &["/admin?b=c"]),
        ("x-forwarded-for", &["127.0.0.1"]),
        ("x-original-method", &["POST"]),
        ("x-original-url", &["http://a.test:81/admin?b=c"]),
        ("content-length", &[]),
        ("remote-user", &[]),
    ] {
        assert_eq!(asked.get_all(name).into_iter().collect::<Vec<_>>(), expected, "{name}");
    }
}

#[tokio::test]
async fn a_client_cannot_send_or_remove_an_identity_on_any_route_of_the_service() {
    let mut node = Node::new();
    start_sso(&mut node, "http://auth.test").await;
    let port = node.ports[2];
    let labels = &mut node.route(1, "http://a", &format!("{GUARD} forward-auth-headers=Remote-User,X-Role")).labels;
    labels.insert("skep.route.open".into(), format!("http://a/open -> {port}"));
    node.start(1, 1).await;
    node.apply().await;
    let forged = "Remote-User: root\r\nRemote_User: root\r\nRemote-Groups: root\r\nX.Role: root\r\n";
    for (path, connection, has_user) in
        [("/", "", true), ("/", "Connection: remote-user\r\n", true), ("/open", "", false)]
    {
        let answer = node.get("a", path, &format!("{SESSION}{forged}{connection}")).await;
        let found = (outcome(&answer), answer.contains("root"), answer.contains("> remote-user: john\n"));
        assert_eq!(found, (1, false, has_user), "{answer}");
    }
}

#[tokio::test]
async fn the_site_is_closed_while_the_service_fails_is_down_or_is_gone() {
    let mut node = Node::new();
    let (sso, _) = start_sso(&mut node, "http://a.test/oauth2").await;
    // These answer 200 to anything, and get the requests for the service's route when that is gone.
    node.serve(2, "http://a.test,http://*", "").await;
    node.serve(1, "http://a.test/one", "forward-auth=http://sso/oauth2/auth").await;
    node.serve(3, "http://a.test/three", "forward-auth=https://$host/oauth2/auth").await;
    node.serve(4, "http://b.test", "forward-auth=https://auth.test/oauth2/auth").await;
    let both = async |node: &Node, cookie| {
        [outcome(&node.get("a.test", "/one", cookie).await), outcome(&node.get("a.test", "/three", cookie).await)]
    };
    assert_eq!(both(&node, SESSION).await, [1, 3]);
    assert_eq!(outcome(&node.get("b.test", "/", SESSION).await), 503);
    assert_eq!(both(&node, "Cookie: session=broken\r\n").await, [503; 2]);
    sso.abort();
    _ = sso.await;
    node.withdraw(9).await;
    assert_eq!(both(&node, SESSION).await, [503; 2]);
    node.offer(9, 9);
    node.apply().await;
    assert_eq!(both(&node, SESSION).await, [503; 2], "its port is closed");
    node.orders.apply(GatewayChange::RemoveService(ServiceId(9)));
    node.apply().await;
    assert_eq!(both(&node, SESSION).await, [503; 2]);
}

#[tokio::test]
async fn it_reaches_nothing_that_is_guarded_or_has_no_route() {
    let mut node = Node::new();
    let port = node.ports[2];
    let other = node.route(2, "http://b.test/admin", "allow=127.0.0.1");
    other.labels.insert("skep.route.open".into(), format!("http://b.test -> {port}"));
    other.name = "other".into();
    node.start(2, 2).await;
    node.start(1, 1).await;
    for (url, expected) in [
        ("http://other/".into(), 1),
        ("http://other/admin".into(), 503),
        ("http://other/ADMIN".into(), 503),
        ("http://b.test/admin/x".into(), 503),
        (format!("http://other:{}/", node.ports[0]), 503),
        (format!("http://127.0.1.2:{port}/"), 503),
        ("http://a.test/self".to_owned(), 503),
    ] {
        node.route(1, "http://a.test", &format!("forward-auth={url}"));
        node.apply().await;
        assert_eq!(outcome(&node.get("a.test", "/", "").await), expected, "{url}");
    }
}

#[tokio::test]
async fn a_401_leads_to_the_sign_in_and_a_renewed_session_reaches_the_client() {
    let mut node = Node::new();
    start_sso(&mut node, "http://a.test/oauth2").await;
    let sign_in = "forward-auth-sign-in=https://$host/oauth2/start?rd=$escaped_request_uri";
    node.serve(1, "http://a.test", &format!("group=g forward-auth=https://$host/oauth2/auth {sign_in}")).await;
    node.serve(2, "http://a.test", "group=g weight=100").await;
    let denied = node.get("a.test", "/x?y", "").await;
    assert_eq!((status(&denied), header(&denied, "location")), (302, vec!["https://a.test/oauth2/start?rd=%2Fx%3Fy"]));
    let answer = node.get("a.test", "/", SESSION).await;
    assert_eq!((outcome(&answer), header(&answer, "set-cookie")), (2, vec!["session=renewed"]));
    assert_has(&answer, "> x-auth-request-email: john@example.com\n");
}

#[tokio::test]
async fn a_path_cannot_leave_a_prefix_that_the_service_leaves_open() {
    let mut node = Node::new();
    start_sso(&mut node, "http://auth.test").await;
    node.serve(1, "http://a", GUARD).await;
    for (path, expected) in [("/public/..%2fp", 400), ("/public/%2e%2e;/p", 400), ("/group%2fa..b", 200)] {
        assert_eq!(status(&node.get("a", path, SESSION).await), expected, "{path}");
    }
}
