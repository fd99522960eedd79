//! Routes requests and builds their responses.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use http::{HeaderValue, Request, Response, StatusCode, header};
use serde_json::{Value, json};
use skep_control::ControlPlane;
use skep_core::view::View;
use skep_io::task::boxed;
use skep_operations::Backend;
use skep_operations::access::{Credential, Token, confirmed_state, find_token, is_token};
use skep_proto::model::Timestamp;
use skep_proto::model::kube::token::ISSUER;
use skep_proto::model::role::Role;
use skep_proto::platform::host_architecture;

use crate::custom::Definitions;
use crate::kinds::{Kind, known};
use crate::list::{List, Parts};
use crate::options::{ReadOptions, Wanted, WatchOptions};
use crate::rbac::{Access, Account};
use crate::refusal::{self, Refusal};
use crate::request::{Call, Form, RequestTarget, Verb};
use crate::schema::openapi;
use crate::token::{self, Binding};
use crate::view::node::{KubernetesVersion, VERSION};
use crate::view::{Key, World};
use crate::watch::{self, Feeds, History, Shared, computed};
use crate::webhook::admission::{Attempt, Requester, Review};
use crate::webhook::config::Operation;
use crate::webhook::conversion;
use crate::write::{self, Answer};
use crate::{access, autoscale_v1, discovery, metrics, proxy, review, stream, table};

/// Maximum number of warnings in an answer, for the object and for parameters.
pub const MAX_WARNINGS: usize = 20;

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
    definitions: Arc<Definitions>,
    /// Version of the daemon.
    version: Arc<str>,
    commit: Arc<str>,
}

/// Who has sent a request.
struct Identity {
    user: Token,
    account: Option<Account>,
    /// What ends its streams: the token's removal, its expiry, or that the API is turned off.
    credential: Credential,
}

impl Api {
    pub fn new(backend: Backend, version: &str, commit: &str) -> Self {
        Self {
            backend,
            history: Arc::default(),
            feeds: Feeds::default(),
            parts: Arc::default(),
            definitions: Arc::default(),
            version: version.into(),
            commit: commit.into(),
        }
    }

    /// The same without what it knows of an earlier manager's versions.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(self.backend.clone(), &self.version, &self.commit)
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
        let Identity { user, account, credential } = match self.user(&token).await {
            Ok(found) => found,
            Err(refusal) => return refusal.response(),
        };
        let request = request.map(|body| match body.is_end_stream() {
            true => body,
            false => Body::from_stream(credential.clone().limit(body.into_data_stream())),
        });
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

    async fn user(&self, token: &str) -> Result<Identity, Refusal> {
        let unauthorized = || Refusal::new(401, "Unauthorized", "Unauthorized");
        if token.is_empty() {
            return Err(unauthorized());
        }
        let control = self.backend.control()?;
        let now = (self.backend.clock)();
        let find = |world: World| {
            let state = &*world.0;
            if !is_token(token) {
                let token::Verified { account, claims, binding } = token::verify(&world, token, now)?;
                let role =
                    if claims.aud.iter().any(|one| one == token::OF_VIEWER) { Role::Viewer } else { Role::Admin };
                let user = Token {
                    name: account.user(),
                    role,
                    created: now,
                    expires: None,
                    stacks: Vec::new(),
                    is_developer: false,
                };
                let credential = match binding {
                    // The node renews the token of a pod, whose streams continue.
                    Binding::Task(task) => Credential::new(&self.backend, state, &[&access::setting_path()], None)
                        .and(&self.backend, move |state| Account::of_task(state, task).is_some()),
                    Binding::Account(..) | Binding::Secret { .. } => {
                        let secret = match &binding {
                            Binding::Secret { name, .. } => world.document(known("Secret"), &account.namespace, name),
                            Binding::Task(_) | Binding::Account(..) => None,
                        };
                        let stored = world.document(known("ServiceAccount"), &account.namespace, &account.name);
                        let setting = access::setting_path();
                        let paths: Vec<_> = stored
                            .iter()
                            .chain(&secret)
                            .map(|document| document.path.as_str())
                            .chain([&*setting])
                            .collect();
                        Credential::new(&self.backend, state, &paths, Some(Timestamp(claims.exp.saturating_mul(1000))))
                    }
                };
                return claims.aud.iter().any(|one| one == ISSUER).then_some(Identity {
                    user,
                    account: Some(account),
                    credential,
                });
            }
            let user = find_token(state, token, now)?;
            let credential =
                Credential::new(&self.backend, state, &[&user.path(), &access::setting_path()], user.expires);
            Some(Identity { user, account: None, credential })
        };
        if let Some(found) = find(World(confirmed_state(&*control).await?)) {
            return Ok(found);
        }
        if !is_token(token) && token::signed(&World(control.state()), token, now).is_none() {
            return Err(unauthorized());
        }
        // Another manager may have just created the token, the task or the account.
        find(World(control.current_state().await?)).ok_or_else(unauthorized)
    }

