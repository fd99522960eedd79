//! A client of the Kubernetes API, for a lab and for the real server.

mod apiserver;

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

pub use apiserver::Apiserver;

use crate::api::{Answer, read_answer, read_chunk, read_head};
use crate::{Lab, TIMEOUT};

pub const JSON: &str = "application/json";
pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// Where an API is, and an administrator's token.
#[derive(Clone)]
pub struct Server {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    token: String,
}

impl Server {
    /// What `skep lab up` needs for [`Self::of_lab`].
    pub const LAB_OPTION: &str = "--daemon-arg=--kubernetes-addr=0.0.0.0:6443";

    /// Turns the API on.
    ///
    /// # Errors
    /// When the node is no manager.
    pub fn of_lab(lab: &Lab, manager: &str) -> anyhow::Result<Self> {
        let config: Value = serde_json::from_str(&lab.skep(manager, "kubeconfig")?)?;
        let field = |pointer: &str| config.pointer(pointer).and_then(Value::as_str).context(format!("no {pointer}"));
        let roots = BASE64_STANDARD.decode(field("/clusters/0/cluster/certificate-authority-data")?)?;
        Self::new(SocketAddr::new(lab.address(manager).parse()?, 6443), &roots, field("/users/0/user/token")?)
    }

    fn new(address: SocketAddr, roots: &[u8], token: &str) -> anyhow::Result<Self> {
        let mut trusted = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(roots) {
            trusted.add(root?)?;
        }
        let provider = skep_io::tls::provider();
        let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let tls = Arc::new(tls.with_root_certificates(trusted).with_no_client_auth());
        Ok(Self { address, tls, token: token.to_owned() })
    }

    /// # Errors
    /// When the connection is refused.
    pub fn connect(&self) -> anyhow::Result<Client> {
        let socket = TcpStream::connect(self.address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let tls = ClientConnection::new(self.tls.clone(), self.address.ip().into())?;
        Ok(Client { stream: BufReader::new(StreamOwned::new(tls, socket)), server: self.clone() })
    }

    /// Watches a collection from the version of a list.
    ///
    /// # Errors
    /// When the request is refused.
    pub fn watch(&self, collection: &str, version: &str) -> anyhow::Result<Watch> {
        let mut client = self.connect()?;
        client.send("GET", &format!("{collection}?watch=true&resourceVersion={version}"), JSON, &Value::Null)?;
        let status = read_head(&mut client.stream)?.status;
        ensure!(status == 200, "the watch of {collection} is answered with {status}");
        Ok(Watch { client, unread: Vec::new(), start: 0 })
    }
}

/// One connection.
pub struct Client {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    server: Server,
}

impl Client {
    /// `null` is no body.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn ask(&mut self, method: &str, path: &str, media_type: &str, body: &Value) -> anyhow::Result<Answer> {
        self.send(method, path, media_type, body)?;
        let (answer, is_kept) = read_answer(&mut self.stream).with_context(|| format!("{method} {path}"))?;
        if !is_kept {
            *self = self.server.connect()?;
        }
        Ok(answer)
    }

    /// Like [`Self::ask`], but an error status is an error, too.
    ///
    /// # Errors
    /// The server's message.
    pub fn call(&mut self, method: &str, path: &str, media_type: &str, body: &Value) -> anyhow::Result<Value> {
        let answer = self.ask(method, path, media_type, body)?;
        ensure!(answer.status < 400, "{method} {path}: {} {}", answer.status, answer.message());
        answer.json()
    }

    /// # Errors
    /// As [`Self::call`].
    pub fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        self.call("GET", path, JSON, &Value::Null)
    }

    /// Returns the version from which a watch sees the later changes of a collection.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn version_of(&mut self, collection: &str) -> anyhow::Result<String> {
        let list = self.get(&format!("{collection}?limit=1"))?;
        Ok(list["metadata"]["resourceVersion"].as_str().context("a list has a version")?.to_owned())
    }

    fn send(&mut self, method: &str, path: &str, media_type: &str, body: &Value) -> anyhow::Result<()> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let Server { address, token, .. } = &self.server;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\nUser-Agent: test\r\n\
             Content-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        Ok(self.stream.get_mut().write_all(request.as_bytes())?)
    }
}

pub struct Watch {
    client: Client,
    unread: Vec<u8>,
    /// Where the next event begins in `unread`.
    start: usize,
}

impl Watch {
    /// Waits for an event, and returns its JSON.
    ///
    /// # Errors
    /// When the watch ends.
    pub fn event(&mut self) -> anyhow::Result<&[u8]> {
        loop {
            let start = self.start;
            if let Some(length) = self.unread[start..].iter().position(|byte| *byte == b'\n') {
                self.start += length + 1;
                return Ok(&self.unread[start..start + length]);
            }
            self.unread.drain(..start);
            self.start = 0;
            ensure!(read_chunk(&mut self.client.stream, &mut self.unread)? > 0, "the server has ended the watch");
        }
    }
}
