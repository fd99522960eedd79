//! Tokens of service accounts: checks those of pods, and issues those that clients request (`TokenRequest`).

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::ControlError;
use skep_proto::model::kube::token::{Claims, ISSUER, account_keys, user};
use skep_proto::model::{TaskId, Timestamp};

use crate::kinds::known;
use crate::options::typed;
use crate::rbac::Account;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;
use crate::view::meta::{self, time};
use crate::write::random_suffix;

/// Lifetimes in seconds. A longer one is shortened, as in Kubernetes.
const DEFAULT_SECONDS: u64 = 3600;
const MIN_SECONDS: u64 = 600;
const MAX_SECONDS: u64 = 366 * 86_400;

/// A further audience of a token whose user sees only the fields that a viewer sees.
pub const OF_VIEWER: &str = "skep:viewer";

/// What a token lasts as long as, at most.
#[derive(Debug, Clone)]
pub enum Binding {
    Task(TaskId),
    /// With its uid.
    Account(Account, String),
    /// Also the Secret `name`, while it holds `token`, which is in base64.
    Secret {
        account: Account,
        uid: String,
        name: String,
        token: String,
    },
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    audiences: Option<Vec<String>>,
    expiration_seconds: Option<u64>,
    bound_object_ref: Option<Value>,
}

impl Binding {
    /// `None` once the token has ended.
    pub fn account(&self, world: &World) -> Option<Account> {
        match self {
            Self::Task(task) => Account::of_task(&world.0, *task),
            Self::Account(account, uid) => (uid_of(world, account).as_ref() == Some(uid)).then(|| account.clone()),
            Self::Secret { account, uid, name, token } => {
                let secret = meta::content(&*world.document(known("Secret"), &account.namespace, name)?);
                (secret["data"]["token"] == **token && uid_of(world, account)? == *uid).then(|| account.clone())
            }
        }
    }
}

/// The claims of a token that this cluster has signed and that has not expired.
pub fn signed(world: &World, token: &str, now: Timestamp) -> Option<(Claims, Binding)> {
    let cluster = world.0.cluster()?;
    let of_pod = Claims::verify(token, &cluster, now).map(|(claims, task)| (claims, Binding::Task(task)));
    of_pod.or_else(|| {
        let claims = Claims::verify_requested(token, &cluster, now)?;
        let account = Account::parse(&claims.sub)?;
        let binding = match claims.jti.split_once('/') {
            Some((name, rest)) => {
                let (uid, _) = rest.split_once('/')?;
                Binding::Secret { account, uid: uid.into(), name: name.into(), token: BASE64_STANDARD.encode(token) }
            }
            None => Binding::Account(account, claims.jti.clone()),
        };
        Some((claims, binding))
    })
}

pub struct Verified {
    pub account: Account,
    pub claims: Claims,
    pub binding: Binding,
}

/// The account of a valid token.
pub fn verify(world: &World, token: &str, now: Timestamp) -> Option<Verified> {
    let (claims, binding) = signed(world, token, now)?;
    Some(Verified { account: binding.account(world)?, claims, binding })
}

/// Answers `POST …/serviceaccounts/NAME/token`.
pub fn issue(world: &World, target: &RequestTarget, request: &Value, now: Timestamp) -> Result<Value, Refusal> {
    let account = Account { namespace: target.namespace().to_owned(), name: target.name().to_owned() };
    let invalid =
        |field: &str, text: &str| Err(Refusal::invalid(&target.kind, target.name(), &[(field.into(), text.into())]));
    let uid = uid_of(world, &account).ok_or_else(|| Refusal::not_found(&target.kind, target.name()))?;
    let Spec { audiences, expiration_seconds, bound_object_ref } = typed("the request", request["spec"].clone())?;
    let seconds = expiration_seconds.unwrap_or(DEFAULT_SECONDS).min(MAX_SECONDS);
    if seconds < MIN_SECONDS {
        return invalid("spec.expirationSeconds", "Invalid value: may not specify a duration less than 10 minutes");
    }
    if bound_object_ref.is_some() {
        return invalid("spec.boundObjectRef", "is not supported by skep: the token ends with its account");
    }
    let aud = audiences.filter(|all| !all.is_empty()).unwrap_or_else(|| vec![ISSUER.to_owned()]);
    let iat = now.0 / 1000;
    let claims = Claims { iss: ISSUER.to_owned(), sub: account.user(), aud, iat, exp: iat + seconds, jti: uid };
    let token = sign(world, &claims)?;
    Ok(json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "metadata": {"name": account.name, "namespace": account.namespace, "creationTimestamp": time(now)},
        "spec": {"audiences": claims.aud, "expirationSeconds": seconds},
        "status": {"token": token, "expirationTimestamp": time(Timestamp(claims.exp * 1000))}}))
}

/// Gives a Secret of the type `kubernetes.io/service-account-token` its token, which lasts as long as it is there.
/// Returns a warning.
pub fn fill_secret(
    world: &World,
    target: &RequestTarget,
    before: Option<&Value>,
    secret: &mut Value,
) -> Result<Option<String>, Refusal> {
    const ACCOUNT: &str = "kubernetes.io/service-account.name";
    if secret["type"] != "kubernetes.io/service-account-token" || secret["data"].get("token").is_some() {
        return Ok(None);
    }
    let (namespace, name) = crate::view::key(secret);
    let Some(account) = secret["metadata"]["annotations"][ACCOUNT].as_str() else {
        let cause = (format!("metadata.annotations[{ACCOUNT}]"), "Required value".to_owned());
        return if before.is_some() { Ok(None) } else { Err(Refusal::invalid(&target.kind, &name, &[cause])) };
    };
    let Some(uid) = uid_of(world, &Account { namespace: namespace.clone(), name: account.to_owned() }) else {
        return Ok(Some(format!("the Secret gets no token: create the service account {account:?} before it")));
    };
    let iat = world.0.now().0 / 1000;
    let jti = format!("{name}/{uid}/{}", random_suffix());
    let claims = Claims {
        iss: ISSUER.into(),
        sub: user(&namespace, account),
        aud: vec![ISSUER.into()],
        iat,
        exp: iat + 100 * MAX_SECONDS,
        jti,
    };
    let roots = world.0.cluster().map(|cluster| cluster.trusted_roots()).unwrap_or_default();
    for (key, value) in [("token", sign(world, &claims)?), ("ca.crt", roots), ("namespace", namespace)] {
        secret["data"][key] = json!(BASE64_STANDARD.encode(value));
    }
    Ok(None)
}

pub fn sign(world: &World, claims: &Claims) -> Result<String, ControlError> {
    let key = world.0.cluster().and_then(|cluster| account_keys(&cluster).next());
    Ok(claims.sign(&key.ok_or(ControlError::NotInSwarm)?))
}

fn uid_of(world: &World, account: &Account) -> Option<String> {
    let object = world.get(known("ServiceAccount"), &account.namespace, &account.name)?;
    object["metadata"]["uid"].as_str().map(str::to_owned)
}
