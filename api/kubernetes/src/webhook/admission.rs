//! Asks the admission webhooks about one request: the mutating ones in their order, then the validating ones together.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::config::{self, Operation, Webhook};
use super::{Caller, conversion};
use crate::custom::rules::conditions_hold;
use crate::kinds::{Kind, MUTATING, VALIDATING, known};
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget};
use crate::selector::matches_label_selector;
use crate::view::World;
use crate::watch::computed;

/// Who asks, and how.
pub struct Requester {
    user: Value,
    is_dry_run: bool,
}

/// What a request would do. An object that does not exist is null.
pub struct Attempt {
    pub operation: Operation,
    pub object: Value,
    pub old: Value,
    pub options: Value,
    pub warnings: Vec<String>,
}

/// The webhooks that a request may concern.
pub struct Review<'a> {
    caller: &'a dyn Caller,
    world: &'a World,
    target: &'a RequestTarget,
    requester: &'a Requester,
    mutating: Vec<Webhook>,
    validating: Vec<Webhook>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Response {
    allowed: bool,
    status: Status,
    patch: String,
    patch_type: Option<String>,
    warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    code: u16,
    reason: String,
    message: String,
    details: Value,
}

/// The response of a webhook that allows a request, with what it was sent.
struct Consent {
    response: Response,
    kind: Kind,
    object: Value,
}

impl Requester {
    pub fn of(call: &Call, is_dry_run: bool) -> Self {
        Self { user: crate::review::user_info(call), is_dry_run }
    }
}

impl Attempt {
    pub fn new(operation: Operation, object: Value, old: Value) -> Self {
        let options = |kind: &str| json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
        let options = match operation {
            Operation::Create => options("CreateOptions"),
            Operation::Update => options("UpdateOptions"),
            Operation::Delete => options("DeleteOptions"),
            Operation::Connect => Value::Null,
        };
        Self { operation, object, old, options, warnings: Vec::new() }
    }

    /// For `exec`, `attach`, `portforward` or `proxy`.
    pub fn to_connect(call: &Call, target: &RequestTarget) -> Self {
        let mut query = call.query.clone();
        let (what, mut options) = match target.sub.as_str() {
            "exec" => ("Exec", json!({"command": query.all("command"), "container": query.text("container")})),
            "attach" => ("Attach", json!({"container": query.text("container")})),
            "portforward" => ("PortForward", json!({})),
            _ => ("Proxy", json!({"path": format!("/{}", call.path.splitn(9, '/').nth(8).unwrap_or_default())})),
        };
        ["stdin", "stdout", "stderr", "tty"]
            .into_iter()
            .filter(|key| query.is_true(key))
            .for_each(|key| options[key] = json!(true));
        options["apiVersion"] = json!("v1");
        options["kind"] = json!(format!("{}{what}Options", target.kind.name()));
        Self::new(Operation::Connect, options, Value::Null)
    }
}

impl<'a> Review<'a> {
    /// `None` if no webhook has a rule for the target.
    pub fn of(
        caller: &'a dyn Caller,
        world: &'a World,
        target: &'a RequestTarget,
        requester: &'a Requester,
    ) -> Result<Option<Self>, Refusal> {
        let [mutating, validating] = [MUTATING, VALIDATING].map(|kind| config::concerning(world, kind, target));
        let review = Self { caller, world, target, requester, mutating: mutating?, validating: validating? };
        Ok((review.mutating.len() + review.validating.len() > 0).then_some(review))
    }

    /// Both phases, for a request that cannot be changed. Returns warnings.
    pub async fn permit(&self, mut attempt: Attempt) -> Result<Vec<String>, Refusal> {
        if self.mutate(&mut attempt).await? {
            return Err(internal(format!(
                "an admission webhook attempted to modify a request for {}",
                self.target.resource()
            )));
        }
        self.validate(attempt).await
    }

