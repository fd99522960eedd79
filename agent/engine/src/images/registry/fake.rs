//! A registry for tests, with configurable faults, on a port of its own.

mod uploads;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use base64::Engine;
use parking_lot::Mutex;
use skep_proto::digest::Digest;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::super::fixture::Sample;

/// The authentication that the registry requires.
#[derive(Default, Clone, Copy, PartialEq)]
pub enum Login {
    #[default]
    None,
    /// Basic authentication for `user` and `secret`.
    Basic,
    /// A token of the registry's own token server, for `user` and `secret` or for the refresh token `refresh`.
    Bearer,
    /// A token of its own token server, which gives one to everybody.
    Public,
}

/// Faults of the registry.
#[derive(Default)]
pub struct Faults {
    /// Number of blob responses to cut off halfway.
    pub cuts: usize,
    /// Number of requests to answer with 503.
    pub unavailable: usize,
    /// Ignore `Range` headers.
    pub no_ranges: bool,
    /// Answer `Range` headers with 416.
    pub refuses_ranges: bool,
    /// Number of requests for layers to answer with 503.
    pub layer_outage: usize,
    /// Redirect all requests to the registry at this address.
    pub redirects_to: Option<String>,
    /// Send other bytes of the same length for blobs.
    pub forged: bool,
    /// Send more bytes than the manifest states.
    pub endless: bool,
    /// Number of uploads to cut off halfway.
    pub upload_cuts: usize,
    /// The token expires with the first request for a blob.
    pub expires_at_blob: bool,
    /// Answer mounts with 403.
    pub refuses_mounts: bool,
}

#[derive(Default)]
struct Content {
    /// By path below `/v2/`: media type and bytes.
    documents: HashMap<String, (String, Vec<u8>)>,
    /// Complete answers by path with query.
    pages: HashMap<String, Answer>,
    /// Bytes received, by upload.
    uploads: HashMap<String, Vec<u8>>,
    login: Login,
    faults: Faults,
    /// No token is valid until a new one is requested.
    is_expired: bool,
    /// Path and range of each request.
    requests: Vec<String>,
    /// The values of all `Authorization` headers.
    authorizations: BTreeSet<String>,
}

/// Head, body, and whether the connection stays open.
type Answer = (String, Vec<u8>, bool);

