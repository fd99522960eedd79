//! Requests while tasks and the gateway itself come and go.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::*;

/// POSTs on one connection after the other, and repeats none. It panics at the first failure.
async fn post(port: u16, answered: Arc<AtomicU64>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let stream = TokioIo::new(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        for _ in 0..20 {
            let request = Request::post("/sleep/1").header("host", "a").body(Full::<Bytes>::from("order")).unwrap();
            sender.ready().await.unwrap();
            let (head, body) = sender.send_request(request).await.unwrap().into_parts();
            assert_eq!(head.status, 200);
            body.collect().await.unwrap();
            answered.fetch_add(1, Relaxed);
            if head.headers.contains_key("connection") {
                break;
            }
        }
    }
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_post_fails_while_tasks_daemons_and_gateways_are_replaced() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    let mut task = node.start(1, 1).await;
    node.apply().await;
    let answered = Arc::new(AtomicU64::new(0));
    let stop = CancellationToken::new();
    let mut clients: JoinSet<_> = (0..8).map(|_| post(node.ports[0], Arc::clone(&answered), stop.clone())).collect();
    for round in 2..=20 {
        let before = answered.load(Relaxed);
        while answered.load(Relaxed) < before + 50 {
            assert!(clients.try_join_next().is_none());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // A new daemon, every other time of a new build.
        node.client = client(&node.dir, &format!("build{}", round / 2));
        node.apply().await;
        // Stop first, as with one replica and a volume.
        node.withdraw(round - 1).await;
        task.abort();
        task = node.start(1, round).await;
        node.apply().await;
    }
    stop.cancel();
    clients.join_all().await;
    while std::fs::read_dir(node.dir.path().join("gateway")).unwrap().count() > 1 {
        node.client.next().await;
    }
}

#[tokio::test]
async fn a_request_is_held_and_reported_until_a_task_listens() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    node.route(2, "http://b", "hold=0s");
    node.apply().await;
    assert_has(&node.get("b", "/", "").await, "Proxy-Status: skep; error=destination_unavailable");
    let held = tokio::spawn(send(node.ports[0], "POST / HTTP/1.0\r\nHost: a\r\nContent-Length: 2\r\n\r\nab"));
    while !node.client.next().await.unwrap().iter().any(|usage| usage.held == 1) {}
    node.offer(1, 1);
    node.apply().await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    node.start(1, 1).await;
    assert_has(&held.await.unwrap(), "task 1: POST / HTTP/1.1, 2 bytes");
}

/// RFC 9110 section 9.2.2.
#[tokio::test]
async fn only_an_idempotent_request_is_repeated() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    node.offer(1, 1);
    node.apply().await;
    let listener = node.listen(1).await;
    let seen = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&seen);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            read_head(&mut stream).await;
            count.fetch_add(1, Relaxed);
        }
    });
    assert_eq!(outcome(&send(node.ports[0], "POST / HTTP/1.0\r\nHost: a\r\n\r\n").await), 502);
    assert_eq!(seen.swap(0, Relaxed), 1);
    assert_eq!((outcome(&node.get("a", "/", "").await), seen.load(Relaxed)), (502, 3));
}

#[tokio::test]
async fn a_websocket_outlives_its_gateway_and_holds_back_no_stop() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    node.offer(1, 1);
    node.apply().await;
    let listener = node.listen(1).await;
    let mut outer = TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap();
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\r\n";
    outer.write_all(format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}").as_bytes()).await.unwrap();
    let mut inner = listener.accept().await.unwrap().0;
    assert_has(&read_head(&mut inner).await, "Upgrade: WebSocket");
    inner.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}").as_bytes()).await.unwrap();
    assert_eq!(status(&read_head(&mut outer).await), 101);

    node.client = client(&node.dir, "second");
    node.withdraw(1).await;
    outer.write_u8(1).await.unwrap();
    inner.write_u8(2).await.unwrap();
    assert_eq!((inner.read_u8().await.unwrap(), outer.read_u8().await.unwrap()), (1, 2));
}

#[tokio::test]
async fn a_port_that_is_taken_is_named() {
    let mut node = Node::new();
    let taken = std::net::TcpListener::bind(("127.0.0.1", node.ports[1])).unwrap();
    let error = node.client.apply(&node.orders, &node.view).await.unwrap_err();
    assert_has(&error.to_string(), &format!("cannot listen on port {}", node.ports[1]));
    drop(taken);
    node.serve(1, "http://a", "").await;
    assert_eq!(outcome(&node.get("a", "/", "").await), 1);
}