    /// Returns whether the object has changed.
    pub async fn mutate(&self, attempt: &mut Attempt) -> Result<bool, Refusal> {
        // For each webhook that was called, the number of changes until its answer.
        let mut changes = 0;
        let mut seen = vec![None; self.mutating.len()];
        for is_second_pass in [false, true] {
            for (hook, seen) in self.mutating.iter().zip(&mut seen) {
                if is_second_pass
                    && !(hook.reinvocation_policy == "IfNeeded" && seen.is_some_and(|count| count < changes))
                {
                    continue;
                }
                let Some(Consent { response, kind, mut object }) = self.ask(hook, attempt, true).await? else {
                    continue;
                };
                let failed = |why| internal(format!("the patch of the admission webhook {:?} fails: {why}", hook.name));
                if apply_patch(&response.patch, &mut object).map_err(failed)? {
                    attempt.object = self.in_version(&kind, &self.target.kind, &object).await?;
                    crate::write::normalise(&self.target.kind, &mut attempt.object)
                        .map_err(|refusal| failed(refusal.message))?;
                    changes += 1;
                }
                attempt.warnings.extend(response.warnings);
                *seen = Some(changes);
            }
        }
        Ok(changes > 0)
    }

    /// Returns all warnings about the attempt.
    pub async fn validate(&self, attempt: Attempt) -> Result<Vec<String>, Refusal> {
        let consents =
            try_join_all(self.validating.iter().map(|hook| self.ask(hook, &attempt, false)).collect::<Vec<_>>())
                .await?;
        Ok(attempt
            .warnings
            .into_iter()
            .chain(consents.into_iter().flatten().flat_map(|one| one.response.warnings))
            .collect())
    }

    /// `None` if the webhook does not match, or has failed and may be ignored.
    async fn ask(&self, hook: &Webhook, attempt: &Attempt, may_patch: bool) -> Result<Option<Consent>, Refusal> {
        let (Some(kind), true) = (hook.version_for(attempt.operation, self.target), self.selects(hook, attempt)) else {
            return Ok(None);
        };
        let mut request = self.request(&kind, attempt);
        for (key, object) in [("object", &attempt.object), ("oldObject", &attempt.old)] {
            request[key] = self.in_version(&self.target.kind, &kind, object).await?;
        }
        let failure = |refusal: Refusal| match hook.failure_policy.as_str() {
            "Ignore" => {
                tracing::warn!(error = refusal.message, "a failed admission webhook is ignored");
                Ok(None)
            }
            _ => Err(refusal),
        };
        if !hook.match_conditions.is_empty() {
            let conditions = hook.match_conditions.clone();
            let request = request.clone();
            match computed(move || {
                conditions_hold(&conditions.iter().map(|one| &*one.expression).collect::<Vec<_>>(), &request)
            })
            .await?
            {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(why) => {
                    return failure(Refusal::forbidden(format!(
                        "a condition of the webhook {:?} fails: {why}",
                        hook.name
                    )));
                }
            }
        }
        let mut review = super::review("admission.k8s.io", "AdmissionReview", &hook.admission_review_versions, request);
        let answer =
            self.caller.post(self.world, &hook.client_config, &review, Duration::from_secs(hook.timeout_seconds)).await;
        match answer.and_then(|answer| Response::read(&review, &answer, may_patch)) {
            Ok(response) if response.allowed => {
                Ok(Some(Consent { response, kind, object: review["request"]["object"].take() }))
            }
            Ok(response) => Err(response.status.denial(&hook.name)),
            Err(why) => failure(internal(format!("failed calling webhook {:?}: {why}", hook.name))),
        }
    }

    fn selects(&self, hook: &Webhook, attempt: &Attempt) -> bool {
        let matches =
            |selector: &Value, object: &Value| matches_label_selector(selector, &object["metadata"]["labels"]);
        let is_empty = |selector: &Value| selector.as_object().is_none_or(serde_json::Map::is_empty);
        let objects = || [&attempt.object, &attempt.old].into_iter().filter(|object| object.get("metadata").is_some());
        let namespace = match &self.target.namespace {
            _ if is_empty(&hook.namespace_selector) => None,
            Some(name) => self.world.get(known("Namespace"), "", name),
            None if self.target.kind.kind == "Namespace" => objects().next().cloned(),
            None => None,
        };
        (is_empty(&hook.object_selector) || objects().any(|object| matches(&hook.object_selector, object)))
            && namespace.is_none_or(|mut namespace| {
                namespace["metadata"]["labels"]["kubernetes.io/metadata.name"] = namespace["metadata"]["name"].clone();
                matches(&hook.namespace_selector, &namespace)
            })
    }

