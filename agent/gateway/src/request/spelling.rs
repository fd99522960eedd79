//! The spelling of the headers of WebSockets. Some servers of devices compare it exactly, and hyper's title case would
//! give them `Sec-Websocket-Key`.

use http_body_util::Empty;
use hyper::http::Extensions;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::sync::OnceCell;

/// As in RFC 6455 section 11.3.
const EXAMPLE: &[u8] = b"GET / HTTP/1.1\r\nSec-WebSocket-Key: -\r\nSec-WebSocket-Version: -\r\n\
                         Sec-WebSocket-Protocol: -\r\nSec-WebSocket-Extensions: -\r\nConnection: close\r\n\r\n";

pub async fn of_websockets(head: &mut Parts) {
    static SPELLING: OnceCell<Extensions> = OnceCell::const_new();
    head.extensions.extend(SPELLING.get_or_init(read_example).await.clone());
}

/// hyper's record of spellings has no constructor. It only makes one for a request that it reads, and to have it made
/// for every client's request would slow them all.
async fn read_example() -> Extensions {
    let found = std::sync::OnceLock::new();
    let keep = service_fn(|request: Request<_>| {
        _ = found.set(request.into_parts().0.extensions);
        std::future::ready(Ok::<_, !>(Response::new(Empty::<bytes::Bytes>::new())))
    });
    let stream = TokioIo::new(tokio::io::join(EXAMPLE, tokio::io::sink()));
    _ = http1::Builder::new().preserve_header_case(true).half_close(true).serve_connection(stream, keep).await;
    found.into_inner().unwrap_or_default()
}
