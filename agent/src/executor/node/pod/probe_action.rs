//! The actions of probes and hooks: run a program in the container, or connect to it by HTTP or TCP from inside its
//! sandbox.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use hyper::{Request, Response};
use skep_engine::containers::Containers;
use skep_proto::model::ContainerId;
use skep_proto::model::pod::{Action, HttpGet};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use url::Url;

use super::tls;
use skep_runner::sandbox_socket;

const MOST_REDIRECTS: usize = 10;

/// The container that an action is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeTarget {
    pub container: ContainerId,
    /// The file that keeps the sandbox's network namespace; `None` for the node's own.
    pub netns: Option<PathBuf>,
    /// The task's address there.
    pub address: IpAddr,
}

/// Runs an action for at most the time `most`.
///
/// # Errors
/// The reason of the failure, as text for people.
///
/// # Cancel safety
/// A started program is killed, a connection is closed.
pub async fn run_action(
    containers: &Containers,
    target: &ProbeTarget,
    action: &Action,
    most: Duration,
) -> Result<(), String> {
    let late = || format!("no answer within {} s", most.as_secs_f64());
    match action {
        Action::Exec { command } => match containers.probe(target.container, command.clone(), most).await {
            Ok(result) if result.exit_code == 0 => Ok(()),
            Ok(result) => {
                let output = result.output.trim();
                Err(if output.is_empty() { format!("exit code {}", result.exit_code) } else { output.to_owned() })
            }
            Err(error) => Err(error.to_string()),
        },
        Action::HttpGet(get) => timeout(most, http(target, get)).await.map_err(|_| late())?,
        Action::TcpSocket { host, port } => {
            let asked = async { connect(target, host, *port).await.map(drop) };
            timeout(most, asked).await.map_err(|_| late())?
        }
        Action::Sleep { time } => {
            tokio::time::sleep(*time).await;
            Ok(())
        }
    }
}

async fn connect(target: &ProbeTarget, host: &str, port: u16) -> Result<TcpStream, String> {
    let address = match host {
        "" => target.address,
        "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
        host => host.parse().map_err(|_| format!("the host {host:?} is no address"))?,
    };
    let failed = |error: std::io::Error| format!("connecting to {address}:{port}: {error}");
    let is_v4 = address.is_ipv4();
    let socket = match &target.netns {
        Some(netns) => sandbox_socket::open_in(netns, is_v4).await,
        None => sandbox_socket::open(is_v4),
    };
    socket.map_err(failed)?.connect(SocketAddr::new(address, port)).await.map_err(failed)
}

async fn http(target: &ProbeTarget, get: &HttpGet) -> Result<(), String> {
    let mut get = get.clone();
    for _ in 0..=MOST_REDIRECTS {
        let stream = connect(target, &get.host, get.port).await?;
        let answer = if get.tls {
            let name = if get.host.is_empty() { target.address.to_string() } else { get.host.clone() };
            ask(tls::connect(stream, &name).await?, target, &get).await?
        } else {
            ask(stream, target, &get).await?
        };
        let status = answer.status().as_u16();
        if !(200..400).contains(&status) {
            return Err(format!("HTTP status {status}"));
        }
        match redirected(target, &get, &answer) {
            Some(next) => get = next,
            None => return Ok(()),
        }
    }
    Err(format!("more than {MOST_REDIRECTS} redirections"))
}

/// The target of a redirection on the same host. As with the kubelet, a redirection to another host counts as a
/// success.
fn redirected<B>(target: &ProbeTarget, get: &HttpGet, answer: &Response<B>) -> Option<HttpGet> {
    if !matches!(answer.status().as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    let location = answer.headers().get(LOCATION)?;
    let scheme = if get.tls { "https" } else { "http" };
    let here = Url::parse(&format!("{scheme}://{}{}", authority(target, get), get.path)).ok()?;
    let there = here.join(location.to_str().ok()?).ok()?;
    if there.host_str() != here.host_str() {
        return None;
    }
    let port = there.port_or_known_default()?;
    let path = match there.query() {
        Some(query) => format!("{}?{query}", there.path()),
        None => there.path().to_owned(),
    };
    Some(HttpGet { port, path, tls: there.scheme() == "https", ..get.clone() })
}

/// Host and port as a URL has them.
fn authority(target: &ProbeTarget, get: &HttpGet) -> String {
    match (get.host.as_str(), target.address) {
        ("", address) => SocketAddr::new(address, get.port).to_string(),
        (host, _) if host.contains(':') => format!("[{host}]:{}", get.port),
        (host, _) => format!("{host}:{}", get.port),
    }
}

async fn ask<S>(stream: S, target: &ProbeTarget, get: &HttpGet) -> Result<Response<Incoming>, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let answer = skep_io::http::send(stream, request(target, get)?).await;
    answer.map_err(|error| format!("asking by HTTP: {}", skep_proto::chain(&error)))
}

