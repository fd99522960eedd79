use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper_util::client::proxy::matcher::Matcher;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

/// It stands for the node itself, so that the servers of the tests may listen on 127.0.0.1.
const FORBIDDEN: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 66);

/// A web server or a proxy that records the heads of its requests, with the names of headers in lower case.
pub struct Server {
    pub address: SocketAddr,
    pub requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `answer` returns the status, and the rest of the answer after the line of the status.
    pub async fn start(answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = server.requests.clone();
        skep_io::task::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(&mut stream).lines();
                let mut head = String::new();
                while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
                    head += &match line.split_once(": ") {
                        Some((name, value)) => format!("{}: {value}\n", name.to_lowercase()),
                        None => format!("{line}\n"),
                    };
                }
                let (status, rest) = answer(&head);
                requests.lock().push(head);
                let text = format!("HTTP/1.1 {status} Status\r\nConnection: close\r\n{rest}");
                stream.write_all(text.as_bytes()).await.unwrap();
            }
        });
        server
    }
}

pub fn moved(to: &str) -> (u16, String) {
    (301, format!("Location: {to}\r\n\r\n"))
}

/// An empty `proxy` is none.
pub fn network(proxy: &str) -> Network {
    let is_local = |address| address == IpAddr::V4(FORBIDDEN);
    Network { proxies: Matcher::builder().all(proxy).build_lossy(), is_local, is_own: is_local }
}

#[tokio::test]
async fn a_login_follows_redirects_only_within_its_origin() {
    let other = Server::start(|_| (200, "\r\ncontent".into())).await;
    let elsewhere = format!("http://{}/c", other.address);
    let first = Server::start(move |head| moved(if head.starts_with("GET /a ") { "b" } else { &elsewhere })).await;
    let headers = [("Authorization".to_owned(), "token".to_owned())].into();
    let answer = Web::new(network("")).send(&format!("http://{}/a", first.address), headers, None).await.unwrap();
    assert_eq!(answer.text().await.unwrap(), "content");
    let requests = [first, other].map(|server| server.requests.lock().clone()).concat();
    let logins: Vec<bool> = requests.iter().map(|head| head.contains("authorization: token")).collect();
    assert_eq!(logins, [true, true, false]);

    let keeps = |from, to| keeps_login(&parse(from).unwrap(), &parse(to).unwrap());
    assert!(keeps("http://a.test/", "https://a.test/"));
    assert!(!keeps("https://a.test/", "http://a.test/") && !keeps("http://a.test/", "https://b.test/"));
}

#[tokio::test]
async fn redirects_are_checked_and_counted() {
    let local = format!("http://{FORBIDDEN}/");
    let server = Server::start(move |head| moved(if head.contains("/loop") { "/loop" } else { &local })).await;
    let web = Web::new(network(""));
    let get = async |path| web.send(&format!("http://{}/{path}", server.address), BTreeMap::new(), None).await;
    assert!(matches!(get("loop").await, Err(WebError::Redirects)));
    assert!(matches!(get("local").await, Err(WebError::Local(_))));
}

#[tokio::test]
async fn a_proxy_gets_the_request_with_its_login() {
    let proxy = Server::start(|_| (200, "\r\ncontent".into())).await;
    let web = Web::new(network(&format!("http://Aladdin:open%20sesame@{}", proxy.address)));
    assert_eq!(web.send("http://127.0.0.7:9/file", BTreeMap::new(), None).await.unwrap().status(), 200);
    let head = proxy.requests.lock().remove(0);
    assert!(head.starts_with("GET http://127.0.0.7:9/file "), "{head}");
    // The example of RFC 7617.
    assert!(head.contains("proxy-authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="), "{head}");
}
