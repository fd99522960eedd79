//! Which task gets a request, what it sees of it, and what never reaches it.

use skep_proto::model::Timestamp;
use skep_proto::model::gateway::{CanaryShare, HostCertificate};
use skep_proto::model::repository::Confidential;

use super::*;

fn certificate(host: &str, thumbprint: &str) -> GatewayChange {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let pem = Confidential(made.cert.pem() + &made.signing_key.serialize_pem());
    let host = host.into();
    let thumbprint = thumbprint.into();
    GatewayChange::PutCertificate(Arc::new(HostCertificate { host, pem, thumbprint, digest: None }))
}

/// The examples of "Path types" and "Hostname wildcards" in Kubernetes' documentation of Ingress.
#[tokio::test]
async fn hosts_and_paths_match_as_in_kubernetes() {
    let mut node = Node::new();
    node.serve(1, "http://a, http://*.foo.com", "").await;
    node.serve(2, "http://a/aaa, http://b/aaa/bbb/, http://c/foo", "").await;
    node.serve(3, "http://a/aaa/bbb, http://own.foo.com", "").await;
    node.serve(4, "http://c/foo, http://d/foo/", "exact=true").await;
    for (host, path, expected) in [
        ("a", "/ccc", 1),
        ("a", "/aaa/ccc", 2),
        ("A.:80", "/aaa/bbb", 3),
        ("b", "/aaa/bbb", 2),
        ("b", "/aaa/bbb/ccc?x", 2),
        ("b", "/aaa/bbbxyz", 404),
        ("c", "/foo", 4),
        ("c", "/foo/", 2),
        ("d", "/foo", 404),
        ("bar.foo.com", "/", 1),
        ("own.foo.com", "/", 3),
        ("baz.bar.foo.com", "/", 404),
        ("foo.com", "/", 404),
    ] {
        assert_eq!(outcome(&node.get(host, path, "").await), expected, "{host}{path}");
    }
}

#[tokio::test]
async fn no_spelling_of_a_path_avoids_its_guard() {
    let mut node = Node::new();
    node.serve(1, "http://a", "").await;
    node.serve(2, "http://a/admin", "allow=192.0.2.0/24").await;
    let paths = "/admin //admin /./admin /x/../admin /%61dmin /x/%2e%2e/admin /x/..%2fadmin /x/..;/admin /admin;x \
                 /x\\..\\admin /x/%2E./admin/ /../admin /admin%2fx http://a/admin /admin%00 /ADMIN //Admin/x /;x/ADMIN";
    for path in paths.split(' ') {
        let answer = node.get("a", path, "X-Forwarded-For: 192.0.2.1\r\n").await;
        assert!([400, 403].contains(&outcome(&answer)), "{path}: {answer}");
    }
    assert_has(&node.get("a", "/x/../p/a%2Fb?q=/../", "").await, "GET /p/a%2Fb?q=/../ ");
    // The task gets no dots that it could resolve in another way.
    assert_has(&node.get("a", "//x//..//../admin", "").await, "GET //x/admin ");
    assert_has(&node.get("a", "/%7Euser/%c3%a9", "").await, "GET /%7Euser/%c3%a9 ");
}

