//! All that a developer's client needs to reach a cluster, as one word for `SKEP_CONNECTION`.

use std::sync::Arc;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use skep_identity::files::client_config_trusting;

use crate::client::{Client, Endpoint};

pub const VARIABLE: &str = "SKEP_CONNECTION";

/// Managers listen only while the cluster has a developer.
const UNREACHABLE: &str =
    "the cluster of SKEP_CONNECTION cannot be reached; ask an admin whether your token still exists";

/// It holds a token, and so has no `Debug`.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// `HOST:PORT` of each manager.
    pub managers: Vec<String>,
    /// The cluster's authorities, PEM.
    pub roots: String,
    pub token: String,
}

impl Invitation {
    pub fn encode(&self) -> anyhow::Result<String> {
        Ok(BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self)?))
    }

    /// # Errors
    /// When `text` is not what [`Self::encode`] has made.
    pub fn client(text: &str) -> anyhow::Result<Client> {
        let damaged = || format!("{VARIABLE} is damaged: paste the whole line that `skep token create` has printed");
        // A chat may have broken the line.
        let text: String = text.split_whitespace().collect();
        let json = BASE64_URL_SAFE_NO_PAD.decode(text).with_context(damaged)?;
        let Self { managers, roots, token } = serde_json::from_slice(&json).with_context(damaged)?;
        let tls = Arc::new(client_config_trusting(&roots).with_context(damaged)?);
        let mut endpoints = managers.iter().map(|address| Endpoint::tcp(address, Some(Arc::clone(&tls))));
        let first = endpoints.next().with_context(damaged)??;
        Client::of_any(first, endpoints.collect::<Result<_, _>>()?).advising(UNREACHABLE).with_token(&token)
    }
}
