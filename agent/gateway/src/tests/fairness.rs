//! One client never stalls another, and limits spare honest clients.

use futures_util::future::join_all;
use http_body_util::{Empty, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{self, SendRequest};
use skep_proto::model::repository::Confidential;

use super::*;

/// A task of HTTP/2 that allows ten streams. `/endless` never ends.
async fn start_streaming(node: &mut Node) {
    node.route(1, "http://a", "protocol=h2c");
    node.offer(1, 1);
    let listener = node.listen(1).await;
    node.apply().await;
    let answer = |request: Request<Incoming>| async move {
        let part = || Ok::<_, !>(Frame::data(Bytes::from_static(&[0; 100_000])));
        let parts = std::iter::repeat_with(part).take(if request.uri().path() == "/endless" { usize::MAX } else { 1 });
        let response = Response::builder().header("set-cookie", "c".repeat(32_000));
        response.body(StreamBody::new(futures_util::stream::iter(parts)))
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let service = hyper::service::service_fn(answer);
            tokio::spawn(builder.max_concurrent_streams(10).serve_connection(TokioIo::new(stream), service));
        }
    });
}

/// Without TLS, as a client of gRPC does it.
async fn connect(node: &Node) -> SendRequest<Empty<Bytes>> {
    let stream = TokioIo::new(TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap());
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (sender, connection) = builder.max_header_list_size(1 << 20).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test]
async fn clients_that_do_not_read_stall_no_other() {
    let mut node = Node::new();
    start_streaming(&mut node).await;
    let get = async |path: &str| {
        let request = Request::get(format!("http://a{path}")).body(Empty::new()).unwrap();
        connect(&node).await.send_request(request).await.unwrap()
    };
    let mut paused = Vec::new();
    for _ in 0..12 {
        paused.push(get("/endless").await);
        assert_eq!(get("/").await.collect().await.unwrap().to_bytes().len(), 100_000);
    }
}

#[tokio::test]
async fn parallel_requests_with_one_password_all_pass() {
    let mut node = Node::new();
    // From "Password Formats" in Apache's documentation: myName, myPassword.
    let users = Confidential("myName:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC".into());
    node.route(1, "http://a", "basic-auth=users").secrets.insert("users".into(), users);
    node.start(1, 1).await;
    node.apply().await;
    let answers = join_all((0..100).map(|_| node.get("a", "/", "Authorization: Basic bXlOYW1lOm15UGFzc3dvcmQ=\r\n")));
    assert_eq!(answers.await.iter().map(|answer| outcome(answer)).collect::<Vec<_>>(), [1; 100]);
}

#[tokio::test]
async fn a_client_that_reads_after_its_upload_gets_the_early_answer() {
    const SIZE: usize = 20 << 20;
    let mut node = Node::new();
    node.serve(1, "http://a", "max-body=1k").await;
    let mut stream = TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap();
    let mut answer = String::new();
    stream.write_all(format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {SIZE}\r\n\r\n").as_bytes()).await.unwrap();
    stream.write_all(&vec![0; SIZE]).await.unwrap();
    stream.read_to_string(&mut answer).await.unwrap();
    assert_eq!(status(&answer), 413);
}
