//! Sends a review to a webhook: to a ready pod of its Service over the path of `port-forward`, or to its URL.

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{Request, header};
use hyper_util::rt::TokioIo;
use rand::seq::IndexedRandom;
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use serde_json::Value;
use skep_backend::BoxDuplex;
use skep_operations::Backend;
use skep_proto::model::{ContainerId, NodeId};
use tokio::net::TcpStream;
use url::Url;

use super::Caller;
use super::config::{ClientConfig, ServiceReference};
use crate::kinds::known;
use crate::proxy::encrypted;
use crate::request::{MAX_VALUES, count_values};
use crate::types::{self, endpoints::Port};
use crate::view::World;

/// Bytes of an answer.
const MAX_ANSWER: usize = 16 << 20;

type Failure = Box<dyn Error + Send + Sync>;

enum Server {
    Pod(NodeId, ContainerId),
    Host(String),
}

#[async_trait]
impl Caller for Backend {
    async fn post(&self, world: &World, to: &ClientConfig, review: &Value, limit: Duration) -> Result<Value, String> {
        let of_service =
            |one: &ServiceReference| format!("https://{}.{}.svc:{}{}", one.name, one.namespace, one.port, one.path);
        let url = to.service.as_ref().map(of_service).or(to.url.clone()).unwrap_or_default();
        let url = format!("{url}?timeout={}s", limit.as_secs());
        match tokio::time::timeout(limit, exchange(self, world, to, &url, review)).await {
            Ok(result) => result.map_err(|error| format!("Post {url:?}: {}", skep_proto::chain(&*error))),
            Err(_) => Err(format!("Post {url:?}: context deadline exceeded")),
        }
    }
}

async fn exchange(
    backend: &Backend,
    world: &World,
    to: &ClientConfig,
    url: &str,
    review: &Value,
) -> Result<Value, Failure> {
    let url = Url::parse(url)?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(host.clone())?;
    let world = world.clone();
    let (server, port) = match to.service.clone() {
        Some(service) => skep_io::task::spawn_blocking(move || resolve(&world, &service)).await??,
        None => (Server::Host(host), url.port().unwrap_or(443)),
    };
    let stream: BoxDuplex = match server {
        Server::Pod(node, container) => backend.remote.dial(node, container, port).await?,
        Server::Host(host) => {
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
    };
    let stream = encrypted(stream, name.clone()).await?;
    verify(stream.get_ref().1.peer_certificates().unwrap_or_default(), &name, &to.ca_bundle)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // It ends when the sender and the response are dropped.
    skep_io::task::spawn(connection);
    let request = Request::post(&url[url::Position::BeforePath..]).header(header::HOST, url.authority());
    let request = request.header(header::CONTENT_TYPE, "application/json").header(header::ACCEPT, "application/json");
    let response = sender.send_request(request.body(Body::from(review.to_string()))?).await?;
    if !response.status().is_success() {
        return Err(format!("the webhook answers {}", response.status()).into());
    }
    let body = axum::body::to_bytes(Body::new(response.into_body()), MAX_ANSWER).await?;
    if count_values(&body) > 4 * MAX_VALUES {
        return Err("the answer has too many values".into());
    }
    Ok(serde_json::from_slice(&body)?)
}

fn resolve(
    world: &World,
    ServiceReference { namespace, name, port, .. }: &ServiceReference,
) -> Result<(Server, u16), String> {
    let service = world.get(known("Service"), namespace, name).ok_or(format!("service {name:?} not found"))?;
    if let (true, Some(host)) = (service["spec"]["type"] == "ExternalName", service["spec"]["externalName"].as_str()) {
        return Ok((Server::Host(host.to_owned()), *port));
    }
    let ports: Vec<Port> = types::read(&service["spec"]["ports"]).unwrap_or_default();
    let wanted = ports
        .iter()
        .find(|own| own.port == *port)
        .ok_or(format!("no service port {port} found for service {name:?}"))?;
    let slices = world.slices_of(&service);
    let mut ready = Vec::new();
    for slice in &slices {
        let number = slice.ports.iter().find(|own| own.name == wanted.name).map(|own| own.port);
        ready.extend(slice.ready().filter_map(|endpoint| Some((endpoint, number?))));
    }
    let server = ready.choose(&mut rand::rng()).and_then(|(endpoint, number)| {
        // A written reference could name a pod on the node's network, whose loopback is the node's.
        if !service["spec"]["selector"].is_object() {
            let address = endpoint.addresses.first()?;
            return world
                .why_no_backend(address.parse().ok()?)
                .is_none()
                .then(|| (Server::Host(address.clone()), *number));
        }
        let pod = world.pod_task(namespace, endpoint.server.target_ref.as_ref()?["name"].as_str()?)?;
        Some((Server::Pod(pod.task.node?, pod.container("")?.0), *number))
    });
    server.ok_or(format!("no endpoints available for service {name:?}"))
}

/// The handshake has shown that the server has the key of `chain`. As in Go, and unlike in rustls' own check, a root of
/// the bundle may be the server's certificate itself.
fn verify(chain: &[CertificateDer<'_>], name: &ServerName<'_>, bundle: &str) -> Result<(), Failure> {
    let (own, intermediates) = chain.split_first().ok_or("the server has no certificate")?;
    let trusted = match bundle {
        "" => rustls_native_certs::load_native_certs().certs,
        text => CertificateDer::pem_slice_iter(&BASE64_STANDARD.decode(text)?).collect::<Result<_, _>>()?,
    };
    let parsed = ParsedCertificate::try_from(own)?;
    if !trusted.iter().any(|root| root[..] == own[..]) {
        let mut roots = RootCertStore::empty();
        let provider = skep_io::tls::provider();
        roots.add_parsable_certificates(trusted);
        let algorithms = provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, UnixTime::now(), algorithms)
            .map_err(|error| format!("{error}: check the webhook's caBundle"))?;
    }
    Ok(verify_server_name(&parsed, name)?)
}
