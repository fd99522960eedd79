//! `pods/proxy` and `services/proxy`: forwards an HTTP request to a port of a pod, over the path of `port-forward`.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rand::seq::IndexedRandom;
use regex::bytes::{Captures, Regex};
use rustls::pki_types::ServerName;
use serde_json::Value;
use skep_backend::BoxDuplex;
use skep_operations::Backend;
use skep_operations::access::Credential;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::kinds::known;
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget};
use crate::types::pod::Pod;
use crate::view::World;

/// Time limit for a connection with its handshakes.
const CONNECT: Duration = Duration::from_secs(30);
/// Bytes of a page whose links are rewritten. A larger one is passed on unchanged.
const MAX_PAGE: u64 = 4 << 20;

/// `[SCHEME:]NAME[:PORT]`.
#[derive(Debug, PartialEq, Eq)]
struct Destination<'a> {
    is_https: bool,
    name: &'a str,
    port: &'a str,
}

pub async fn answer(
    backend: &Backend,
    call: &mut Call,
    target: &RequestTarget,
    credential: Credential,
) -> Result<Response<Body>, Refusal> {
    let destination = Destination::read(target.name())?;
    let world = World(backend.control()?.current_state().await?);
    let (name, port) = resolve(&world, target, &destination)?;
    let pod = world
        .pod_task(target.namespace(), &name)
        .ok_or_else(|| Refusal::bad(format!("pod {name} has not been started yet")))?;
    let (node, (container, _)) =
        pod.task.node.zip(pod.container("")).ok_or_else(|| Refusal::bad(format!("pod {name} has no node yet")))?;
    // The parameters are the pod's.
    call.query = crate::options::Query::default();
    let (prefix, request) = forwarded(call, &name, port)?;
    let connect = async {
        let stream = backend.remote.dial(node, container, port).await.map_err(unreachable)?;
        // As in Kubernetes, the pod's certificate is not checked.
        let stream: BoxDuplex = match destination.is_https {
            true => Box::new(encrypted(stream, std::net::Ipv4Addr::LOCALHOST.into()).await.map_err(unreachable)?),
            false => stream,
        };
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(unreachable)
    };
    let (mut sender, connection) = tokio::time::timeout(CONNECT, connect).await.map_err(unreachable)??;
    // It ends with the response.
    skep_io::task::spawn(connection.with_upgrades());
    let mut response = sender.send_request(request).await.map_err(unreachable)?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return rewritten(response, &prefix).await;
    }
    let of_client = hyper::upgrade::on(&mut call.request);
    let of_pod = hyper::upgrade::on(&mut response);
    skep_io::task::spawn(async move {
        let (Ok(client), Ok(pod)) = tokio::join!(of_client, of_pod) else { return };
        let mut client = TokioIo::new(client);
        let mut pod = TokioIo::new(pod);
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut pod) => {}
            () = credential.ended() => {}
        }
    });
    Ok(response.map(|_| Body::empty()))
}

impl<'a> Destination<'a> {
    fn read(text: &'a str) -> Result<Self, Refusal> {
        let (scheme, name, port) = match text.split(':').collect::<Vec<_>>()[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme @ ("" | "http" | "https"), name, port] => (scheme, name, port),
            _ => return Err(Refusal::bad(format!("{text:?} is not [http:|https:]NAME[:PORT]"))),
        };
        Ok(Self { is_https: scheme == "https", name, port })
    }
}

/// The name of a pod, and its port.
fn resolve(world: &World, target: &RequestTarget, to: &Destination<'_>) -> Result<(String, u16), Refusal> {
    let namespace = target.namespace();
    let object =
        world.get(&target.kind, namespace, to.name).ok_or_else(|| Refusal::not_found(&target.kind, to.name))?;
    let number = |value: &Value| value.as_u64().and_then(|number| u16::try_from(number).ok());
    if target.kind.kind == "Pod" {
        let pod = Pod::of(&object);
        let declared: Vec<_> = pod.ports().map(|own| own.port).collect();
        let port = if to.port.is_empty() { Ok(declared.first().copied().unwrap_or(80)) } else { to.port.parse() };
        let port = port.map_err(|_| Refusal::bad(format!("{:?} is not a port", to.port)))?;
        // The connection comes from the loopback address, which is the node's own for such a pod.
        if pod.spec.host_network && !declared.contains(&port) {
            return Err(Refusal::forbidden(format!(
                "pod {} uses the node's network, and does not declare the port {port}",
                to.name
            )));
        }
        return Ok((to.name.to_owned(), port));
    }
    let name_of = |port: &Value| port["name"].as_str().unwrap_or_default().to_owned();
    let by_number = items(&object["spec"]["ports"])
        .find(|port| number(&port["port"]).is_some_and(|own| to.port.parse() == Ok(own)));
    let wanted = by_number.map_or_else(|| to.port.to_owned(), name_of);
    let has_selector = object["spec"]["selector"].is_object();
    let endpoints =
        if has_selector { world.get(known("Endpoints"), namespace, to.name).unwrap_or_default() } else { Value::Null };
    let mut ready = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        let port = items(&subset["ports"]).find(|port| name_of(port) == wanted).and_then(|port| number(&port["port"]));
        ready.extend(items(&subset["addresses"]).filter_map(|address| address["targetRef"]["name"].as_str().zip(port)));
    }
    let none =
        || Refusal::new(503, "ServiceUnavailable", format!("no endpoints available for service {:?}", target.name()));
    let (name, port) = ready.choose(&mut rand::rng()).ok_or_else(none)?;
    let of_pod = RequestTarget { kind: known("Pod").clone(), ..target.clone() };
    resolve(world, &of_pod, &Destination { name, port: &port.to_string(), ..*to })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The path up to `proxy`, and the request for the pod. It lacks the client's credentials.
