//! Which requests share a connection to a task.

use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

/// `None` at the end of the connection.
async fn read_head(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    Some(head)
}

async fn ask(stream: &mut BufReader<TcpStream>, method: &str, headers: &str) -> String {
    stream.write_all(format!("{method} / HTTP/1.1\r\nHost: a\r\n{headers}\r\n").as_bytes()).await.unwrap();
    read_head(stream).await.unwrap()
}

async fn connect(node: &Node) -> BufReader<TcpStream> {
    BufReader::new(TcpStream::connect(("127.0.0.1", node.ports[0])).await.unwrap())
}

async fn start<F: Future<Output = ()> + Send + 'static>(
    node: &mut Node,
    task: u8,
    serve: impl Fn(BufReader<TcpStream>) -> F + Send + 'static,
) {
    node.offer(1, task);
    let listener = node.listen(task).await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(BufReader::new(stream)));
        }
    });
}

/// RFC 4559 section 6.
#[tokio::test]
async fn a_login_of_a_connection_stays_with_its_client_and_ends_with_it() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    let (closed, mut ends) = tokio::sync::mpsc::channel(8);
    for task in 1..=3 {
        let closed = closed.clone();
        let serve = move |mut stream: BufReader<TcpStream>| {
            let closed = closed.clone();
            let mut status = 401;
            async move {
                while let Some(head) = read_head(&mut stream).await {
                    if head.contains("Authorization: ") {
                        status = 200;
                    }
                    let answer = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
                    stream.write_all(answer.as_bytes()).await.unwrap();
                }
                _ = closed.send(status).await;
            }
        };
        start(&mut node, task, serve).await;
    }
    node.apply().await;
    for scheme in ["NTLM", "negotiate"] {
        let mut own = connect(&node).await;
        let mut stranger = connect(&node).await;
        assert_eq!(status(&ask(&mut own, "GET", &format!("Authorization: {scheme} TlRM\r\n")).await), 200);
        for method in ["GET", "POST"].repeat(10) {
            assert_eq!(status(&ask(&mut stranger, method, "").await), 401);
            assert_eq!(status(&ask(&mut own, method, "").await), 200);
        }
        drop(own);
        while ends.recv().await != Some(200) {}
    }
}

#[tokio::test]
async fn no_post_is_lost_to_a_server_that_closes_after_each_answer_unannounced() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    let serve = |mut stream: BufReader<TcpStream>| async move {
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        // The next request comes before the end of the connection.
        tokio::time::sleep(Duration::from_millis(2)).await;
    };
    start(&mut node, 1, serve).await;
    node.apply().await;
    let mut client = connect(&node).await;
    for _ in 0..200 {
        assert_eq!(status(&ask(&mut client, "POST", "").await), 200);
    }
}

#[tokio::test]
async fn posts_share_a_connection_once_their_server_has_kept_one_open() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    let serve = |mut stream: BufReader<TcpStream>| async move {
        let mut count = 0;
        while read_head(&mut stream).await.is_some() {
            count += 1;
            let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nCount: {count}\r\n\r\n");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    };
    start(&mut node, 1, serve).await;
    node.apply().await;
    let mut client = connect(&node).await;
    let reuse = async { while header(&ask(&mut client, "POST", "").await, "count") != ["5"] {} };
    tokio::time::timeout(Duration::from_secs(60), reuse).await.unwrap();
}

/// RFC 6455 section 11.3.
#[tokio::test]
async fn the_headers_of_a_websocket_have_their_registered_spelling() {
    let mut node = Node::new();
    node.route(1, "http://a", "");
    node.offer(1, 1);
    let listener = node.listen(1).await;
    node.apply().await;
    let request =
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: a\r\n\r\n";
    let mut client = connect(&node).await;
    client.write_all(request.as_bytes()).await.unwrap();
    let head = read_head(&mut BufReader::new(listener.accept().await.unwrap().0)).await.unwrap();
    for line in ["Host: a", "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Key: a"] {
        assert_has(&head, line);
    }
}