    async fn current(&self) -> Result<World, Refusal> {
        Ok(World(self.backend.control()?.current_state().await?))
    }

    #[boxed]
    async fn answer(&self, call: &mut Call, credential: &Credential) -> Result<Response<Body>, Refusal> {
        if let Some(other) = call.impersonated()? {
            if let Some(account) = &call.account {
                let name = &other.name;
                let namespace = &other.namespace;
                account.authorize(
                    &self.current().await?,
                    &Access { verb: "impersonate", group: "", resource: "serviceaccounts", name, namespace },
                )?;
            }
            call.account = Some(other);
        }
        let path = call.path.clone();
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let document = match parts.as_slice() {
            ["api"] | ["api", _] | ["apis"] | ["apis", _] | ["apis", _, _] | ["openapi", ..] => {
                // The index of OpenAPI puts it into addresses, for caches.
                call.query.all("hash");
                let world = World(self.backend.control()?.state());
                let definitions = Arc::clone(&self.definitions);
                let accept = call.header(header::ACCEPT).to_owned();
                return computed(move || describe(&world, &definitions.all(&world), &path, &accept)).await?;
            }
            ["apis", "authentication.k8s.io" | "authorization.k8s.io", _, plural] => {
                if call.header(header::ACCEPT).split(',').all(|one| one.contains("as=Table")) {
                    return Err(Refusal::new(406, "NotAcceptable", format!("{plural} cannot be shown as a table")));
                }
                let world = self.current().await?;
                let review = call.object().await?;
                let review = review::answer(&world, plural, call, review, (self.backend.clock)())?;
                return Ok(json_response(StatusCode::CREATED, &review));
            }
            ["apis", "metrics.k8s.io", _, rest @ ..] => {
                let control = self.backend.control()?;
                let path = rest.join("/");
                let selector = call.query.selector(None)?;
                if let Some(account) = &call.account {
                    account.authorize(&World(control.current_state().await?), &review::of_metrics(rest))?;
                }
                metrics::answer(&self.backend, &*control, &path, &selector).await?
            }
            _ => {
                let earlier_spec = autoscale_v1::upgrade(call).await?;
                let target = self.target(&call.path).await?;
                let verb = target.verb(&call.method)?;
                if let Some(account) = call.account.clone() {
                    let world = self.current().await?;
                    let resource = target.resource();
                    // Reading a parameter consumes it.
                    let mut query = call.query.clone();
                    let watches = verb == Verb::Get && target.sub != "proxy" && query.is_true("watch");
                    let only = query.text("fieldSelector");
                    account.authorize(&world, &review::of_objects(verb, &target, &resource, watches, &only))?;
                } else {
                    review::authorize(&call.user, verb, &target)?;
                }
                let mut response = self.of_objects(call, verb, &target, credential).await?;
                let deprecation = target.kind.custom().and_then(|custom| custom.version().warning.as_ref());
                deprecation.inspect(|warning| refusal::warn(&mut response, warning));
                let Some(spec) = earlier_spec else { return Ok(response) };
                return Ok(autoscale_v1::downgrade(response, spec).await);
            }
        };
        Ok(json_response(StatusCode::OK, &document))
    }

