//! One request: its rule, the rule's guards, and the response.

pub mod auth;
pub mod body;
mod exchange;
mod forward;
mod headers;
mod local_response;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use skep_proto::model::route::{TaskProtocol, Tls, path};

use self::body::{Answer, Upload};
use self::exchange::Exchange;
use self::local_response::LocalResponse;
use crate::connection::Client;
use crate::table::{Rule, Table};

const ACME_PATH: &str = "/.well-known/acme-challenge/";
/// For load balancers, under every host.
const READY_PATH: &str = "/.well-known/skep/ready";

/// Who has sent a request, as far as trusted proxies say.
pub struct Origin {
    address: IpAddr,
    is_https: bool,
}

pub async fn answer(client: &Arc<Client>, request: Request<Incoming>) -> Response<Answer> {
    let (mut head, body) = request.into_parts();
    let mut exchange = Exchange::begin(client);
    let (rule, origin) = match select(client, &mut head, &mut exchange) {
        Ok(found) => found,
        Err(own) => return own.into_response(exchange),
    };
    let first = rule.first();
    if let Some(passwords) = &first.passwords
        && let Err(own) = Box::pin(passwords.check(head.headers.get(AUTHORIZATION))).await
    {
        return own.into_response(exchange);
    }
    if first.route.max_body.is_some_and(|most| body.size_hint().lower() > most) {
        return LocalResponse::TooLarge.into_response(exchange);
    }

    let (target, mark) = headers::sticky(&rule, &head.headers).unwrap_or_else(|| (rule.draw(), None));
    let upgrade = head.extensions.remove::<OnUpgrade>().filter(|_| target.route.protocol != TaskProtocol::H2c);
    let upgrade = upgrade.filter(|_| headers::wants_websocket(&head.headers));
    headers::to_task(&mut head, client, &origin, &first.route, target.route.protocol, upgrade.is_some());
    // Without this header hyper's client drops the body of a GET whose length is unknown.
    if !body.is_end_stream() && body.size_hint().exact().is_none() && target.route.protocol != TaskProtocol::H2c {
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let request = Request::from_parts(head, Upload::new(body, client, &target.route, first.route.max_body));
    let (mut response, lease) = match forward::send(&mut exchange, target, &first.route, mark, request).await {
        Ok(answered) => answered,
        Err(own) => return own.into_response(exchange),
    };
    let cookie = (first.route.is_sticky && mark != Some(lease.task.mark()))
        .then(|| headers::cookie(target, &lease.task, &origin));
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let is_stream = is_upgrade || headers::is_event_stream(response.headers());
    exchange.read_grpc_status(response.headers());
    headers::to_client(&mut response, cookie);
    if is_upgrade && upgrade.is_none() {
        return LocalResponse::Failed.into_response(exchange);
    }
    exchange.answered(response.status(), is_stream);
    // A stream may last for ever, so a task that is to stop does not wait for it.
    let lease = (!is_stream).then_some(lease);
    match upgrade.filter(|_| is_upgrade) {
        Some(outer) => {
            client.gateway.open.spawn(tunnel(outer, hyper::upgrade::on(&mut response), exchange));
            response.map(|_| Answer::empty())
        }
        None => response.map(|body| Answer::relayed(body, lease, exchange)),
    }
}

/// Finds the rule, and makes the request's target the one by which it was found.
fn select(client: &Client, head: &mut Parts, exchange: &mut Exchange) -> Result<(Arc<Rule>, Origin), LocalResponse> {
    let table = client.gateway.table.load();
    let origin = headers::origin(client, &table.settings, &head.headers);
    let host = headers::take_host(head);
    if table.settings.access_log {
        exchange.log(head, origin.address, host.as_deref().unwrap_or_default());
    }
    if head.uri.path() == READY_PATH {
        return Err(if table.settings.is_drained {
            LocalResponse::Drained
        } else {
            LocalResponse::Text("ready".into())
        });
    }
    let host = host.ok_or(LocalResponse::Invalid)?;
    // hyper removes the chunks alone; a task could not tell that another coding remains.
    let mut codings = head.headers.get_all(TRANSFER_ENCODING).iter();
    if codings.next().is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked"))
        || codings.next().is_some()
        || head.method == Method::CONNECT
    {
        return Err(LocalResponse::NotImplemented);
    }
    if client.activity.is_abusive() {
        return Err(LocalResponse::TooMany);
    }
    if let Cow::Owned(path) = path::normalised(head.uri.path()).ok_or(LocalResponse::Invalid)? {
        head.uri = with_path(&head.uri, &path).ok_or(LocalResponse::Invalid)?;
    }
    let path = head.uri.path();
    if let Some(answer) = challenge(&table, &host, path) {
        return Err(LocalResponse::Text(answer));
    }
    let rule = table.rule(&host, path).ok_or(LocalResponse::NoRoute)?;
    // A task that reads the path leniently must not find one behind another rule's guards.
    if path::lenient(path).is_some_and(|other| table.rule(&host, &other).is_none_or(|other| !Arc::ptr_eq(other, rule)))
    {
        return Err(LocalResponse::Invalid);
    }
    exchange.count_for(rule.first());
    guard(&table, rule, &host, &head.uri, &origin).map(|()| (Arc::clone(rule), origin))
}

fn guard(table: &Table, rule: &Rule, host: &str, uri: &Uri, origin: &Origin) -> Result<(), LocalResponse> {
    let route = &rule.first().route;
    if !(route.allow.is_empty() || route.allow.iter().any(|allowed| allowed.contains(&origin.address))) {
        return Err(LocalResponse::Forbidden);
    }
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    if !route.redirect_to.is_empty() {
        return Err(LocalResponse::Redirect(format!(
            "{}{}",
            route.redirect_to,
            &target[route.path.trim_end_matches('/').len()..]
        )));
    }
    if !origin.is_https && route.redirects_http && route.tls != Tls::None {
        let port = Some(table.settings.https_port).filter(|port| *port != 443).map(|port| format!(":{port}"));
        match table.certificate(Some(host)) {
            Some(_) => {
                return Err(LocalResponse::Redirect(format!("https://{host}{}{target}", port.unwrap_or_default())));
            }
            // Nobody is asked for a password in the clear by accident.
            None if !route.basic_auth.is_empty() => return Err(LocalResponse::NoCertificate),
            None => {}
        }
    }
    Ok(())
}

/// HTTP-01 needs no state: the answer is the token and the account's thumbprint (RFC 8555 section 8.1). At other
/// times the path is the application's, which may order certificates itself.
fn challenge(table: &Table, host: &str, path: &str) -> Option<String> {
    let is_token = |token: &&str| token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let token = path.strip_prefix(ACME_PATH).filter(is_token)?;
    let thumbprint = &table.host(host)?.thumbprint;
    (!thumbprint.is_empty()).then(|| format!("{token}.{thumbprint}"))
}

fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}")).try_into().ok()
}

async fn tunnel(outer: OnUpgrade, inner: OnUpgrade, _exchange: Exchange) {
    if let Ok((outer, inner)) = tokio::try_join!(outer, inner) {
        _ = tokio::io::copy_bidirectional(&mut TokioIo::new(outer), &mut TokioIo::new(inner)).await;
    }
}
