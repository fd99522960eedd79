//! The bytes between nodes. The answers are those of released nodes.

use parking_lot::Mutex;
use skep_proto::ControlError;
use skep_proto::model::engine::OutputStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const NODE: NodeId = NodeId(1);

/// A node that gives one answer to every request, and keeps the first lines of the requests.
struct Node(&'static str, Arc<Mutex<Vec<String>>>);

#[async_trait]
impl EngineStreams for Node {
    async fn open(&self, _: NodeId) -> Result<BoxDuplex, ControlError> {
        let answer = self.0;
        let lines = Arc::clone(&self.1);
        let (client, mut server) = tokio::io::duplex(4096);
        tokio::spawn(async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(server.read_u8().await.unwrap().into());
            }
            lines.lock().extend(head.lines().next().map(str::to_owned));
            server.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.unwrap();
            server.shutdown().await.unwrap();
            let _ = server.read_to_end(&mut Vec::new()).await;
        });
        Ok(Box::new(client))
    }
}

fn node(answer: &'static str) -> (HttpEngines, Arc<Mutex<Vec<String>>>) {
    let lines = Arc::<Mutex<Vec<String>>>::default();
    (HttpEngines::new(Arc::new(Node(answer, Arc::clone(&lines)))), lines)
}

#[tokio::test]
async fn a_node_says_whether_it_has_an_image_or_pulls_it() {
    let (engines, lines) = node("200 OK\r\nx-skep-images-at: 100.127.192.1:2378\r\ncontent-length: 2\r\n\r\n{}");
    let image = engines.image(NODE, "web:1", Some("t")).await.unwrap();
    assert_eq!(image.manifest.unwrap().manifest, "{}");
    assert_eq!(image.address, "100.127.192.1:2378".parse().ok());
    assert_eq!(*lines.lock(), ["GET /skep/images/manifest?reference=web%3A1&ticket=t HTTP/1.1"]);

    let (engines, _) = node("404 Not Found\r\nx-skep-pulling: true\r\ncontent-length: 0\r\n\r\n");
    let image = engines.image(NODE, "web:1", None).await.unwrap();
    assert!(image.is_pulling && image.manifest.is_none());
}

#[tokio::test]
async fn the_frames_of_an_attached_process_are_split_into_streams() {
    let (engines, _) = node(
        "101 UPGRADED\r\nconnection: Upgrade\r\nupgrade: tcp\r\n\r\n\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x02bc\x03\0\0\0\0\0\0\0",
    );
    let container = "0".repeat(64).parse().unwrap();
    let attached = engines.attach(NODE, container, false, [false, true, true]).await.unwrap();
    let output: Vec<_> = attached.output.map_ok(|piece| (piece.stream, piece.bytes)).try_collect().await.unwrap();
    assert_eq!(output, [(OutputStream::Stdout, Bytes::from("a")), (OutputStream::Stderr, Bytes::from("bc"))]);
}
