//! Routes requests and builds their responses.

use std::sync::Arc;

use axum::body::Body;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};
use skep_backend::access::{Role, Token, find_token, is_token};
use skep_backend::state::ClusterState;
use skep_backend::{Backend, ControlPlane};

use crate::kinds::Class;
use crate::list::{List, Parts};
use crate::refusal::{self, Refusal};
use crate::request::{Call, Query, Target, parse};
use crate::schema::openapi;
use crate::table::Include;
use crate::view::hidden::hide;
use crate::view::node::VERSION;
use crate::view::{Key, World};
use crate::watch::{self, Feeds, History, Shared, computed};
use crate::write::{self, Change, PatchKind};
use crate::{discovery, metrics, review, stream, table};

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

    pub async fn respond(&self, request: Request<Body>) -> Response<Body> {
        let header = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = header.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default().trim().to_owned();
        // Authenticate before reading the rest of the request.
        let user = match self.user(&token).await {
            Ok(user) => user,
            Err(refusal) => return refusal.response(),
        };
        let call = Call::new(user, request);
        tracing::debug!(user = call.user.name, method = %call.method, path = call.path, "a request to the Kubernetes API");
        self.answer(call).await.unwrap_or_else(|refusal| refusal.response())
    }

    async fn user(&self, token: &str) -> Result<Token, Refusal> {
        let stranger = || Refusal::new(401, "Unauthorized", "Unauthorized");
        if !is_token(token) {
            return Err(stranger());
        }
        let (control, now) = (self.backend.control()?, (self.backend.clock)());
        if let Some(user) = find_token(&*control.state(), token, now) {
            return Ok(user);
        }
        // Another manager may have just created the token.
        find_token(&*control.current_state().await?, token, now).ok_or_else(stranger)
    }

    async fn answer(&self, call: Call) -> Result<Response<Body>, Refusal> {
        let parts: Vec<&str> = call.path.trim_matches('/').split('/').collect();
        let aggregated = call
            .header(header::ACCEPT)
            .split(',')
            .any(|one| one.contains("v=v2;") && one.contains("APIGroupDiscoveryList"));
        let known = |found: Option<Value>| found.ok_or_else(Refusal::no_path);
        let document = match parts.as_slice() {
            ["healthz" | "livez" | "readyz", ..] => return Ok(Response::new(Body::from("ok"))),
            ["version"] => self.version(),
            ["api"] => return Ok(discovered(discovery::root(true, aggregated), aggregated)),
            ["apis"] => return Ok(discovered(discovery::root(false, aggregated), aggregated)),
            ["api", version] => known(discovery::list("", version))?,
            ["apis", group] => known(discovery::group(group))?,
            ["apis", group, version] => known(discovery::list(group, version))?,
            ["openapi", "v3"] => openapi::index(),
            ["openapi", "v3", "api", version] => known(openapi::document("", version))?,
            ["openapi", "v3", "apis", group, version] => known(openapi::document(group, version))?,
            ["apis", "authentication.k8s.io" | "authorization.k8s.io", _, plural] => {
                let (plural, user) = ((*plural).to_owned(), call.user.clone());
                let review = review::answer(&plural, &user, call.object().await?)?;
                return Ok(json_response(StatusCode::CREATED, &review));
            }
            ["apis", "metrics.k8s.io", _, rest @ ..] => {
                let control = self.backend.control()?;
                let (path, selector) = (rest.join("/"), call.query.selector());
                metrics::answer(&self.backend, &*control, &path, &selector).await?
            }
            _ => {
                let target = Target::read(&call.path).ok_or_else(Refusal::no_path)?;
                review::authorize(&call, &target)?;
                return self.of_objects(call, target).await;
            }
        };
        Ok(json_response(StatusCode::OK, &document))
    }

    fn version(&self) -> Value {
        let (major, minor) = VERSION;
        // The Python client refuses an answer that lacks one of these.
        json!({"major": major, "minor": minor, "gitVersion": format!("v{major}.{minor}.0+skep-{}", self.version),
            "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "none",
            "compiler": "rustc", "platform": format!("linux/{}", std::env::consts::ARCH)})
    }

    async fn of_objects(&self, call: Call, target: Target) -> Result<Response<Body>, Refusal> {
        let control = self.backend.by(&call.user.name).control()?;
        match target.sub.as_str() {
            "" | "status" | "finalize" => {}
            "scale" => return scale(&self.backend, &*control, call, &target).await,
            "eviction" => {
                let is_dry_run = call.options().is_dry_run;
                review::may_stop(&*control, &call, &target)?;
                let done = write::evict(&*control, &target, is_dry_run).await?;
                return Ok(json_response(StatusCode::CREATED, &done));
            }
            "log" | "exec" | "attach" | "portforward" => {
                return stream::answer(control, call, &target, (self.backend.clock)()).await;
            }
            "token" => return Err(Refusal::forbidden("service accounts have no tokens: use skep kubeconfig")),
            "ephemeralcontainers" => {
                let text = "no container can be added to a pod that runs: use kubectl exec, or another pod";
                return Err(Refusal::forbidden(text));
            }
            _ => return Err(Refusal::no_path()),
        }
        match (call.method.clone(), &target.name) {
            (Method::GET, _) => self.read(&*control, &call.query, (call.table(), call.user.role), &target).await,
            (Method::DELETE, _) => {
                review::may_stop(&*control, &call, &target)?;
                delete(&*control, call, &target).await
            }
            (Method::POST, None) | (Method::PUT | Method::PATCH, Some(_)) => {
                self.change(&*control, call, &target).await
            }
            (method, _) => Err(Refusal::no_method(format!("{method} is not possible here"))),
        }
    }

    async fn read(
        &self,
        control: &dyn ControlPlane,
        query: &Query,
        (table, role): (Option<Include>, Role),
        target: &Target,
    ) -> Result<Response<Body>, Refusal> {
        let kind = target.kind;
        if query.is_true("watch") {
            let (history, clock) = (Arc::clone(&self.history), Arc::clone(&self.backend.clock));
            let shared = Shared { history, feeds: self.feeds.clone(), clock };
            return watch::watch(control, shared, target, query, (table, role)).await;
        }
        // Version 0 accepts any state, however stale.
        let (state, after) = match query.text("continue") {
            "" if query.text("resourceVersion") == "0" => (control.state(), None),
            "" => (control.current_state().await?, None),
            place => self.continued(place)?,
        };
        self.history.keep(&state);
        let (world, version) = (World(Arc::clone(&state)), state.index().to_string());
        let now = (self.backend.clock)();
        if let Some(name) = &target.name {
            let found = world.get(kind, target.namespace(), name);
            let mut object = found.ok_or_else(|| Refusal::not_found(kind, name))?;
            if role == Role::Viewer {
                hide(&mut object);
            }
            let shown = match table {
                Some(include) => table::table(kind, &object, include, &version, now),
                None => object,
            };
            return Ok(json_response(StatusCode::OK, &shown));
        }
        let list = List {
            kind,
            namespace: target.namespace.clone(),
            selector: query.selector(),
            after,
            limit: query.number("limit").filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            hides: role == Role::Viewer,
        };
        let parts = Arc::clone(&self.parts);
        let table = table.map(|include| (include, now));
        computed(move || text_response(StatusCode::OK, list.show(&world, &parts, table))).await
    }

    /// Resolves a continue token. All pages of a list come from the same version of the state.
    fn continued(&self, place: &str) -> Result<(Arc<dyn ClusterState>, Option<Key>), Refusal> {
        let mut parts = place.splitn(3, '/');
        let index = parts.next().and_then(|index| index.parse().ok()).unwrap_or(0);
        let key = (parts.next().unwrap_or_default().to_owned(), parts.next().unwrap_or_default().to_owned());
        let state = self.history.before(index).filter(|state| state.index() == index);
        Ok((state.ok_or_else(Refusal::expired)?, Some(key)))
    }

    async fn change(&self, control: &dyn ControlPlane, call: Call, target: &Target) -> Result<Response<Body>, Refusal> {
        let (options, method) = (call.options(), call.method.clone());
        // Statuses are computed: a write returns the object unchanged.
        if target.sub == "status" {
            return self.read(control, &call.query, (None, call.user.role), target).await;
        }
        let (body, media_type) = call.bytes().await?;
        let change = match method {
            Method::POST => Change::Create(parse(&body, &media_type)?),
            Method::PUT => Change::Replace(parse(&body, &media_type)?),
            _ => Change::Patch(parse(&body, &media_type)?, PatchKind::read(&media_type)?),
        };
        let written = write::write(&self.backend, control, target, &change, &options).await?;
        let status = if written.is_new { StatusCode::CREATED } else { StatusCode::OK };
        let mut response = json_response(status, &written.object);
        for warning in written.warnings.iter().take(MAX_WARNINGS) {
            refusal::warn(&mut response, warning);
        }
        Ok(response)
    }
}

