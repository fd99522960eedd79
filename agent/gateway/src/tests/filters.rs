//! Headers, HSTS, CORS, redirects, rate limits and compression.

use std::io::{Read, Write};

use http_body_util::StreamBody;
use hyper::body::Frame;

use super::*;

#[tokio::test]
async fn headers_are_set_and_removed_in_both_directions() {
    let mut node = Node::new();
    let options = "request-headers=X-Env:~a,~$b|X-Debug: response-headers=Link:~<a>|Link:~<b>|Server:";
    node.serve(1, "http://a", options).await;
    let answer = node.get("a", "/", "X-Env: own\r\nX_Debug: own\r\nConnection: x-env\r\n").await;
    assert!(answer.contains("> x-env: a, $b\n") && !answer.contains("own"), "{answer}");
    assert_eq!((header(&answer, "link"), header(&answer, "server")), (vec!["<a>", "<b>"], vec![]));
}

/// RFC 6797 sections 7.1 and 7.2.
#[tokio::test]
async fn hsts_is_sent_only_over_https_and_also_with_a_refusal() {
    let mut node = Node::new();
    node.set(|settings| settings.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]);
    node.serve(1, "http://a", "hsts=8760h hsts-subdomains=true allow=192.0.2.1").await;
    let plain = node.get("a", "/", "").await;
    let secure = node.get("a", "/", "X-Forwarded-Proto: https\r\n").await;
    assert_eq!(header(&plain, "strict-transport-security"), [""; 0]);
    assert_eq!(header(&secure, "strict-transport-security"), ["max-age=31536000; includeSubDomains"]);
    assert_eq!(status(&secure), 403);
}

/// Fetch standard, "CORS protocol" and "CORS protocol and HTTP caches".
#[tokio::test]
async fn cors_answers_preflights_before_the_guards_and_replaces_the_headers_of_tasks() {
    let mut node = Node::new();
    let cors = "cors-origins=https://app.test cors-credentials=true cors-methods=GET,PUT cors-expose=X-Total";
    node.route(1, "http://a", cors);
    let lax =
        async |_| Ok(Response::builder().header("access-control-allow-origin", "*").body(Full::from("")).unwrap());
    node.start_with(1, 1, lax).await;
    node.serve(2, "http://b", &format!("{cors} basic-auth=missing")).await;
    node.serve(3, "http://c", "cors-origins=*").await;
    let of = |answer: &str| {
        let headers = answer.lines().filter_map(|line| line.split_once(": "));
        let lines = headers.map(|(name, value)| format!("{}: {value}", name.to_lowercase()));
        let lines = lines.filter(|line| line.starts_with("access-control-") || line.starts_with("vary"));
        let mut lines: Vec<_> = lines.map(|line| line.trim_start_matches("access-control-").to_owned()).collect();
        lines.sort_unstable();
        (status(answer), lines.join("|"))
    };
    let preflight = async |origin: &str| {
        let asks = "Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: authorization";
        let head = format!("OPTIONS / HTTP/1.1\r\nHost: b\r\nOrigin: {origin}\r\n{asks}\r\nConnection: close\r\n\r\n");
        of(&send(node.ports[0], head).await)
    };
    let allowed = "allow-credentials: true|allow-headers: authorization|allow-methods: GET, PUT|\
                   allow-origin: https://app.test|max-age: 600|vary: Origin";
    assert_eq!(preflight("https://app.test").await, (204, allowed.into()));
    assert_eq!(preflight("https://evil.test").await, (204, "vary: Origin".into()));
    let allowed = "allow-credentials: true|allow-origin: https://app.test|expose-headers: X-Total|vary: Origin";
    assert_eq!(of(&node.get("a", "/", "Origin: https://app.test\r\n").await), (200, allowed.into()));
    assert_eq!(of(&node.get("a", "/", "Origin: https://evil.test\r\n").await), (200, "vary: Origin".into()));
    assert_eq!(of(&node.get("c", "/", "").await), (200, "allow-origin: *".into()));
}