/// RFC 9112 sections 3.2, 5, 6.1 and 6.3. A second request hides in each.
#[tokio::test]
async fn a_request_with_an_ambiguous_end_smuggles_nothing() {
    let mut node = Node::new();
    node.serve(1, "http://a", "").await;
    for headers in [
        "Content-Length: 5\r\nContent-Length: 6",
        "Content-Length: +5",
        "Content-Length: 5, 6",
        "Transfer-Encoding: xchunked",
        "Transfer-Encoding : chunked",
        "Transfer-Encoding: chunked, identity",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "X: y\r\n Transfer-Encoding: chunked",
        "Host: b",
    ] {
        let request = format!("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n\r\n0\r\n\r\n");
        let answer = send(node.ports[0], request + "GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!([400, 501].contains(&outcome(&answer)) && !answer.contains("hidden"), "{headers}: {answer}");
    }
    let both = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\nConnection: close";
    let answer = send(node.ports[0], format!("{both}\r\n\r\n2\r\nab\r\n0\r\n\r\n")).await;
    assert!(answer.contains(", 2 bytes") && !answer.contains("> content-length"), "{answer}");
    let upgrade = node.get("a", "/", "Upgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: \r\n");
    assert!(!upgrade.await.contains("> upgrade"));
    let upgrade = node.get("a", "/", "Upgrade: tailscale-control-protocol\r\nConnection: Upgrade\r\n");
    assert_has(&upgrade.await, "> upgrade: tailscale-control-protocol");
}

#[tokio::test]
async fn only_trusted_proxies_name_the_client() {
    let mut node = Node::new();
    node.serve(1, "http://a/app", "strip-path=true").await;
    let forged = "X-Forwarded-For: 203.0.113.9, 192.0.2.1\r\nX_Forwarded_For: 203.0.113.9\r\nForwarded: for=203.0.113.9\r\n\
                  Proxy: 203.0.113.9\r\nX-Forwarded-Proto: https\r\nConnection: X-Real-IP\r\n";
    let answer = node.get("a", "/app/x", forged).await;
    assert!(!answer.contains("203.0.113.9"), "{answer}");
    for part in ["GET /x ", "for: 127.0.0.1\n", "real-ip: 127.0.0.1\n", "proto: http\n", "prefix: /app\n"] {
        assert_has(&answer, part);
    }

    let trusted = || vec!["127.0.0.0/8".parse().unwrap()];
    node.set(|settings| settings.trusted_proxies = trusted());
    node.apply().await;
    let answer = node.get("a", "/app", forged).await;
    ["for: 192.0.2.1\n", "proto: https\n"].iter().for_each(|part| assert_has(&answer, part));
    let answer = node.get("a", "/app", "X-Forwarded-User: ann\r\nX-Forwarded-Proto: wss, http\r\n").await;
    ["user: ann\n", "proto: https\n"].iter().for_each(|part| assert_has(&answer, part));

    node.set(|settings| {
        settings.trusted_proxies = trusted();
        settings.proxy_protocol = true;
    });
    node.apply().await;
    let request = b"GET /app HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let second = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x7f\0\0\x01\xdc\x04\0\x50";
    for header in [&b"PROXY TCP4 192.0.2.7 127.0.0.1 56324 80\r\n"[..], second] {
        assert_has(&send(node.ports[0], [header, request].concat()).await, "for: 192.0.2.7\n");
    }
    assert_eq!(send(node.ports[0], request).await, "", "a connection without the header");
}

#[tokio::test]
async fn sizes_and_times_have_limits() {
    let mut node = Node::new();
    node.serve(1, "http://a", "max-body=1k timeout=1s").await;
    assert_eq!(outcome(&node.get("a", "/", &format!("Cookie: {}\r\n", "c".repeat(60_000))).await), 1);
    assert!([0, 431].contains(&outcome(&node.get("a", "/", &format!("Cookie: {}\r\n", "c".repeat(200_000))).await)));
    assert_eq!(outcome(&node.get("a", "/", "Content-Length: 1025\r\n").await), 413);
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n";
    assert_eq!(outcome(&send(node.ports[0], format!("{head}401\r\n{}\r\n0\r\n\r\n", "b".repeat(1025))).await), 413);
    assert_eq!(outcome(&node.get("a", "/sleep/60000", "").await), 504);
}

#[tokio::test]
async fn plain_requests_are_redirected_once_there_is_a_certificate() {
    let mut node = Node::new();
    node.serve(1, "shop.example.com", "").await;
    node.serve(2, "http://www.example.com/old", "redirect-to=https://example.com/new/").await;
    let token = "/.well-known/acme-challenge/t0k-en";
    assert_eq!(outcome(&node.get("shop.example.com", token, "").await), 1);
    assert_has(&node.get("www.example.com", "/old/a?b", "").await, "Location: https://example.com/new/a?b\r\n");
    assert_has(&node.get("www.example.com", "/old", "").await, "Location: https://example.com/new/\r\n");

    node.orders.apply(certificate("shop.example.com", "print"));
    node.apply().await;
    let location = format!("Location: https://shop.example.com:{}/a?b\r\n", node.ports[1]);
    assert_has(&node.get("shop.example.com", "/a?b", "").await, &location);
    assert!(node.get("shop.example.com", token, "").await.ends_with("\r\n\r\nt0k-en.print"));
}

#[tokio::test]
async fn a_password_guards_a_route() {
    let mut node = Node::new();
    // From "Password Formats" in Apache's documentation: myName, myPassword.
    let users = Confidential("myName:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\n".into());
    node.route(1, "http://a", "basic-auth=users").secrets.insert("users".into(), users);
    node.start(1, 1).await;
    node.apply().await;
    for (credentials, expected) in [("bXlOYW1lOm15UGFzc3dvcmQ=", 1), ("bXlOYW1lOg==", 401), ("eDpteVBhc3N3b3Jk", 401)] {
        assert_eq!(outcome(&node.get("a", "/", &format!("Authorization: Basic {credentials}\r\n")).await), expected);
    }
    assert_has(&node.get("a", "/", "").await, "Www-Authenticate: Basic");
}

#[tokio::test]
async fn a_session_keeps_its_task_while_that_serves() {
    let mut node = Node::new();
    node.start(1, 2).await;
    node.serve(1, "http://a", "sticky=true").await;
    let first = node.get("a", "/", "").await;
    let cookie = format!("Cookie: x=y; {}\r\n", first.split("Set-Cookie: ").nth(1).unwrap().split(';').next().unwrap());
    for _ in 0..20 {
        assert_eq!(outcome(&node.get("a", "/", &cookie).await), outcome(&first));
    }
    node.withdraw(outcome(&first) as u8).await;
    let next = node.get("a", "/", &cookie).await;
    assert_eq!((outcome(&next), next.contains("Set-Cookie")), (3 - outcome(&first), true));
}

#[tokio::test]
async fn a_canary_gets_its_share_and_is_counted_apart() {
    let mut node = Node::new();
    node.start(1, 1).await;
    node.start(1, 2).await;
    let endpoint = node.offer(1, 2);
    endpoint.serving = false;
    endpoint.is_canary = true;
    node.route(1, "http://a", "").canary = Some(CanaryShare { began: Timestamp(7), percent: 20 });
    node.apply().await;
    let mut seen = 0;
    let mut counted = (0, 0);
    for _ in 0..1000 {
        seen += u64::from(outcome(&node.get("a", "/", "").await) == 2);
    }
    // Seven standard deviations.
    assert!((110..=290).contains(&seen), "{seen}");
    while counted.0 + counted.1 < 1000 {
        for usage in node.client.next().await.unwrap() {
            assert_eq!(usage.release, Timestamp(7));
            counted = (counted.0 + usage.stable.requests, counted.1 + usage.canary.requests);
        }
    }
    assert_eq!(counted, (1000 - seen, seen));
}

#[tokio::test]
async fn http2_over_tls_reaches_tasks_of_both_versions() {
    let mut node = Node::new();
    let change = certificate("a.test", "");
    let GatewayChange::PutCertificate(one) = &change else { unreachable!() };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(rustls::pki_types::pem::PemObject::from_pem_slice(one.pem.0.as_bytes()).unwrap()).unwrap();
    node.orders.apply(change);
    node.serve(1, "a.test", "").await;
    node.serve(2, "a.test/grpc", "protocol=grpc").await;

    let builder = rustls::ClientConfig::builder_with_provider(skep_io::tls::provider());
    let mut config =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols.push(b"h2".into());
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let port = node.ports[1];
    let connect = async |name: &'static str| {
        connector.connect(name.try_into().unwrap(), TcpStream::connect(("127.0.0.1", port)).await.unwrap()).await
    };
    assert!(connect("other.test").await.unwrap_err().to_string().contains("invalid peer certificate"));
    let stream = TokioIo::new(connect("a.test").await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    for (path, parts) in [
        ("/", ["task 1: POST / HTTP/1.1, 3000000 bytes", "> cookie: a=1; b=2\n", "proto: https\n"]),
        ("/grpc", ["task 2: POST http://a.test/grpc HTTP/2.0, 3000000 bytes", "> te: trailers\n", "proto: https\n"]),
    ] {
        let request = Request::post(format!("https://a.test{path}")).header("cookie", "a=1").header("cookie", "b=2");
        let response = sender.send_request(request.body(Full::<Bytes>::from(vec![0; 3_000_000])).unwrap()).await;
        let answer = response.unwrap().collect().await.unwrap().to_bytes();
        parts.iter().for_each(|part| assert_has(str::from_utf8(&answer).unwrap(), part));
    }
}

/// The submission requirements of hstspreload.org.
#[tokio::test]
async fn a_redirect_with_hsts_leads_to_https_on_its_own_host_first() {
    let mut node = Node::new();
    node.orders.apply(certificate("example.com", "print"));
    node.serve(1, "example.com", "redirect-to=https://www.example.com hsts=8760h").await;
    let location = format!("https://example.com:{}/a", node.ports[1]);
    assert_eq!(header(&node.get("example.com", "/a", "").await, "location"), [location]);
}