fn reply(status: &str, headers: &str, body: &[u8]) -> Answer {
    // Without a body, because the length would be that of another answer (RFC 9110, section 8.6).
    let length = if status.starts_with("204") { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    (format!("HTTP/1.1 {status}\r\n{headers}{length}\r\n"), body.to_vec(), true)
}

pub struct FakeRegistry {
    pub address: String,
    content: Arc<Mutex<Content>>,
    _server: AbortOnDropHandle<()>,
}

impl FakeRegistry {
    pub async fn start(login: Login, faults: Faults) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let content = Arc::new(Mutex::new(Content { login, faults, ..Content::default() }));
        let shared = content.clone();
        let own = address.clone();
        let server = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let content = shared.clone();
                let address = own.clone();
                tokio::spawn(async move {
                    // Fails when the client disconnects.
                    let _ = serve(stream, &content, &address).await;
                });
            }
        });
        Self { address, content, _server: AbortOnDropHandle::new(server) }
    }

    pub fn add(&self, repository: &str, tag: &str, sample: &Sample) {
        let mut content = self.content.lock();
        for blob in sample.layers.iter().chain([&sample.config]) {
            let path = format!("{repository}/blobs/{}", Digest::of(blob));
            content.documents.insert(path, ("application/octet-stream".into(), blob.clone()));
        }
        drop(content);
        self.add_manifest(repository, tag, &sample.manifest);
    }

    pub fn add_manifest(&self, repository: &str, tag: &str, manifest: &[u8]) {
        let json: serde_json::Value = serde_json::from_slice(manifest).unwrap();
        let media_type = json["mediaType"].as_str().unwrap().to_owned();
        let mut content = self.content.lock();
        for name in [tag.to_owned(), Digest::of(manifest).to_string()] {
            let document = (media_type.clone(), manifest.to_vec());
            content.documents.insert(format!("{repository}/manifests/{name}"), document);
        }
    }

    /// Adds a page for a path with its query, beside the registry's own paths.
    pub fn add_document(&self, path: &str, text: &str) {
        self.content.lock().pages.insert(path.into(), reply("200 OK", "", text.as_bytes()));
    }

    pub fn add_answer(&self, path: &str, status: &str, headers: &str, text: &str) {
        self.content.lock().pages.insert(path.into(), reply(status, headers, text.as_bytes()));
    }

    /// Number of requests whose path ends so.
    pub fn requests_to(&self, end: &str) -> usize {
        self.content.lock().requests.iter().filter(|line| line.contains(&format!("{end} "))).count()
    }

    pub fn add_redirect(&self, path: &str, target: &str) {
        let answer = reply("302 Found", &format!("Location: {target}\r\n"), b"");
        self.content.lock().pages.insert(path.into(), answer);
    }

    /// What the registry has below `/v2/`, such as `app/manifests/1`.
    pub fn document(&self, path: &str) -> Option<Vec<u8>> {
        self.content.lock().documents.get(path).map(|(_, bytes)| bytes.clone())
    }

    /// Requests for a blob, with their ranges.
    pub fn requests_for(&self, blob: &[u8]) -> Vec<String> {
        let digest = Digest::of(blob).to_string();
        self.content.lock().requests.iter().filter(|line| line.contains(&digest)).cloned().collect()
    }

    pub fn authorizations(&self) -> BTreeSet<String> {
        self.content.lock().authorizations.clone()
    }

    pub fn clear_requests(&self) {
        self.content.lock().requests.clear();
    }

    /// Number of `GET` requests for manifests.
    pub fn manifests(&self) -> usize {
        self.content.lock().requests.iter().filter(|line| line.contains("/manifests/")).count()
    }

    pub fn requests(&self) -> usize {
        self.content.lock().requests.len()
    }
}

struct Request {
    method: String,
    path: String,
    authorization: String,
    content_type: String,
    range: Option<usize>,
    body: Vec<u8>,
    /// The connection breaks after this part of the body.
    cut: bool,
}

async fn read_request(stream: &mut BufReader<TcpStream>, content: &Mutex<Content>) -> std::io::Result<Option<Request>> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Ok(None);
    }
    let mut words = line.split(' ').map(str::to_owned);
    let mut word = || words.next().unwrap_or_default();
    let mut request = Request {
        method: word(),
        path: word(),
        authorization: String::new(),
        content_type: String::new(),
        range: None,
        body: Vec::new(),
        cut: false,
    };
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let Some((key, value)) = line.trim_end().split_once(": ") else { break };
        match key.to_ascii_lowercase().as_str() {
            "authorization" => value.clone_into(&mut request.authorization),
            "content-type" => value.clone_into(&mut request.content_type),
            "range" => request.range = value.trim_start_matches("bytes=").trim_end_matches('-').parse().ok(),
            "content-length" => length = value.parse().unwrap_or(0),
            _ => {}
        }
    }
    if request.method == "PATCH" && content.lock().faults.upload_cuts > 0 {
        content.lock().faults.upload_cuts -= 1;
        length /= 2;
        request.cut = true;
    }
    request.body = vec![0; length];
    stream.read_exact(&mut request.body).await?;
    Ok(Some(request))
}

async fn serve(stream: TcpStream, content: &Mutex<Content>, address: &str) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = read_request(&mut stream, content).await? {
        let answer = answer(&mut content.lock(), &request, address);
        if request.cut {
            return Ok(());
        }
        let (head, body, whole) = answer;
        stream.write_all(head.as_bytes()).await?;
        if request.method != "HEAD" {
            stream.write_all(&body).await?;
        }
        stream.flush().await?;
        if !whole {
            return Ok(());
        }
    }
    Ok(())
}

