//! Where a daemon is reached: a Unix socket, TCP with or without TLS, or a command over SSH.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use super::Body;
use super::greeting::AfterGreeting;
use super::sessions::Unanswered;
use super::ssh::{Closing, Remote};

/// Bytes of what ssh says that an error quotes.
const MAX_COMPLAINT: u64 = 4096;

#[derive(Debug, Clone)]
pub enum Endpoint {
    Unix(PathBuf),
    Tcp {
        /// A name or an address; IPv6 without brackets.
        host: String,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
    },
    /// The command connects its standard streams to the daemon's socket.
    Ssh(Remote),
}

/// A connection for one request.
pub(super) struct Sender {
    requests: SendRequest<Body>,
    /// What ssh has said when it ends.
    complaint: Option<JoinHandle<String>>,
    _unanswered: Option<Unanswered>,
}

impl Sender {
    pub(super) async fn send(mut self, request: Request<Body>) -> anyhow::Result<Response<Incoming>> {
        match (self.requests.send_request(request).await, self.complaint) {
            (Err(error), Some(complaint)) => {
                let said = tokio::time::timeout(Duration::from_secs(2), complaint).await.ok().and_then(Result::ok);
                bail!(said.unwrap_or_else(|| format!("no answer of a daemon came through ssh: {error}")))
            }
            (answer, _) => answer.context("the daemon closed the connection"),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(f),
            Self::Ssh(remote) => write!(f, "ssh://{}", remote.destination),
            Self::Tcp { host, port, .. } if host.contains(':') => write!(f, "tcp://[{host}]:{port}"),
            Self::Tcp { host, port, .. } => write!(f, "tcp://{host}:{port}"),
        }
    }
}

impl Endpoint {
    /// Reads `tcp://HOST[:PORT]`; the port is Docker's unless it is named.
    ///
    /// # Errors
    /// When it is no such address.
    pub fn tcp(text: &str, tls: Option<Arc<ClientConfig>>) -> anyhow::Result<Self> {
        let wrong = || format!("{text} is not an address: write tcp://HOST:PORT");
        let address = text.trim_prefix("tcp://").trim_end_matches('/');
        let (host, rest) = match address.strip_prefix('[') {
            Some(rest) => rest.split_once(']').with_context(wrong)?,
            None => address.split_at(address.find(':').unwrap_or(address.len())),
        };
        ensure!(!host.is_empty() && !host.contains(['/', '@']), wrong());
        let port = match rest.strip_prefix(':') {
            Some(port) => port.parse().with_context(wrong)?,
            None if rest.is_empty() => {
                if tls.is_some() {
                    2376
                } else {
                    2375
                }
            }
            None => bail!(wrong()),
        };
        Ok(Self::Tcp { host: host.to_owned(), port, tls })
    }

    /// Reads `ssh://[USER@]HOST[:PORT][/SOCKET]`. `program` is the client on that machine: `skep` or `docker`.
    ///
    /// # Errors
    /// When it is no such address.
    pub fn ssh(text: &str, program: &str) -> anyhow::Result<Self> {
        let address = text.trim_prefix("ssh://");
        let (destination, socket) = address.split_at(address.find('/').unwrap_or(address.len()));
        let host = (socket.len() > 1).then(|| format!("--host=unix://{socket}"));
        let words = [program.to_owned()].into_iter().chain(host).chain(["system".into(), "dial-stdio".into()]);
        Ok(Self::Ssh(Remote::new(destination.parse()?, words.collect())))
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Sender> {
        match self {
            Self::Ssh(remote) => {
                let (turn, unanswered) = remote.sessions.turn().await;
                let mut ssh = remote.spawn()?;
                let pipes = ssh.stdout.take().zip(ssh.stdin.take()).zip(ssh.stderr.take());
                let ((output, input), errors) = pipes.context("ssh has no pipes")?;
                let mut text = format!("cannot reach the daemon at {self}: ");
                let complaint = skep_io::task::spawn(turn.run(async move {
                    // What could be read is enough.
                    let said = errors.take(MAX_COMPLAINT).read_to_string(&mut text).await;
                    let _ = ssh.wait().await;
                    if matches!(said, Ok(0)) {
                        text.push_str("the login shell ended without an answer: see its .bashrc or .profile");
                    }
                    text.trim_end().to_owned()
                }));
                Ok(Sender {
                    complaint: Some(complaint),
                    _unanswered: Some(unanswered),
                    ..start(tokio::io::join(AfterGreeting::new(output), Closing::new(input))).await?
                })
            }
            Self::Unix(path) => {
                let stream = UnixStream::connect(path).await;
                let advice = match stream.as_ref().map_err(std::io::Error::kind) {
                    Err(std::io::ErrorKind::PermissionDenied) => "use sudo, or join the group `skep`",
                    _ => "is `skep daemon` running?",
                };
                start(stream.with_context(|| format!("cannot reach the daemon at {self}: {advice}"))?).await
            }
            Self::Tcp { host, port, tls } => {
                let stream = TcpStream::connect((host.as_str(), *port)).await;
                let stream = stream.with_context(|| format!("cannot reach the daemon at {self}"))?;
                stream.set_nodelay(true)?;
                let Some(tls) = tls else { return start(stream).await };
                let name =
                    ServerName::try_from(host.clone()).with_context(|| format!("{host} is not a host's name"))?;
                let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
                start(stream.with_context(|| format!("no TLS connection with the daemon at {self}"))?).await
            }
        }
    }
}

async fn start<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(stream: S) -> anyhow::Result<Sender> {
    let (requests, connection) = handshake(TokioIo::new(stream)).await.context("handshake with the daemon")?;
    // Ends when the response is read or dropped, or with an upgraded connection.
    skep_io::task::spawn(connection.with_upgrades());
    Ok(Sender { requests, complaint: None, _unanswered: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_dockers_ports() {
        let read = |text| Endpoint::tcp(text, None).map(|endpoint| endpoint.to_string()).ok();
        assert_eq!(read("tcp://node-1").as_deref(), Some("tcp://node-1:2375"));
        assert_eq!(read("tcp://192.0.2.1:4000/").as_deref(), Some("tcp://192.0.2.1:4000"));
        assert_eq!(read("tcp://[::1]:4000").as_deref(), Some("tcp://[::1]:4000"));
        for wrong in ["tcp://", "tcp://a/b", "tcp://a:b", "tcp://me@a:1", "tcp://:1"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