fn request(target: &ProbeTarget, get: &HttpGet) -> Result<Request<String>, String> {
    let mut request = Request::get(get.path.as_str())
        .header(HOST, authority(target, get))
        .header(USER_AGENT, "skep-probe")
        .body(String::new())
        .map_err(|error| error.to_string())?;
    for header in &get.headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).map_err(|error| error.to_string())?;
        let value = HeaderValue::from_str(&header.value).map_err(|error| error.to_string())?;
        request.headers_mut().insert(name, value);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::pod::Header;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn here() -> ProbeTarget {
        ProbeTarget { container: ContainerId([0; 32]), netns: None, address: IpAddr::V4(Ipv4Addr::LOCALHOST) }
    }

    /// A server that answers every connection with these bytes, and sends the requests to the receiver.
    async fn server(answer: &'static str) -> (u16, tokio::sync::mpsc::Receiver<String>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut asked = vec![0; 4096];
                let read = stream.read(&mut asked).await.unwrap_or(0);
                let _ = sender.try_send(String::from_utf8_lossy(&asked[..read]).into_owned());
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        (port, receiver)
    }

    fn get(port: u16) -> HttpGet {
        let headers = vec![Header { name: "X-Probe".into(), value: "yes".into() }];
        HttpGet { port, path: "/healthz?full=1".into(), headers, ..HttpGet::default() }
    }

    #[tokio::test]
    async fn http_succeeds_from_200_to_399() {
        for (answer, good) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello", true),
            ("HTTP/1.1 302 Found\r\ncontent-length: 0\r\n\r\n", true),
            ("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", false),
            ("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n", false),
            ("nonsense\r\n\r\n", false),
        ] {
            let (port, mut asked) = server(answer).await;
            let result = http(&here(), &get(port)).await;
            assert_eq!(result.is_ok(), good, "{answer:?}: {result:?}");
            let asked = asked.recv().await.unwrap().to_ascii_lowercase();
            assert!(asked.starts_with("get /healthz?full=1 http/1.1\r\n"), "{asked}");
            assert!(asked.contains("x-probe: yes") && asked.contains("host: 127.0.0.1"), "{asked}");
        }
    }

    #[tokio::test]
    async fn redirections_on_the_same_host_are_followed() {
        let unready = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";
        let (other, _asked) = server(unready).await;
        let redirect = |location: String| -> &'static str {
            format!("HTTP/1.1 307 Temporary Redirect\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n").leak()
        };
        let (port, _asked) = server(redirect(format!("http://127.0.0.1:{other}/health/"))).await;
        assert_eq!(http(&here(), &get(port)).await.unwrap_err(), "HTTP status 503");
        let (port, mut asked) = server(redirect("full/?x=1".into())).await;
        assert_eq!(http(&here(), &get(port)).await.unwrap_err(), "more than 10 redirections");
        assert!(asked.recv().await.unwrap().starts_with("GET /healthz?full=1 "));
        assert!(asked.recv().await.unwrap().starts_with("GET /full/?x=1 "));
        // Another name may belong to another host.
        let (port, _asked) = server(redirect(format!("http://localhost:{other}/"))).await;
        assert_eq!(http(&here(), &get(port)).await, Ok(()));
    }

    #[tokio::test]
    async fn a_listening_port_is_enough_for_tcp() {
        let (port, _asked) = server("").await;
        assert!(connect(&here(), "", port).await.is_ok());
        let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        assert!(connect(&here(), "", closed).await.unwrap_err().contains("refused"));
        assert!(connect(&here(), "example.org", 80).await.unwrap_err().contains("no address"));
    }
}