#[tokio::test]
async fn redirects_have_their_status_and_target() {
    let mut node = Node::new();
    node.start(1, 1).await;
    for (options, path, expected) in [
        ("redirect-to=https://b/new redirect-status=301", "/old/x?y", (301, vec!["https://b/new/x?y"])),
        ("redirect-url=https://b/?from=old", "/old/x?y", (308, vec!["https://b/?from=old"])),
        ("redirect-url=$scheme://www.$host$request_uri", "/old/x?y", (308, vec!["http://www.a/old/x?y"])),
        ("redirect-root=/old/app", "/old/", (302, vec!["/old/app"])),
        ("redirect-root=/old/app", "/old/app", (200, vec![])),
    ] {
        node.route(1, "http://a/old", options);
        node.apply().await;
        let answer = node.get("a", path, "").await;
        assert_eq!((status(&answer), header(&answer, "location")), expected, "{options}");
    }
}

/// RFC 6585 section 4.
#[tokio::test]
async fn each_client_has_its_own_rate_limit_which_outlasts_a_new_table() {
    let mut node = Node::new();
    node.set(|settings| settings.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]);
    let limit = "rate-limit=2/h rate-limit-exempt=192.0.2.9";
    node.serve(1, "http://a", limit).await;
    let from = async |node: &Node, last: u8| node.get("a", "/", &format!("X-Forwarded-For: 192.0.2.{last}\r\n")).await;
    for (client, expected) in [(1, 1), (1, 1), (1, 429), (2, 1), (9, 1), (9, 1), (9, 1)] {
        assert_eq!(outcome(&from(&node, client).await), expected);
    }
    node.route(1, "http://a", &format!("{limit} sticky=true"));
    node.apply().await;
    let refused = from(&node, 1).await;
    assert!(header(&refused, "retry-after")[0].parse().is_ok_and(|seconds: u32| (1..=1800).contains(&seconds)));
}

