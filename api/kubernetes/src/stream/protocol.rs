//! Switches a client's connection to the protocol that it speaks.
//!
//! | client | `exec`, `attach` | `port-forward` |
//! |---|---|---|
//! | kubectl | WebSocket `v5.channel.k8s.io` | WebSocket with the bytes of a SPDY connection in its messages |
//! | kubectl up to 1.29, 1.30 | `SPDY/3.1` | `SPDY/3.1` |
//! | Python, JavaScript | WebSocket `v4.channel.k8s.io` | the same, with `ports` in the query |

use axum::body::Body;
use http::{HeaderMap, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use skep_operations::access::Credential;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::container::{Container, Process};
use super::{forward, spdy, websocket};
use crate::refusal::Refusal;
use crate::request::Call;

const SPDY: &str = "SPDY/3.1";
/// The bytes of a SPDY connection in a WebSocket.
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// Largest message of a client in bytes; kubectl sends 32 KiB.
const MAX_MESSAGE: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Spdy,
    Tunnel,
    Channels,
    /// The first version of channels, which has no status.
    Plain,
}

/// Connects the client to a process.
pub fn run(call: &mut Call, credential: Credential, process: Process) -> Result<Response<Body>, Refusal> {
    upgrade(call, credential, "v4.channel.k8s.io", move |protocol, io| async move {
        match protocol {
            Protocol::Spdy | Protocol::Tunnel => spdy::serve(io, |streams| spdy::run(streams, process)).await,
            Protocol::Channels => websocket::run(socket(io).await, process, true).await,
            Protocol::Plain => websocket::run(socket(io).await, process, false).await,
        }
    })
}

/// Connects the client to ports of a container.
pub fn forward(call: &mut Call, credential: Credential, container: Container) -> Result<Response<Body>, Refusal> {
    let lists = call.query.all("ports");
    let port = |text: &str| text.parse().map_err(|_| Refusal::bad(format!("{text:?} is not a port")));
    let ports = lists.iter().flat_map(|list| list.split(',')).filter(|text| !text.is_empty());
    let ports: Vec<u16> = ports.map(port).collect::<Result<_, _>>()?;
    upgrade(call, credential, "portforward.k8s.io", move |protocol, io| async move {
        match protocol {
            Protocol::Spdy => spdy::serve(io, |streams| forward::by_streams(streams, container)).await,
            Protocol::Tunnel => {
                let (near, far) = tokio::io::duplex(1 << 16);
                tokio::join!(
                    websocket::tunnel(socket(io).await, far),
                    spdy::serve(near, |streams| forward::by_streams(streams, container))
                );
            }
            Protocol::Channels | Protocol::Plain => forward::by_channels(socket(io).await, container, &ports).await,
        }
    })
}

/// Sends a log as the messages of a WebSocket, if the client asks for one.
pub fn log(call: &mut Call, credential: Credential, response: Response<Body>) -> Result<Response<Body>, Refusal> {
    if !call.header(header::UPGRADE).eq_ignore_ascii_case("websocket") {
        return Ok(response);
    }
    upgrade(call, credential, "", move |_, io| async move {
        websocket::send_all(socket(io).await, response.into_body()).await
    })
}

type Io = TokioIo<hyper::upgrade::Upgraded>;

async fn socket(io: Io) -> WebSocketStream<Io> {
    let limits = WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE)).max_frame_size(Some(MAX_MESSAGE));
    WebSocketStream::from_raw_socket(io, Role::Server, Some(limits)).await
}

/// The connection is closed when the credential ends.
fn upgrade<F, W>(
    call: &mut Call,
    credential: Credential,
    spdy_protocol: &'static str,
    serve: F,
) -> Result<Response<Body>, Refusal>
where
    F: FnOnce(Protocol, Io) -> W + Send + 'static,
    W: Future<Output = ()> + Send + 'static,
{
    let (protocol, answer) = choose(call.request.headers(), spdy_protocol)?;
    let upgraded = hyper::upgrade::on(&mut call.request);
    skep_io::task::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            tokio::select! {
                () = serve(protocol, TokioIo::new(upgraded)) => {}
                () = credential.ended() => {}
            }
        }
    });
    Ok(answer)
}

fn choose(headers: &HeaderMap, spdy_protocol: &str) -> Result<(Protocol, Response<Body>), Refusal> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let answer = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS).header(header::CONNECTION, "Upgrade");
    let (protocol, answer) = match text("upgrade").to_ascii_lowercase().as_str() {
        "websocket" => {
            let offered = text("sec-websocket-protocol");
            let known = ["v5.channel.k8s.io", "v4.channel.k8s.io", TUNNEL, "channel.k8s.io", "binary.k8s.io"];
            let chosen = offered.split(',').map(str::trim).find(|offered| known.contains(offered));
            let Some(chosen) = chosen else {
                return Err(Refusal::bad(format!(
                    "none of the protocols {offered:?} is spoken here: {}",
                    known.join(", ")
                )));
            };
            let accept = derive_accept_key(text("sec-websocket-key").as_bytes());
            let answer = answer.header(header::UPGRADE, "websocket").header("Sec-WebSocket-Accept", accept);
            let protocol = match chosen {
                TUNNEL => Protocol::Tunnel,
                _ if chosen.starts_with('v') => Protocol::Channels,
                _ => Protocol::Plain,
            };
            (protocol, answer.header("Sec-WebSocket-Protocol", chosen))
        }
        "spdy/3.1" => {
            (Protocol::Spdy, answer.header(header::UPGRADE, SPDY).header("X-Stream-Protocol-Version", spdy_protocol))
        }
        _ => return Err(Refusal::bad("you must specify an upgrade: a WebSocket, or SPDY/3.1")),
    };
    Ok((protocol, answer.body(Body::empty()).expect("the headers are valid")))
}