    /// Without the objects.
    fn request(&self, sent: &Kind, Attempt { operation, object, options, .. }: &Attempt) -> Value {
        let RequestTarget { kind, namespace, name, sub } = self.target;
        let resource = |of: &Kind| json!({"group": of.group(), "version": of.version(), "resource": of.plural()});
        // A subresource may have a kind of its own.
        let kind_in = |of: &Kind| match object["apiVersion"].as_str() {
            Some(own) if object["kind"] != kind.name() => {
                let (group, version) = own.split_once('/').unwrap_or(("", own));
                json!({"group": group, "version": version, "kind": object["kind"]})
            }
            Some(_) | None => json!({"group": of.group(), "version": of.version(), "kind": of.name()}),
        };
        let mut request = json!({"kind": kind_in(sent), "resource": resource(sent), "requestKind": kind_in(kind),
            "requestResource": resource(kind), "operation": operation.as_str(), "options": options,
            "userInfo": self.requester.user, "dryRun": self.requester.is_dry_run});
        let name = name.as_deref().or(object["metadata"]["name"].as_str()).unwrap_or_default();
        let namespace = if kind.kind == "Namespace" { name } else { namespace.as_deref().unwrap_or_default() };
        let texts = [("name", name), ("namespace", namespace), ("subResource", sub), ("requestSubResource", sub)];
        texts.into_iter().filter(|(_, text)| !text.is_empty()).for_each(|(key, text)| request[key] = json!(text));
        if self.requester.is_dry_run {
            request["options"]["dryRun"] = json!(["All"]);
        }
        request
    }

    async fn in_version(&self, from: &Kind, to: &Kind, object: &Value) -> Result<Value, Refusal> {
        match object["kind"] == from.name() && from.api_version() != to.api_version() {
            true => Ok(conversion::convert(self.caller, self.world, to, vec![object.clone()]).await?.remove(0)),
            false => Ok(object.clone()),
        }
    }
}

impl Response {
    fn read(review: &Value, answer: &Value, may_patch: bool) -> Result<Self, String> {
        match super::response::<Self>(review, answer)? {
            Self { patch_type: Some(other), .. } if other != "JSONPatch" => {
                Err(format!("its patch has the unknown type {other:?}"))
            }
            Self { patch, .. } if !may_patch && !patch.is_empty() && review["apiVersion"] == "admission.k8s.io/v1" => {
                Err("a validating webhook may not return a patch".into())
            }
            response => Ok(response),
        }
    }
}

impl Status {
    fn denial(self, webhook: &str) -> Refusal {
        let why = match [&self.message, &self.reason].into_iter().find(|text| !text.is_empty()) {
            Some(text) => format!(": {text}"),
            None => " without explanation".to_owned(),
        };
        let reasons = [
            "AlreadyExists",
            "BadRequest",
            "Conflict",
            "Forbidden",
            "InternalError",
            "Invalid",
            "NotFound",
            "TooManyRequests",
        ];
        let reason = reasons.into_iter().find(|known| *known == self.reason).unwrap_or_default();
        let message = format!("admission webhook {webhook:?} denied the request{why}");
        Refusal { details: self.details, ..Refusal::new(self.code.clamp(400, 599), reason, message) }
    }
}

/// Returns whether the object has changed.
fn apply_patch(patch: &str, object: &mut Value) -> Result<bool, String> {
    let bytes = BASE64_STANDARD.decode(patch).map_err(|error| error.to_string())?;
    let patch = crate::request::parse(&bytes, "").map_err(|refusal| refusal.message)?;
    let before = object.clone();
    if !patch.is_null() {
        crate::patch::json(object, &patch).map_err(|refusal| refusal.message)?;
    }
    if ["apiVersion", "kind"].iter().any(|key| object[key] != before[key])
        || object["metadata"].is_object() != before["metadata"].is_object()
    {
        return Err("it changes the kind of the object, or removes its metadata".into());
    }
    Ok(*object != before)
}

fn internal(text: String) -> Refusal {
    Refusal::new(500, "InternalError", format!("Internal error occurred: {text}"))
}

/// Treats an answer as that of a mutating webhook, for the fuzzer.
pub fn exercise(kind: &Kind, mut object: Value, answer: &Value) {
    let Ok(response) = Response::read(&Value::Null, answer, true) else { return };
    if apply_patch(&response.patch, &mut object) == Ok(true) {
        let _ = crate::write::normalise(kind, &mut object);
    }
    let _ = response.status.denial("fuzz");
}