fn answer(content: &mut Content, request: &Request, address: &str) -> Answer {
    if request.method != "HEAD" {
        content.requests.push(format!("{} {:?}", request.path, request.range));
    }
    if !request.authorization.is_empty() {
        content.authorizations.insert(request.authorization.clone());
    }
    if let Some(other) = &content.faults.redirects_to {
        return reply("307 Temporary Redirect", &format!("Location: http://{other}{}\r\n", request.path), b"");
    }
    let basic = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("user:secret"));
    if request.path.starts_with("/token") {
        content.is_expired = false;
        let body = String::from_utf8_lossy(&request.body);
        let refreshed = body.contains("grant_type=refresh_token") && body.contains("refresh_token=refresh");
        return match request.authorization == basic || refreshed || content.login == Login::Public {
            true => reply("200 OK", "", br#"{"token":"granted"}"#),
            false => reply("401 Unauthorized", "", br#"{"details":"incorrect username or password"}"#),
        };
    }
    content.is_expired |= request.path.contains("/blobs/") && std::mem::take(&mut content.faults.expires_at_blob);
    let challenge = match content.login {
        Login::None => None,
        Login::Basic if request.authorization == basic => None,
        Login::Basic => Some("Basic realm=\"fake\"".to_owned()),
        Login::Bearer | Login::Public if request.authorization == "Bearer granted" && !content.is_expired => None,
        Login::Bearer | Login::Public => Some(format!("Bearer realm=\"http://{address}/token\",service=\"fake\"")),
    };
    if let Some(challenge) = challenge {
        let body = br#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
        return reply("401 Unauthorized", &format!("WWW-Authenticate: {challenge}\r\n"), body);
    }
    if content.faults.unavailable > 0 {
        content.faults.unavailable -= 1;
        return reply("503 Service Unavailable", "", b"later");
    }
    if let Some(page) = content.pages.get(&request.path) {
        return page.clone();
    }
    if let Some(answer) = uploads::answer(content, request) {
        return answer;
    }
    // A mirror gets the name of the registry in the query.
    let path = request.path.split('?').next().unwrap_or_default().trim_start_matches("/v2/");
    if path.is_empty() {
        return reply("200 OK", "", b"{}");
    }
    let Some((media_type, bytes)) = content.documents.get(path).cloned() else {
        let code = if path.contains("/manifests/") { "MANIFEST_UNKNOWN" } else { "BLOB_UNKNOWN" };
        let message = code.to_lowercase().replace('_', " ");
        let body = format!(r#"{{"errors":[{{"code":"{code}","message":"{message}"}}]}}"#);
        return reply("404 Not Found", "", body.as_bytes());
    };
    let digest = Digest::of(&bytes);
    let media_type = format!("Content-Type: {media_type}\r\nDocker-Content-Digest: {digest}\r\n");
    // Faults only affect layers. Configurations start with a brace.
    if !path.contains("/blobs/") || bytes.starts_with(b"{") {
        return reply("200 OK", &media_type, &bytes);
    }
    let faults = &mut content.faults;
    if faults.layer_outage > 0 {
        faults.layer_outage -= 1;
        return reply("503 Service Unavailable", "", b"later");
    }
    if faults.refuses_ranges && request.range.is_some() {
        return reply("416 Range Not Satisfiable", "", b"");
    }
    let bytes = if faults.forged { vec![b'?'; bytes.len()] } else { bytes };
    let bytes = if faults.endless { [bytes, vec![0; 100_000]].concat() } else { bytes };
    let (status, rest) = match request.range {
        Some(offset) if !faults.no_ranges => ("206 Partial Content", &bytes[offset..]),
        _ => ("200 OK", &bytes[..]),
    };
    let (head, body, _) = reply(status, &media_type, rest);
    if faults.cuts > 0 {
        faults.cuts -= 1;
        return (head, body[..body.len() / 2].to_vec(), false);
    }
    (head, body, true)
}