/// Maximum number of warnings for one object.
const MAX_WARNINGS: usize = 20;

async fn delete(control: &dyn ControlPlane, call: Call, target: &Target) -> Result<Response<Body>, Refusal> {
    let (is_dry_run, selector) = (call.options().is_dry_run, call.query.selector());
    let policy = call.query.text("propagationPolicy").to_owned();
    let mut options = call.object().await?;
    if !policy.is_empty() {
        options["propagationPolicy"] = json!(policy);
    }
    if let Class::Refused(_) = target.kind.class {
        return Err(Refusal::not_found(target.kind, target.name()));
    }
    let answer = match target.name {
        Some(_) => write::delete(control, target, &options, is_dry_run).await?,
        None => {
            let gone = write::delete_all(control, target, &selector, &options, is_dry_run).await?;
            json!({"kind": format!("{}List", target.kind.kind), "apiVersion": target.kind.api_version(), "metadata": {}, "items": gone})
        }
    };
    Ok(json_response(StatusCode::OK, &answer))
}

async fn scale(
    backend: &Backend,
    control: &dyn ControlPlane,
    call: Call,
    target: &Target,
) -> Result<Response<Body>, Refusal> {
    if call.method == Method::GET {
        return Ok(json_response(StatusCode::OK, &write::get_scale(control, target).await?));
    }
    let (options, method) = (call.options(), call.method.clone());
    let (body, media_type) = call.bytes().await?;
    let kind = if method == Method::PATCH { Some(PatchKind::read(&media_type)?) } else { None };
    let scale = write::set_scale(backend, control, target, (&parse(&body, &media_type)?, kind), &options).await?;
    Ok(json_response(StatusCode::OK, &scale))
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

pub fn is_allowed(role: Role, verb: &str, kind: &str, sub: &str) -> bool {
    let reads = matches!(verb, "get" | "list" | "watch")
        && kind != "secrets"
        && !matches!(sub, "exec" | "attach" | "portforward");
    let operates = match (kind, sub) {
        (_, "scale") => matches!(verb, "patch" | "update"),
        ("pods", "eviction") => verb == "create",
        ("pods", "") => verb == "delete",
        // Which changes an operator may make is checked later, on the object.
        ("nodes" | "deployments" | "statefulsets" | "daemonsets", "") => matches!(verb, "patch" | "update"),
        _ => false,
    };
    reads || role == Role::Admin || (role == Role::Operator && operates)
}
