//! Requests to a task whose host stops answering. The kernel's clock is real, and the gateway's is advanced.

use std::os::fd::{AsFd, OwnedFd};

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::*;
use crate::sys::set_deaf;

const GET: &str = "GET / HTTP/1.0\r\nHost: a\r\n\r\n";
const POST: &str = "POST / HTTP/1.0\r\nHost: a\r\n\r\n";

/// The connections of task 1.
#[derive(Clone, Default)]
struct Host(Arc<Mutex<Vec<OwnedFd>>>);

impl Host {
    /// Returns a node that has a pooled connection to the task, which has just become deaf.
    async fn cut_off(options: &str) -> (Node, Self) {
        let mut node = Node::new();
        let host = Self::default();
        node.route(1, "http://a", options);
        node.offer(1, 1);
        let listener = node.listen(1).await;
        let sockets = host.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                sockets.0.lock().push(stream.as_fd().try_clone_to_owned().unwrap());
                tokio::spawn(async move {
                    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    let service = hyper::service::service_fn(|request| echo(1, request));
                    _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        node.apply().await;
        // The second answer on a connection shows that a POST can use it.
        for _ in 0..2 {
            assert_eq!(outcome(&send(node.ports[0], GET).await), 1);
        }
        // A host that missed an acknowledgement would repeat its answer, and so not be silent.
        let is_waiting = |socket: &OwnedFd| crate::sys::tcp_counters(socket).unwrap().unacked > 0;
        while host.0.lock().iter().any(is_waiting) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        host.set_deaf(true);
        (node, host)
    }

    fn set_deaf(&self, is_deaf: bool) {
        self.0.lock().iter().for_each(|socket| set_deaf(socket, is_deaf));
    }
}

async fn pass(seconds: u32) {
    for _ in 0..seconds {
        tokio::time::sleep(Duration::from_millis(5)).await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
}

/// Returns when the gateway has forwarded the request.
async fn begin(node: &Node, request: impl AsRef<[u8]> + Send + 'static) -> JoinHandle<String> {
    let answer = tokio::spawn(send(node.ports[0], request));
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    answer
}

async fn outcome_soon(answer: JoinHandle<String>) -> u16 {
    outcome(&tokio::time::timeout(Duration::from_secs(5), answer).await.expect("the request has ended").unwrap())
}

#[tokio::test]
async fn a_get_moves_to_another_task_and_the_silent_one_is_avoided() {
    for options in ["", "protocol=h2c"] {
        let (mut node, _host) = Host::cut_off(options).await;
        let answer = begin(&node, GET).await;
        node.start(1, 2).await;
        node.apply().await;
        pass(5).await;
        assert_eq!(outcome_soon(answer).await, 2, "{options}");
        for _ in 0..10 {
            assert_eq!(outcome(&send(node.ports[0], POST).await), 2, "{options}");
        }
    }
}

#[tokio::test]
async fn a_post_ends_when_its_silent_task_is_withdrawn_or_after_half_a_minute() {
    for (options, is_withdrawn) in [("", true), ("protocol=h2c", true), ("", false)] {
        let (mut node, _host) = Host::cut_off(options).await;
        let answer = begin(&node, POST).await;
        node.start(1, 2).await;
        node.apply().await;
        pass(10).await;
        assert!(!answer.is_finished(), "{options}");
        if is_withdrawn {
            node.view.endpoints.remove(&TaskId(1));
            node.apply().await;
        }
        pass(if is_withdrawn { 1 } else { 21 }).await;
        assert_eq!(outcome_soon(answer).await, 502, "{options}");
    }
}

#[tokio::test]
async fn a_request_to_the_only_task_survives_a_short_outage() {
    let (node, host) = Host::cut_off("").await;
    let answer = begin(&node, GET).await;
    pass(10).await;
    host.set_deaf(false);
    assert_eq!(outcome_soon(answer).await, 1);
}

#[tokio::test]
async fn a_withdrawn_task_may_read_an_upload_slowly() {
    const SIZE: usize = 16 << 20;
    let mut node = Node::new();
    node.route(1, "http://a", "");
    node.offer(1, 1);
    node.apply().await;
    let listener = node.listen(1).await;
    let head = format!("POST / HTTP/1.0\r\nHost: a\r\nContent-Length: {SIZE}\r\n\r\n");
    let answer = begin(&node, [head.into_bytes(), vec![0; SIZE]].concat()).await;
    let mut task = listener.accept().await.unwrap().0;
    node.view.endpoints.remove(&TaskId(1));
    node.apply().await;
    // Until the window is closed, and the kernel has sent its delayed acknowledgements.
    tokio::time::sleep(Duration::from_millis(300)).await;
    pass(35).await;
    while task.read_u8().await.unwrap() != 0 {}
    task.read_exact(&mut vec![0; SIZE - 1]).await.unwrap();
    task.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    assert_eq!(outcome_soon(answer).await, 204);
}
