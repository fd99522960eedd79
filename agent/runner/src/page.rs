//! Asks a task for the first page of a route.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hyper::Request;
use hyper::header::{ACCEPT, HOST, USER_AGENT};
use skep_proto::model::awaited_ports::Page;

use crate::sandbox_socket;

/// The status of the answer; `None` without one in that time. `address` is the task's in the namespace `netns`.
///
/// # Cancel safety
/// Safe.
pub async fn status(netns: &Path, address: IpAddr, page: &Page, patience: Duration) -> Option<u16> {
    let ask = async {
        let request = Request::get(&page.path)
            .header(HOST, &page.host)
            .header(USER_AGENT, "skep-probe")
            .header(ACCEPT, "text/html,*/*")
            // Without it, many sites only redirect to HTTPS.
            .header("x-forwarded-proto", if page.is_secure { "https" } else { "http" });
        let socket = sandbox_socket::open_in(netns, address.is_ipv4()).await.ok()?;
        let stream = socket.connect((address, page.port).into()).await.ok()?;
        Some(skep_io::http::send(stream, request.body(String::new()).ok()?).await.ok()?.status().as_u16())
    };
    tokio::time::timeout(patience, ask).await.ok().flatten()
}