    async fn target(&self, path: &str) -> Result<RequestTarget, Refusal> {
        if let Some(builtin) = RequestTarget::read(path) {
            return Ok(builtin);
        }
        let read = |world: World| {
            RequestTarget::read_with(path, |group, version, plural| {
                self.definitions.find(&world, group, version, plural)
            })
        };
        // A definition that another manager has just stored may not be here yet.
        match read(World(self.backend.control()?.state())) {
            Some(custom) => Ok(custom),
            None => read(self.current().await?).ok_or_else(Refusal::no_path),
        }
    }

    fn version(&self) -> Value {
        let KubernetesVersion { major, minor } = VERSION;
        // The Python client refuses an answer that lacks one of these.
        json!({"major": major, "minor": minor, "gitVersion": format!("v{major}.{minor}.0+skep-{}", self.version),
            "gitCommit": &*self.commit, "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "none",
            "compiler": "rustc", "platform": format!("linux/{}", host_architecture())})
    }

    #[boxed]
    async fn of_objects(
        &self,
        call: &mut Call,
        verb: Verb,
        target: &RequestTarget,
        credential: &Credential,
    ) -> Result<Response<Body>, Refusal> {
        let backend = self.backend.by(&call.user.name);
        let control = backend.control()?;
        if matches!(target.sub.as_str(), "exec" | "attach" | "portforward" | "proxy") {
            let requester = Requester::of(call, false);
            let attempt = Attempt::to_connect(call, target);
            self.permit(target, &requester, attempt).await?;
        }
        match (verb, target.sub.as_str()) {
            (_, "log" | "exec" | "attach" | "portforward") => {
                stream::answer(&backend, call, target, credential.clone()).await
            }
            (_, "proxy") => proxy::answer(&backend, call, target, credential.clone()).await,
            (_, "token") => {
                let requester = Requester::of(call, false);
                let request = call.object().await?;
                self.permit(target, &requester, Attempt::new(Operation::Create, request.clone(), Value::Null)).await?;
                let token = token::issue(&self.current().await?, target, &request, (backend.clock)())?;
                let mut response = json_response(StatusCode::CREATED, &token);
                if target.name() == "default" {
                    refusal::warn(
                        &mut response,
                        "a token ends only with its account, and default cannot be deleted: use an account of its own",
                    );
                }
                Ok(response)
            }
            (Verb::Get, "scale") => {
                let world = self.current().await?;
                let scale = write::get_scale(&world, &conversion::of_target(&backend, &world, target).await?)?;
                Ok(json_response(StatusCode::OK, &scale))
            }
            (Verb::Get, _) if call.query.is_true("watch") => {
                let history = Arc::clone(&self.history);
                let clock = Arc::clone(&self.backend.clock);
                let shared = Shared { history, feeds: self.feeds.clone(), clock, caller: Arc::new(backend) };
                let options = WatchOptions::read(&mut call.query, &target.kind)?;
                review::check_selector(&call.user, &target.kind, &options.selector)?;
                watch::watch(&*control, shared, target, options, call.form()?).await
            }
            (Verb::Get, _) => {
                let options = ReadOptions::read(&mut call.query, &target.kind)?;
                review::check_selector(&call.user, &target.kind, &options.selector)?;
                let mut response = self.read(&*control, options, call.form()?, target).await?;
                // Programs ask for no table.
                if target.name.is_none()
                    && call.header(header::ACCEPT).contains("as=Table")
                    && let Some(text) = World(control.state()).unlisted(target.kind.kind, target.namespace())
                {
                    refusal::warn(&mut response, &text);
                }
                Ok(response)
            }
            (Verb::Create | Verb::Update | Verb::Patch | Verb::Delete, _) => {
                // The client may watch from the version that it is about to get.
                self.history.keep_for(&target.kind, &control.state());
                let cluster = write::Managers { backend, control };
                let Answer { mut object, is_new, warnings } = write::answer(&cluster, call, verb, target).await?;
                if call.wants_metadata() && object["kind"] == target.kind.name() {
                    object = table::metadata_of(&object);
                }
                let mut response = json_response(if is_new { StatusCode::CREATED } else { StatusCode::OK }, &object);
                warnings.iter().take(MAX_WARNINGS).for_each(|warning| refusal::warn(&mut response, warning));
                Ok(response)
            }
        }
    }

