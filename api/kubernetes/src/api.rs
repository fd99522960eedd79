//! Routes requests and builds their responses.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use http::{HeaderValue, Request, Response, StatusCode, header};
use serde_json::{Value, json};
use skep_backend::ControlPlane;
use skep_backend::state::ClusterState;
use skep_operations::Backend;
use skep_operations::access::{Credential, Token, find_token, is_token};
use skep_proto::model::kube::token::{Claims, ISSUER};
use skep_proto::model::role::Role;
use skep_proto::platform::host_architecture;

use crate::list::{List, Parts};
use crate::options::{ReadOptions, Wanted, WatchOptions};
use crate::rbac::Account;
use crate::refusal::{self, Refusal};
use crate::request::{Call, Form, Target, Verb};
use crate::schema::openapi;
use crate::view::hidden::hide;
use crate::view::node::VERSION;
use crate::view::{Key, World};
use crate::watch::{self, Feeds, History, Shared, computed};
use crate::write::{self, Answer};
use crate::{access, autoscale_v1, discovery, metrics, review, stream, table};

/// Maximum number of warnings in an answer, for the object and for parameters.
const MAX_WARNINGS: usize = 20;

/// Marks the response to a client with a valid token.
#[derive(Clone, Copy)]
pub struct Authenticated;

/// The Kubernetes API of one node.
#[derive(Clone)]
pub struct Api {
    pub(crate) backend: Backend,
    history: Arc<History>,
    feeds: Feeds,
    parts: Arc<Parts>,
    /// Version of the daemon.
    version: Arc<str>,
}

impl Api {
    pub fn new(backend: Backend, version: &str) -> Self {
        Self {
            backend,
            history: Arc::default(),
            feeds: Feeds::default(),
            parts: Arc::default(),
            version: version.into(),
        }
    }

