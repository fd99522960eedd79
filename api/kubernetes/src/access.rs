//! `POST /skep/kubeconfig`, beside the Docker API on the daemon's local socket: turns the Kubernetes API on, and makes a
//! token for it.

mod account;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::StatusCode;
use serde_json::json;
use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_core::view::View;
use skep_operations::Backend;
use skep_operations::access::{Permission, create_token};
use skep_proto::ControlError;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::ApiSetting;
use skep_proto::model::kube::access::{Access, AccessRequest};
use skep_proto::model::kube::namespace::{API_NAMES, api_address};
use skep_proto::model::{NodeState, Version};
use tokio::net::TcpStream;

use crate::view::World;
use crate::view::meta::dns_label;
use crate::write::random_suffix;

/// The name of the document that turns the API on, on all managers.
const SETTING: &str = "kubernetes";
/// The name in managers' certificates, which a kubeconfig names in place of an address.
pub const SERVER_NAME: &str = "swarm-manager";
/// Time limit for the listener to open.
const OPENS_WITHIN: Duration = Duration::from_secs(15);
/// Maximum number of characters of the user's name in the token's name.
const MAX_NAME: usize = 40;
/// In seconds.
const MAX_TTL: u64 = 366 * 86_400;

#[derive(Clone)]
struct Local {
    backend: Backend,
    listen: SocketAddr,
}

pub fn setting_path() -> String {
    Kind::Setting.path("", SETTING)
}

/// A setting that cannot be read leaves the API off.
pub fn is_on(state: &View) -> bool {
    state.document(&setting_path()).is_some_and(|document| document.read::<ApiSetting>().is_ok())
}

/// The names and the address by which pods reach the API.
pub fn names_for_pods(state: Arc<View>) -> BTreeSet<String> {
    let address = World(state).pod_subnet().and_then(api_address).map(|address| address.to_string());
    API_NAMES.into_iter().chain(["kubernetes"]).map(str::to_owned).chain(address).collect()
}

/// The route for the daemon's local socket.
pub fn router(backend: Backend, listen: SocketAddr) -> Router {
    Router::new()
        .route("/skep/kubeconfig", post(access).delete(turn_off))
        .route("/{version}/skep/kubeconfig", post(access).delete(turn_off))
        .with_state(Local { backend, listen })
}

/// `POST /skep/kubeconfig`: turns the Kubernetes API on, and returns a new token with the addresses and CA certificates
/// of the managers.
async fn access(State(local): State<Local>, axum::Json(request): axum::Json<AccessRequest>) -> Response {
    local.give(request).await.map_or_else(|error| refused(&error), |access| axum::Json(access).into_response())
}

/// `DELETE /skep/kubeconfig`: turns the Kubernetes API off.
async fn turn_off(State(local): State<Local>) -> Response {
    local.close().await.map_or_else(|error| refused(&error), IntoResponse::into_response)
}

fn refused(error: &ControlError) -> Response {
    let status = match error {
        ControlError::InvalidArgument(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, axum::Json(json!({"message": error.to_string()}))).into_response()
}

impl Local {
    async fn give(&self, request: AccessRequest) -> Result<Access, ControlError> {
        let invalid = |text: String| Err(ControlError::InvalidArgument(text));
        if request.user.is_empty() || request.user.chars().any(char::is_control) {
            return invalid("the name of a user is a word".to_owned());
        }
        if request.ttl == 0 || request.ttl > MAX_TTL {
            return invalid(format!("a kubeconfig is valid for {} days at most", MAX_TTL / 86_400));
        }
        let control = self.backend.control()?;
        let user: String = dns_label(&request.user).chars().take(MAX_NAME).collect();
        let name = format!("kubectl-{}-{}", user.trim_end_matches('-'), random_suffix());
        let expires = (self.backend.clock)().after(Duration::from_secs(request.ttl));
        let (token, warning) = match &request.namespace {
            Some(namespace) => account::create(&*control, namespace, &name, request.role, expires).await?,
            None => (create_token(&*control, &name, Permission::Role(request.role), Some(expires)).await?, None),
        };
        self.open(&*control).await?;
        let cluster = control.state().cluster().ok_or(ControlError::NotInSwarm)?;
        Ok(Access {
            name,
            token,
            roots: cluster.trusted_roots(),
            servers: self.servers(&*control),
            server_name: SERVER_NAME.to_owned(),
            namespace: request.namespace,
            warning,
        })
    }

    /// Turns the API on, and waits until this manager serves it.
    async fn open(&self, control: &dyn ControlPlane) -> Result<(), ControlError> {
        let stored = control.current_state().await?.document(&setting_path());
        if let Some(stored) = stored {
            stored.check()?;
        } else {
            let document = Draft::create("", SETTING, &ApiSetting {}).into_document(&mut rand::rng());
            match control.put_document(document).await {
                Ok(_) | Err(ControlError::NameConflict(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let address = SocketAddr::new(reachable(self.listen.ip()), self.listen.port());
        let opened = async {
            while TcpStream::connect(address).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let late = |_| {
            ControlError::FailedPrecondition(format!(
                "the Kubernetes API does not listen on {}: see the daemon's log",
                self.listen
            ))
        };
        tokio::time::timeout(OPENS_WITHIN, opened).await.map_err(late)
    }

    /// Turns the API off on all managers. Tokens stay valid for the next time.
    async fn close(&self) -> Result<(), ControlError> {
        let control = self.backend.control()?;
        let record = control.current_state().await?.document(&setting_path());
        match record {
            Some(record) => control.remove_document(record.id, Version(0)).await,
            None => Ok(()),
        }
    }

    fn servers(&self, control: &dyn ControlPlane) -> Vec<(String, String)> {
        let own = self.backend.node();
        let port = self.listen.port();
        let url = |ip: IpAddr| format!("https://{}", SocketAddr::new(ip, port));
        // On loopback each manager serves its own host only.
        if self.listen.ip().is_loopback() {
            return vec![("skep".to_owned(), url(self.listen.ip()))];
        }
        let mut managers: Vec<_> = control
            .state()
            .nodes()
            .into_iter()
            .filter(|node| node.manager.is_some() && node.state != NodeState::Down)
            .collect();
        managers.sort_by_key(|node| (Some(node.id) != own, node.description.hostname.clone()));
        let server = |node: &Arc<skep_proto::model::Node>| {
            let ip = if Some(node.id) == own && !self.listen.ip().is_unspecified() {
                self.listen.ip()
            } else {
                node.manager?.address.ip()
            };
            Some((node.description.hostname.clone(), url(ip)))
        };
        managers.iter().filter_map(server).collect()
    }
}

/// The address by which this host reaches a listener of its own.
fn reachable(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) if ip.is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => std::net::Ipv6Addr::LOCALHOST.into(),
        other => other,
    }
}