    /// Asks the admission webhooks about a request that stores nothing.
    async fn permit(&self, target: &RequestTarget, requester: &Requester, attempt: Attempt) -> Result<(), Refusal> {
        match Review::of(&self.backend, &self.current().await?, target, requester)? {
            Some(review) => review.permit(attempt).await.map(drop),
            None => Ok(()),
        }
    }

    async fn read(
        &self,
        control: &dyn ControlPlane,
        ReadOptions { selector, version, limit, after }: ReadOptions,
        form: Form,
        target: &RequestTarget,
    ) -> Result<Response<Body>, Refusal> {
        let now = (self.backend.clock)();
        let (state, after) = match after.as_str() {
            "" => (self.state(control, version).await?, None),
            place => self.continued(place)?,
        };
        let world = World(Arc::clone(&state));
        let narrowed = RequestTarget {
            name: target.name.clone().or(target.namespace.as_ref().and(selector.name().map(str::to_owned))),
            ..target.clone()
        };
        let kind = &conversion::of_target(&self.backend, &world, &narrowed).await?.kind;
        if let Some(name) = &target.name {
            self.history.keep_for(kind, &state);
            let found = world.get(kind, target.namespace(), name);
            let object = form.reduce(kind, found.ok_or_else(|| Refusal::not_found(kind, name))?);
            let shown = match form.table {
                Some(include) => table::table(kind, &object, include, &state.index().to_string(), now),
                None => object,
            };
            return Ok(json_response(StatusCode::OK, &shown));
        }
        self.history.keep(&state);
        let namespace = target.namespace.clone();
        let limit = limit.unwrap_or(usize::MAX);
        let list = List { kind: kind.clone(), namespace, selector, after, limit, form };
        let parts = Arc::clone(&self.parts);
        computed(move || text_response(StatusCode::OK, list.show(&world, &parts, now))).await
    }

    async fn state(&self, control: &dyn ControlPlane, wanted: Wanted) -> Result<Arc<View>, Refusal> {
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
    fn continued(&self, place: &str) -> Result<(Arc<View>, Option<Key>), Refusal> {
        let invalid = || Refusal::bad("invalid continue token");
        let [index, namespace, name] = place.splitn(3, '/').collect::<Vec<_>>()[..] else { return Err(invalid()) };
        let state = self.history.at(index.parse().map_err(|_| invalid())?);
        Ok((state.ok_or_else(Refusal::expired)?, Some((namespace.to_owned(), name.to_owned()))))
    }
}

/// Answers a request for discovery or OpenAPI.
fn describe(world: &World, custom: &[Kind], path: &str, accept: &str) -> Result<Response<Body>, Refusal> {
    let with_type = |body: Body, media_type: &'static str| {
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    };
    let aggregated = accept.split(',').any(|one| one.contains("v=v2;") && one.contains("APIGroupDiscoveryList"));
    let document = match path.trim_matches('/').split('/').collect::<Vec<_>>().as_slice() {
        [root @ ("api" | "apis")] if aggregated => {
            let document = discovery::root(custom, *root == "api", true).to_string();
            return Ok(with_type(
                document.into(),
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            ));
        }
        [root @ ("api" | "apis")] => Some(discovery::root(custom, *root == "api", false)),
        ["api", version] => discovery::list(custom, "", version),
        ["apis", group] => discovery::group(custom, group),
        ["apis", group, version] => discovery::list(custom, group, version),
        ["openapi", "v2"] if accept.contains("protobuf") => {
            return Ok(with_type(openapi::v2::protobuf(world, custom).into(), openapi::v2::PROTOBUF));
        }
        ["openapi", "v2"] => Some(openapi::v2::document(world, custom)),
        ["openapi", "v3"] => Some(openapi::index(custom)),
        ["openapi", "v3", "api", version] => openapi::document(world, custom, "", version),
        ["openapi", "v3", "apis", group, version] => openapi::document(world, custom, group, version),
        _ => None,
    };
    document.map(|document| json_response(StatusCode::OK, &document)).ok_or_else(Refusal::no_path)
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