async fn fetch(node: &Node, path: &str, accepted: &str) -> Response<Incoming> {
    let stream = TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(path).header("host", "a").header("accept-encoding", accepted);
    sender.send_request(request.body(String::new()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn only_text_that_may_be_transformed_is_compressed() {
    let mut node = Node::new();
    let page = Bytes::from((0..100_000).map(|line| format!("{line}\n")).collect::<String>());
    node.route(1, "http://a", "compress=true");
    let whole = page.clone();
    let answer = move |request: Request<Incoming>| {
        let text = Response::builder().header("content-type", "text/html; charset=utf-8").header("etag", "\"1\"");
        let response = match request.uri().path() {
            "/image" => Response::builder().header("content-type", "image/png"),
            "/part" => text.status(206),
            "/fixed" => text.header("cache-control", "public, no-transform"),
            "/coded" => text.header("content-encoding", "br"),
            _ => text,
        };
        let body = if request.uri().path() == "/short" { whole.slice(..1023) } else { whole.clone() };
        std::future::ready(Ok(response.body(Full::new(body)).unwrap()))
    };
    node.start_with(1, 1, answer).await;
    node.apply().await;
    for coding in ["gzip", "zstd"] {
        let (head, body) = fetch(&node, "/", coding).await.into_parts();
        let found = ["content-encoding", "vary", "etag"].map(|name| head.headers[name].to_str().unwrap());
        assert_eq!(found, [coding, "Accept-Encoding", &format!("\"1-skep-{coding}\"")]);
        let body = body.collect().await.unwrap().to_bytes();
        let mut plain = Vec::new();
        match coding {
            "gzip" => drop(flate2::read::GzDecoder::new(&*body).read_to_end(&mut plain).unwrap()),
            _ => plain = zstd::decode_all(&*body).unwrap(),
        }
        assert!(plain == page && body.len() < page.len() / 2, "{coding}: {} bytes", body.len());
    }
    for path in ["/image", "/part", "/fixed", "/coded", "/short"] {
        let (head, body) = fetch(&node, path, "gzip").await.into_parts();
        assert!(head.headers.get("content-encoding").is_none_or(|coding| coding == "br"), "{path}");
        assert!(page.starts_with(&body.collect().await.unwrap().to_bytes()), "{path}");
    }
    let plain = fetch(&node, "/", "identity").await;
    assert!(plain.headers()["vary"] == "Accept-Encoding" && !plain.headers().contains_key("content-encoding"));
}

#[tokio::test]
async fn a_streamed_page_is_not_held_back_and_a_broken_one_stays_broken() {
    let mut node = Node::new();
    node.route(1, "http://a", "compress=true");
    let answer = async |_| {
        let first = futures_util::stream::iter([Ok(Frame::data(Bytes::from("first")))]);
        let body = StreamBody::new(futures_util::StreamExt::chain(first, futures_util::stream::pending()));
        Ok(Response::builder().header("content-type", "text/html").body(body).unwrap())
    };
    let task = node.start_with(1, 1, answer).await;
    node.apply().await;
    let mut body = fetch(&node, "/", "gzip").await.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    while decoder.get_ref() != b"first" {
        decoder.write_all(&body.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();
        decoder.flush().unwrap();
    }
    task.abort();
    assert!(body.collect().await.is_err());
}

/// RFC 9110 sections 13.1.1 and 15.4.5.
#[tokio::test]
async fn the_tag_of_a_compressed_response_is_the_tasks_own_in_conditions() {
    let mut node = Node::new();
    node.route(1, "http://a", "compress=true");
    let strict = async |request: Request<Incoming>| {
        let is_current = |name| request.headers().get(name).map(|tag| tag == "\"1\"");
        let status = match (is_current("if-match"), is_current("if-none-match")) {
            (Some(false), _) => 412,
            (_, Some(true)) => 304,
            _ => 200,
        };
        Ok(Response::builder().status(status).header("etag", "\"1\"").body(Full::from("")).unwrap())
    };
    node.start_with(1, 1, strict).await;
    node.apply().await;
    assert_eq!(status(&node.get("a", "/", "If-Match: \"1-skep-gzip\"\r\n").await), 200);
    assert_eq!(status(&node.get("a", "/", "If-Match: \"0-skep-gzip\"\r\n").await), 412);
    let cached = node.get("a", "/", "If-None-Match: \"1-skep-zstd\"\r\n").await;
    assert_eq!((status(&cached), header(&cached, "etag")), (304, vec!["\"1-skep-zstd\""]));
}

#[tokio::test]
async fn headers_have_the_variables_of_their_request() {
    let mut node = Node::new();
    node.serve(
        1,
        "http://a/b",
        "strip-path=true request-headers=X-From:$remote_addr$request_uri response-headers=Link:$host",
    )
    .await;
    let answer = node.get("a", "/b/c?d", "").await;
    assert_has(&answer, "> x-from: 127.0.0.1/b/c?d\n");
    assert_eq!(header(&answer, "link"), ["a"]);
}

/// Fetch standard, "HTTP responses": with credentials `*` is no wildcard.
#[tokio::test]
async fn cors_names_what_a_wildcard_allows_and_always_varies_by_origin() {
    let mut node = Node::new();
    let all = "cors-origins=https://b cors-credentials=true cors-methods=* cors-headers=* cors-expose=*";
    node.serve(1, "http://a", &format!("{all} response-headers=Vary:Cookie")).await;
    let asks = "Origin: https://b\r\nAccess-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: x-a";
    let answer =
        send(node.ports[0], format!("OPTIONS / HTTP/1.1\r\nHost: a\r\n{asks}\r\nConnection: close\r\n\r\n")).await;
    assert_eq!(header(&answer, "access-control-allow-methods"), ["PUT"]);
    assert_eq!(header(&answer, "access-control-allow-headers"), ["x-a"]);
    let answer = node.get("a", "/", "Origin: https://b\r\n").await;
    assert_eq!(header(&answer, "vary"), ["Cookie", "Origin"]);
    assert_has(header(&answer, "access-control-expose-headers")[0], ", vary");
}

#[tokio::test]
async fn a_rate_limit_counts_its_path_in_any_case() {
    let mut node = Node::new();
    node.serve(1, "http://a", "").await;
    node.serve(2, "http://a/login", "rate-limit=2/h").await;
    for (path, expected) in [("/login", 2), ("/Login", 1), ("/LOGIN", 429), ("//%4cogin", 429), ("/Other", 1)] {
        assert_eq!(outcome(&node.get("a", path, "").await), expected, "{path}");
    }
}
