//! A server of webhooks. The last part of a URL's path says how it answers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::items;

/// The requests, by path.
type Seen = BTreeMap<String, Vec<Value>>;

pub struct Reviewer {
    address: SocketAddr,
    certificate: String,
    seen: Arc<Mutex<Seen>>,
}

impl Reviewer {
    /// Serves until the process ends.
    pub fn start(host: &str) -> anyhow::Result<Self> {
        let own = rcgen::generate_simple_self_signed([host.to_owned()])?;
        let tls = ServerConfig::builder_with_provider(skep_io::tls::provider());
        let tls = tls.with_safe_default_protocol_versions()?.with_no_client_auth();
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let tls = Arc::new(tls.with_single_cert(vec![own.cert.der().clone()], key)?);
        let listener = TcpListener::bind((host, 0))?;
        let seen = Arc::<Mutex<Seen>>::default();
        let this = Self { address: listener.local_addr()?, certificate: own.cert.pem(), seen: seen.clone() };
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let tls = tls.clone();
                let seen = seen.clone();
                std::thread::spawn(move || {
                    socket.set_nodelay(true)?;
                    serve(StreamOwned::new(ServerConnection::new(tls)?, socket), &seen)
                });
            }
        });
        Ok(this)
    }

    pub fn client_config(&self, path: &str) -> Value {
        json!({"url": format!("https://{}/{path}", self.address), "caBundle": BASE64_STANDARD.encode(&self.certificate)})
    }

    /// Returns and forgets the requests so far.
    pub fn take(&self) -> Seen {
        std::mem::take(&mut self.seen.lock())
    }
}

/// Ends with an error when the client closes the connection.
fn serve(stream: impl Read + Write, seen: &Mutex<Seen>) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let head: Vec<_> = lines.map(|line| line.to_lowercase()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
        let mut body = vec![0; length.parse()?];
        stream.read_exact(&mut body)?;
        let review: Value = serde_json::from_slice(&body)?;
        let path = head[0].split([' ', '?']).nth(1).context("no path")?;
        let behaviour = path.rsplit('/').next().unwrap_or_default();
        if behaviour == "hang" {
            continue;
        }
        if behaviour != "convert" {
            seen.lock().entry(path.to_owned()).or_default().push(review["request"].clone());
        }
        let mut response = respond(behaviour, &review["request"]);
        response["uid"] = if behaviour == "confuse" { "other".into() } else { review["request"]["uid"].clone() };
        let body =
            json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}).to_string();
        let status = if behaviour == "fail" { "500 Broken" } else { "200 OK" };
        let head = format!("HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    }
}

fn respond(behaviour: &str, request: &Value) -> Value {
    let set = |map: &str, key: &str, value: &str| {
        let mut all = request["object"]["metadata"][map].clone();
        all[key] = value.into();
        let patch = json!([{"op": "add", "path": format!("/metadata/{map}"), "value": all}]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string())})
    };
    match behaviour {
        "deny" => json!({"allowed": false, "status": {"code": 403, "reason": "Forbidden", "message": "not today"}}),
        "label" => set("labels", "tier", "a"),
        "spoil" => set("labels", "broken", "not valid"),
        "copy" => {
            set("annotations", "tier", request["object"]["metadata"]["labels"]["tier"].as_str().unwrap_or("none"))
        }
        "convert" => {
            let objects =
                items(&request["objects"]).iter().map(|object| convert(object.clone(), &request["desiredAPIVersion"]));
            json!({"result": {"status": "Success"}, "convertedObjects": Value::from_iter(objects)})
        }
        _ => json!({"allowed": true}),
    }
}

/// The colours of version 2 are the opposite of those of version 1.
fn convert(mut widget: Value, to: &Value) -> Value {
    widget["apiVersion"] = to.clone();
    if let Some(color) = widget.pointer_mut("/spec/color") {
        *color = match color.as_str() {
            Some("red") => "blue".into(),
            Some("blue") => "red".into(),
            _ => color.take(),
        };
    }
    widget
}
