//! What counts against a version.

use skep_proto::model::Timestamp;
use skep_proto::model::gateway::CanaryShare;
use skep_proto::model::traffic::Tally;

use super::*;

/// Task 1 is a canary with all requests, and the test plays it.
async fn canary() -> (Node, TcpListener) {
    let mut node = Node::new();
    node.route(1, "http://a", "").canary = Some(CanaryShare { began: Timestamp(1), percent: 100 });
    let endpoint = node.offer(1, 1);
    endpoint.serving = false;
    endpoint.is_canary = true;
    node.apply().await;
    let listener = node.listen(1).await;
    (node, listener)
}

async fn tally(node: &mut Node) -> Tally {
    loop {
        let mut all = node.client.next().await.unwrap_or_default().into_iter().map(|usage| usage.canary);
        if let Some(tally) = all.find(|tally| tally.requests > 0) {
            return tally;
        }
    }
}

#[tokio::test]
async fn an_abandoned_request_is_a_failure() {
    for begun in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"] {
        let (mut node, listener) = canary().await;
        let mut outer = TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap();
        outer.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut inner = listener.accept().await.unwrap().0;
        inner.read_u8().await.unwrap();
        inner.write_all(begun.as_bytes()).await.unwrap();
        if !begun.is_empty() {
            outer.read_u8().await.unwrap();
        }
        drop(outer);
        assert_eq!(tally(&mut node).await, Tally { requests: 1, failures: 1 }, "{begun}");
    }
}

#[tokio::test]
async fn an_error_of_a_grpc_server_is_a_failure() {
    let in_head = |code: u8| format!("grpc-status: {code}\r\nContent-Length: 0\r\n\r\n");
    let in_trailers =
        |code: u8| format!("Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\ngrpc-status: {code}\r\n\r\n");
    // 13 is INTERNAL, 5 is NOT_FOUND.
    for (rest, failures) in [(in_head(13), 1), (in_trailers(13), 1), (in_head(5), 0), (in_trailers(0), 0)] {
        let (mut node, listener) = canary().await;
        let answer = async {
            let mut inner = listener.accept().await.unwrap().0;
            inner.read_u8().await.unwrap();
            inner.write_all(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes()).await.unwrap();
            inner
        };
        let (answered, _inner) = tokio::join!(node.get("a", "/", ""), answer);
        assert_eq!((status(&answered), tally(&mut node).await), (200, Tally { requests: 1, failures }), "{rest}");
    }
}

#[tokio::test]
async fn old_tasks_are_asked_on_the_port_from_before_the_update() {
    let mut node = Node::new();
    let earlier = node.ports[2];
    let service = node.route(1, "http://a", "hold=0s");
    service.labels.insert("skep.route.port".into(), free_port().to_string());
    service.earlier_ports.insert("a".into(), earlier);
    node.start(1, 1).await;
    node.apply().await;
    assert_eq!(outcome(&node.get("a", "/", "").await), 1);
}
