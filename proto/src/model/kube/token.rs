//! Tokens of service accounts: JSON Web Tokens (RFC 7519) that are bound to a task.
//!
//! Managers derive a key for each task from the cluster's root key, and send it to the task's node. The node signs and
//! renews tokens with it, also while no manager is reachable. A manager takes the account from the task's spec and not
//! from the claims, so a node can act only as its own pods.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::details::PodDetails;
use crate::model::{Cluster, TaskId, Timestamp};

/// The issuer, and the audience of tokens for the Kubernetes API.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// `{"alg":"HS256","typ":"JWT"}`.
const HEADER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";
/// A token is replaced after half of its lifetime, or after this many seconds.
const MAX_AGE: u64 = 3600;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    pub iss: String,
    pub sub: String,
    pub aud: Vec<String>,
    /// Seconds since 1970, like `exp`.
    pub iat: u64,
    pub exp: u64,
    /// The id of the task; in a requested token the uid of the account.
    pub jti: String,
}

/// The user name of a service account.
pub fn user(namespace: &str, account: &str) -> String {
    format!("system:serviceaccount:{namespace}:{account}")
}

/// The keys of a task, the one for new tokens first. There are two while the root is rotated.
pub fn keys(cluster: &Cluster, task: TaskId) -> impl Iterator<Item = [u8; 32]> {
    derived_keys(cluster, format!("tokens of task {task}"))
}

/// The keys for the tokens that clients request for an account. No node is sent them.
pub fn account_keys(cluster: &Cluster) -> impl Iterator<Item = [u8; 32]> {
    derived_keys(cluster, "tokens of accounts".to_owned())
}

fn derived_keys(cluster: &Cluster, purpose: String) -> impl Iterator<Item = [u8; 32]> {
    let roots = cluster.rotation.iter().map(|rotation| &rotation.root).chain([&cluster.root_ca]);
    roots.map(move |root| mac(root.key.as_bytes(), &purpose).finalize().into_bytes().into())
}

impl Claims {
    /// The claims of a token with a lifetime in seconds. They stay the same until it is to be replaced.
    pub fn new(task: TaskId, pod: &PodDetails, audience: &str, lifetime: u64, now: Timestamp) -> Self {
        let seconds = now.0 / 1000;
        let period = (lifetime / 2).clamp(1, MAX_AGE);
        let iat = seconds - seconds % period;
        Self {
            iss: ISSUER.to_owned(),
            sub: user(&pod.namespace, &pod.account),
            aud: vec![if audience.is_empty() { ISSUER } else { audience }.to_owned()],
            iat,
            exp: iat + lifetime,
            jti: task.to_string(),
        }
    }

    pub fn sign(&self, key: &[u8]) -> String {
        let signed = format!("{HEADER}.{}", BASE64.encode(serde_json::to_vec(self).expect("claims are JSON")));
        format!("{signed}.{}", BASE64.encode(mac(key, &signed).finalize().into_bytes()))
    }

    /// The claims and the task of a token that this cluster has signed and that has not expired.
    pub fn verify(token: &str, cluster: &Cluster, now: Timestamp) -> Option<(Self, TaskId)> {
        let task = Self::split(token)?.claims.jti.parse().ok()?;
        Some((Self::check(token, keys(cluster, task), now)?, task))
    }

    /// As [`Self::verify`], for a token that a client has requested.
    pub fn verify_requested(token: &str, cluster: &Cluster, now: Timestamp) -> Option<Self> {
        Self::check(token, account_keys(cluster), now)
    }

    fn check(token: &str, mut keys: impl Iterator<Item = [u8; 32]>, now: Timestamp) -> Option<Self> {
        let Unverified { claims, signed, signature } = Self::split(token)?;
        let is_signed = keys.any(|key| mac(&key, signed).verify_slice(&signature).is_ok());
        (is_signed && now.0 / 1000 < claims.exp).then_some(claims)
    }

    fn split(token: &str) -> Option<Unverified<'_>> {
        let (signed, signature) = token.rsplit_once('.')?;
        let claims = BASE64.decode(signed.strip_prefix(HEADER)?.strip_prefix('.')?).ok()?;
        Some(Unverified {
            claims: serde_json::from_slice(&claims).ok()?,
            signed,
            signature: BASE64.decode(signature).ok()?,
        })
    }
}

/// The parts of a token whose signature has not been checked.
struct Unverified<'a> {
    claims: Claims,
    /// The text that the signature covers.
    signed: &'a str,
    signature: Vec<u8>,
}

fn mac(key: &[u8], text: &str) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length").chain_update(text)
}