    /// The same without what it knows of an earlier manager's versions.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(self.backend.clone(), &self.version)
    }

    pub async fn respond(&self, request: Request<Body>) -> Response<Body> {
        // Public, as in Kubernetes: load balancers ask them.
        match request.uri().path().trim_matches('/').split('/').collect::<Vec<_>>().as_slice() {
            ["healthz" | "livez" | "readyz", ..] => return Response::new(Body::from("ok")),
            ["version"] => return json_response(StatusCode::OK, &self.version()),
            _ => {}
        }
        let header = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = header.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default().trim().to_owned();
        // Authenticate before reading the rest of the request.
        let (user, account, credential) = match self.user(&token).await {
            Ok(found) => found,
            Err(refusal) => return refusal.response(),
        };
        let mut call = Call { account, ..Call::new(user, request) };
        tracing::debug!(user = call.user.name, method = %call.method, path = call.path, "a request to the Kubernetes API");
        let mut response = self.answer(&mut call, &credential).await.unwrap_or_else(|refusal| refusal.response());
        if response.status().is_success() {
            call.query.warnings().take(MAX_WARNINGS).for_each(|warning| refusal::warn(&mut response, &warning));
        }
        response.extensions_mut().insert(Authenticated);
        response.map(|body| match body.size_hint().exact() {
            Some(_) => body,
            None => Body::from_stream(credential.limit(body.into_data_stream())),
        })
    }

    /// The token, and what ends its streams: its removal, its expiry, or that the API is turned off.
    async fn user(&self, token: &str) -> Result<(Token, Option<Account>, Credential), Refusal> {
        let unauthorized = || Refusal::new(401, "Unauthorized", "Unauthorized");
        if token.is_empty() {
            return Err(unauthorized());
        }
        let (control, now) = (self.backend.control()?, (self.backend.clock)());
        let find = |state: &dyn ClusterState| {
            if !is_token(token) {
                let (account, claims, task) = Account::of_token(state, token, now)?;
                let user =
                    Token { name: account.user(), role: Role::Admin, created: now, expires: None, stacks: Vec::new() };
                let credential = Credential::new(&self.backend, state, &[&access::setting_path()], None);
                let credential = credential.and(&self.backend, move |state| Account::of_task(state, task).is_some());
                return claims.aud.iter().any(|one| one == ISSUER).then_some((user, Some(account), credential));
            }
            let user = find_token(state, token, now)?;
            let credential =
                Credential::new(&self.backend, state, &[&user.path(), &access::setting_path()], user.expires);
            Some((user, None, credential))
        };
        if let Some(found) = find(&*control.state()) {
            return Ok(found);
        }
        let is_signed =
            || control.state().cluster().is_some_and(|cluster| Claims::verify(token, &cluster, now).is_some());
        if !is_token(token) && !is_signed() {
            return Err(unauthorized());
        }
        // Another manager may have just created the token, or the task.
        find(&*control.current_state().await?).ok_or_else(unauthorized)
    }

    async fn answer(&self, call: &mut Call, credential: &Credential) -> Result<Response<Body>, Refusal> {
        call.impersonate()?;
        let path = call.path.clone();
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let aggregated = call
            .header(header::ACCEPT)
            .split(',')
            .any(|one| one.contains("v=v2;") && one.contains("APIGroupDiscoveryList"));
        let known = |found: Option<Value>| found.ok_or_else(Refusal::no_path);
        let document = match parts.as_slice() {
            ["api"] => return Ok(discovered(discovery::root(true, aggregated), aggregated)),
            ["apis"] => return Ok(discovered(discovery::root(false, aggregated), aggregated)),
            ["api", version] => known(discovery::list("", version))?,
            ["apis", group] => known(discovery::group(group))?,
            ["apis", group, version] => known(discovery::list(group, version))?,
            ["openapi", "v2"] => return Ok(empty_openapi_v2()),
            ["openapi", "v3"] => openapi::index(),
            ["openapi", "v3", rest @ ..] => {
                // The index puts it into addresses, for caches.
                call.query.all("hash");
                match rest {
                    ["api", version] => known(openapi::document("", version))?,
                    ["apis", group, version] => known(openapi::document(group, version))?,
                    _ => return Err(Refusal::no_path()),
                }
            }
            ["apis", "authentication.k8s.io" | "authorization.k8s.io", _, plural] => {
                let (world, review) = (World(self.backend.control()?.current_state().await?), call.object().await?);
                let review = review::answer(&world, plural, call, review, (self.backend.clock)())?;
                return Ok(json_response(StatusCode::CREATED, &review));
            }
            ["apis", "metrics.k8s.io", _, rest @ ..] => {
                let control = self.backend.control()?;
                let (path, selector) = (rest.join("/"), call.query.selector(None)?);
                if let Some(account) = &call.account {
                    account.authorize(&World(control.current_state().await?), &review::of_metrics(rest))?;
                }
                metrics::answer(&self.backend, &*control, &path, &selector).await?
            }
            _ => {
                let earlier_spec = autoscale_v1::upgrade(call).await?;
                let target = Target::read(&call.path).ok_or_else(Refusal::no_path)?;
                let verb = target.verb(&call.method)?;
                if let Some(account) = call.account.clone() {
                    let (world, resource) = (World(self.backend.control()?.current_state().await?), target.resource());
                    // Reading a parameter consumes it.
                    let mut query = call.query.clone();
                    let (watches, only) = (verb == Verb::Get && query.is_true("watch"), query.text("fieldSelector"));
                    account.authorize(&world, &review::of_objects(verb, &target, &resource, (watches, &only)))?;
                } else {
                    review::authorize(&call.user, verb, &target)?;
                }
                let response = self.of_objects(call, verb, &target, credential).await?;
                let Some(spec) = earlier_spec else { return Ok(response) };
                return Ok(autoscale_v1::downgrade(response, spec).await);
            }
        };
        Ok(json_response(StatusCode::OK, &document))
    }

    fn version(&self) -> Value {
        let (major, minor) = VERSION;
        // The Python client refuses an answer that lacks one of these.
        json!({"major": major, "minor": minor, "gitVersion": format!("v{major}.{minor}.0+skep-{}", self.version),
            "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "none",
            "compiler": "rustc", "platform": format!("linux/{}", host_architecture())})
    }

    async fn of_objects(
        &self,
        call: &mut Call,
        verb: Verb,
        target: &Target,
        credential: &Credential,
    ) -> Result<Response<Body>, Refusal> {
        let backend = self.backend.by(&call.user.name);
        let control = backend.control()?;
        match (verb, target.sub.as_str()) {
            (_, "log" | "exec" | "attach" | "portforward") => {
                stream::answer(&backend, call, target, credential.clone()).await
            }
            (Verb::Get, "scale") => {
                let scale = write::get_scale(&World(control.current_state().await?), target)?;
                Ok(json_response(StatusCode::OK, &scale))
            }
            (Verb::Get, _) if call.query.is_true("watch") => {
                let (history, clock) = (Arc::clone(&self.history), Arc::clone(&self.backend.clock));
                let shared = Shared { history, feeds: self.feeds.clone(), clock };
                let options = WatchOptions::read(&mut call.query, target.kind)?;
                watch::watch(&*control, shared, target, options, call.form()?).await
            }
            (Verb::Get, _) => {
                let options = ReadOptions::read(&mut call.query, target.kind)?;
                self.read(&*control, options, call.form()?, target).await
            }
            (Verb::Create | Verb::Update | Verb::Patch | Verb::Delete, _) => {
                let cluster = write::Managers { backend, control };
                let Answer { object, is_new, warnings } = write::answer(&cluster, call, verb, target).await?;
                let mut response = json_response(if is_new { StatusCode::CREATED } else { StatusCode::OK }, &object);
                warnings.iter().take(MAX_WARNINGS).for_each(|warning| refusal::warn(&mut response, warning));
                Ok(response)
            }
        }
    }

    async fn read(
        &self,
        control: &dyn ControlPlane,
        ReadOptions { selector, version, limit, after }: ReadOptions,
        Form { table, role }: Form,
        target: &Target,
    ) -> Result<Response<Body>, Refusal> {
        let kind = target.kind;
        let (state, after) = match after.as_str() {
            "" => (self.state(control, version).await?, None),
            place => self.continued(place)?,
        };
        self.history.keep(&state);
        let (world, version) = (World(Arc::clone(&state)), state.index().to_string());
        let (now, hides) = ((self.backend.clock)(), role < Role::Admin);
        if let Some(name) = &target.name {
            let found = world.get(kind, target.namespace(), name);
            let mut object = found.ok_or_else(|| Refusal::not_found(kind, name))?;
            if hides {
                hide(kind, &mut object);
            }
            let shown = match table {
                Some(include) => table::table(kind, &object, include, &version, now),
                None => object,
            };
            return Ok(json_response(StatusCode::OK, &shown));
        }
        let (namespace, limit) = (target.namespace.clone(), limit.unwrap_or(usize::MAX));
        let list = List { kind, namespace, selector, after, limit, hides };
        let parts = Arc::clone(&self.parts);
        let table = table.map(|include| (include, now));
        computed(move || text_response(StatusCode::OK, list.show(&world, &parts, table))).await
    }

    async fn state(&self, control: &dyn ControlPlane, wanted: Wanted) -> Result<Arc<dyn ClusterState>, Refusal> {
        let (version, is_exact) = match wanted {
            Wanted::Any => return Ok(control.state()),
            Wanted::Latest => (0, false),
            Wanted::NotOlderThan(version) => (version, false),
            Wanted::Exact(version) => (version, true),
        };
        match control.current_state().await? {
            state if state.index() < version => Err(Refusal::too_new(version, state.index())),
            state if state.index() > version && is_exact => self.history.at(version).ok_or_else(Refusal::expired),
            state => Ok(state),
        }
    }

    /// Resolves a continue token. All pages of a list come from the same version of the state.
    fn continued(&self, place: &str) -> Result<(Arc<dyn ClusterState>, Option<Key>), Refusal> {
        let invalid = || Refusal::bad("invalid continue token");
        let [index, namespace, name] = place.splitn(3, '/').collect::<Vec<_>>()[..] else { return Err(invalid()) };
        let state = self.history.at(index.parse().map_err(|_| invalid())?);
        Ok((state.ok_or_else(Refusal::expired)?, Some((namespace.to_owned(), name.to_owned()))))
    }
}

/// kubectl asks for this document, as protobuf, before it sends a `List`. Without definitions it leaves the validation to
/// the server.
fn empty_openapi_v2() -> Response<Body> {
    let mut response = Response::new(Body::from(&b"\x0a\x032.0"[..]));
    let kind = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// The aggregated form has a media type of its own.
fn discovered(document: Value, aggregated: bool) -> Response<Body> {
    let mut response = json_response(StatusCode::OK, &document);
    if aggregated {
        let kind = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    response
}

pub fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    text_response(status, value.to_string())
}

fn text_response(status: StatusCode, json: String) -> Response<Body> {
    let mut response = Response::new(Body::from(json));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
