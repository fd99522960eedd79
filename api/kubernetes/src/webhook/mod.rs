//! Admission and conversion webhooks. Only the requests of this API's clients call them, so one that is down stops
//! neither the leader nor Docker's API.
//!
//! | file | does |
//! |---|---|
//! | `config.rs` | reads the stored webhooks, and says which requests they match. Pure |
//! | `check.rs` | checks a configuration that is written. Pure |
//! | `admission.rs` | asks them about a request (admission.k8s.io, `AdmissionReview`) |
//! | `conversion.rs` | converts custom objects between versions (apiextensions.k8s.io, `ConversionReview`) |
//! | `client.rs` | sends one request over TLS |

pub mod admission;
pub mod check;
mod client;
pub mod config;
pub mod conversion;

use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};

use crate::view::{World, meta};
use config::ClientConfig;

/// Both kinds of review have the same fields in these versions.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

#[async_trait]
pub trait Caller: Send + Sync {
    /// Posts a review, and returns the answer. The error says why there is none.
    async fn post(&self, world: &World, to: &ClientConfig, review: &Value, limit: Duration) -> Result<Value, String>;
}

/// A review in the first known one of the versions that a webhook accepts.
fn review(group: &str, kind: &str, accepted: &[String], mut request: Value) -> Value {
    let version = accepted.iter().map(String::as_str).find(|one| VERSIONS.contains(one)).unwrap_or(VERSIONS[0]);
    request["uid"] = json!(meta::uid(rand::random()));
    json!({"apiVersion": format!("{group}/{version}"), "kind": kind, "request": request})
}

/// The response in the answer to a review. Only v1 must repeat the review's type and uid.
fn response<T: serde::de::DeserializeOwned>(review: &Value, answer: &Value) -> Result<T, String> {
    let is_strict = review["apiVersion"].as_str().is_some_and(|text| text.ends_with("/v1"));
    let repeats = ["apiVersion", "kind"].iter().all(|key| answer[key] == review[key])
        && answer["response"]["uid"] == review["request"]["uid"];
    if is_strict && !repeats {
        return Err("its answer lacks the apiVersion, kind or uid of the request".into());
    }
    crate::types::read(&answer["response"]).map_err(|error| format!("its response cannot be read: {error}"))
}