fn forwarded(call: &mut Call, pod: &str, port: u16) -> Result<(String, Request<Body>), Refusal> {
    /// `/api/v1/namespaces/NAMESPACE/PLURAL/NAME/proxy`.
    const PARTS: usize = 7;
    let (prefix, path) =
        call.path.split_at(call.path.match_indices('/').nth(PARTS).map_or(call.path.len(), |(at, _)| at));
    let query = call.request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut headers = call.request.headers().clone();
    let is_private = |name: &str| {
        name.starts_with("impersonate-") || ["authorization", "proxy-authorization", "host"].contains(&name)
    };
    for name in call.request.headers().keys().filter(|name| is_private(name.as_str())) {
        headers.remove(name);
    }
    let uri = format!("{}{query}", if path.is_empty() { "/" } else { path });
    let request = Request::builder().method(&call.method).uri(uri).header(header::HOST, format!("{pod}:{port}"));
    let request = request.header("x-forwarded-uri", &call.path).header("x-forwarded-proto", "https");
    let mut request =
        request.body(std::mem::take(call.request.body_mut())).map_err(|error| Refusal::bad(error.to_string()))?;
    request.headers_mut().extend(headers);
    Ok((prefix.to_owned(), request))
}

/// Accepts any certificate of which the server has the key.
pub async fn encrypted(stream: BoxDuplex, name: ServerName<'static>) -> std::io::Result<TlsStream<BoxDuplex>> {
    let provider = skep_io::tls::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(std::io::Error::other)?;
    let config = builder
        .dangerous()
        .with_custom_certificate_verifier(skep_identity::tls::any_certificate())
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Makes a redirect, and the links of a page, lead through the proxy too.
async fn rewritten(response: Response<Incoming>, prefix: &str) -> Result<Response<Body>, Refusal> {
    let (mut head, body) = response.into_parts();
    let text = |headers: &HeaderMap, name| {
        headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
    };
    let location = text(&head.headers, header::LOCATION);
    if location.starts_with('/') && !location.starts_with("//") {
        head.headers
            .extend(HeaderValue::try_from(format!("{prefix}{location}")).map(|value| (header::LOCATION, value)));
    }
    let is_page = text(&head.headers, header::CONTENT_TYPE).starts_with("text/html")
        && !head.headers.contains_key(header::CONTENT_ENCODING);
    let length =
        hyper::body::Body::size_hint(&body).exact().filter(|length| is_page && (1..=MAX_PAGE).contains(length));
    for name in
        [header::CONNECTION, header::TRANSFER_ENCODING].into_iter().chain(length.map(|_| header::CONTENT_LENGTH))
    {
        head.headers.remove(name);
    }
    let mut body = Body::new(body);
    if length.is_some() {
        body = with_links(&axum::body::to_bytes(body, usize::MAX).await.map_err(unreachable)?, prefix).into();
    }
    Ok(Response::from_parts(head, body))
}

fn with_links(page: &[u8], prefix: &str) -> Vec<u8> {
    static LINK: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"(?i-u)(\s(?:href|src|action)=["'])(/[^/])"#).expect("a test uses it"));
    LINK.replace_all(page, |link: &Captures<'_>| [&link[1], prefix.as_bytes(), &link[2]].concat()).into_owned()
}

fn unreachable(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(503, "ServiceUnavailable", format!("error trying to reach the pod: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_to_the_root_of_the_same_host_are_rewritten() {
        let page = with_links(br#"<a href="/a"><img SRC='//b/c'><a href="d"><a href="/">"#, "/p");
        assert_eq!(String::from_utf8(page).unwrap(), r#"<a href="/p/a"><img SRC='//b/c'><a href="d"><a href="/p/">"#);
    }
}
