//! Requests to a registry, with a client's credentials (distribution, "Token Authentication Specification").
//!
//! The credentials only answer challenges of the registry's own origin. An origin that a request is redirected to gets
//! an anonymous token from its own token server, or nothing.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Client, Request, RequestBuilder, Response, StatusCode, Url};
use skep_io::task::boxed;
use url::Origin;

use super::super::error::ImageError;
use super::auth::{Caller, Credentials, access_token, ask_root};
use super::challenge::{Bearer, Challenge};
use super::fetch::{DOCUMENT_ATTEMPTS, retrying};
use super::http::{Http, MAX_ANSWER, build, read_answer};
use super::redirect::{follow, is_same_party};
use super::{READ_TIMEOUT, Registries, errors};

/// Access to some repositories of one registry.
pub struct Access {
    pub registry: String,
    /// `https://HOST/v2/`.
    base: Url,
    http: Http,
    credentials: Credentials,
    /// Such as `repository:team/app:pull,push`.
    scopes: Vec<String>,
    purpose: Purpose,
    /// Of the origins that have asked for one. A token may expire at any time, and is then replaced.
    authorizations: Mutex<HashMap<Origin, HeaderValue>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A repository may be public, whatever the root of the API answers.
    Pull,
    Other,
}

impl Registries {
    /// Finds out how the registry authenticates, and logs in.
    ///
    /// # Errors
    /// [`ImageError::Unauthorized`] for wrong or missing credentials, [`ImageError::Registry`] if it does not answer.
    pub async fn access(&self, registry: &str, caller: Caller, scopes: Vec<String>) -> Result<Access, ImageError> {
        let (http, base) = self.connect(registry, None, &caller).await?;
        let access = Access::new(registry, http, base, caller.credentials, scopes, Purpose::Other);
        access.log_in().await?;
        Ok(access)
    }
}

impl Access {
    pub fn new(
        registry: &str,
        http: Http,
        base: Url,
        credentials: Credentials,
        scopes: Vec<String>,
        purpose: Purpose,
    ) -> Self {
        Self {
            registry: registry.to_owned(),
            base,
            http,
            credentials,
            scopes,
            purpose,
            authorizations: Mutex::default(),
        }
    }

    pub async fn log_in(&self) -> Result<(), ImageError> {
        retrying(DOCUMENT_ATTEMPTS, || async {
            let root = ask_root(&self.http, &self.base, self.purpose).await?;
            // Another origin may call the repository otherwise, so its challenge for the repository is awaited.
            if let Some(mut required) = root.challenge
                && is_same_party(&self.base, &root.url)
            {
                // Some registries name a sample repository here.
                if let Challenge::Bearer(bearer) = &mut required {
                    bearer.scopes.clear();
                }
                self.authorize(&root.url, required).await?;
            }
            Ok(())
        })
        .await
    }

    pub fn is_anonymous(&self) -> bool {
        matches!(self.credentials, Credentials::Anonymous)
    }

    /// The URL of a path below `/v2/`.
    pub fn url(&self, path: &str) -> Url {
        self.base.join(path).expect("names of repositories and digests are valid in a URL")
    }

    /// Sends a short request.
    pub async fn send(&self, request: impl FnOnce(&Client) -> RequestBuilder + Send) -> Result<Response, ImageError> {
        self.send_within(request(self.client()), Some(READ_TIMEOUT)).await
    }

    /// Sends a request, follows its redirects, and answers the challenges on the way. `timeout` limits the time until
    /// each answer begins. A request with a streamed body is not repeated, but the next one has a new token.
    ///
    /// # Errors
    /// [`ImageError::Refused`] if the registry says that the token's rights do not suffice.
    #[boxed]
    pub async fn send_within(
        &self,
        request: RequestBuilder,
        timeout: Option<Duration>,
    ) -> Result<Response, ImageError> {
        follow(build(request)?, |request| self.send_to_origin(request, timeout)).await
    }

    pub fn client(&self) -> &Client {
        &self.http.client
    }

    async fn send_to_origin(&self, request: Request, timeout: Option<Duration>) -> Result<Response, ImageError> {
        let url = request.url().clone();
        let result = self.send_and_log_in(request, timeout).await;
        let is_refused = match &result {
            Ok(answer) => answer.status() == StatusCode::UNAUTHORIZED,
            Err(error) => matches!(error, ImageError::Unauthorized(_) | ImageError::Refused(_)),
        };
        if is_refused && !self.is_anonymous() && !is_same_party(&self.base, &url) {
            return Err(errors::login_elsewhere(&self.registry, &url));
        }
        result
    }

    async fn send_and_log_in(&self, request: Request, timeout: Option<Duration>) -> Result<Response, ImageError> {
        let copy = request.try_clone();
        let answer = self.execute(request, timeout).await?;
        let Some(required) = challenge_of(&answer) else { return Ok(answer) };
        self.authorize(answer.url(), required).await?;
        let Some(copy) = copy else { return Ok(answer) };
        let answer = self.execute(copy, timeout).await?;
        match challenge_of(&answer) {
            Some(Challenge::Bearer(Bearer { lacks_rights: true, .. })) => {
                Err(ImageError::Refused(errors::DENIED.into()))
            }
            Some(_) | None => Ok(answer),
        }
    }

    async fn execute(&self, mut request: Request, timeout: Option<Duration>) -> Result<Response, ImageError> {
        let header = self.authorizations.lock().get(&request.url().origin()).cloned();
        if let Some(header) = header {
            request.headers_mut().insert(AUTHORIZATION, header);
        }
        self.http.execute(request, timeout).await
    }

    /// Answers a challenge of the origin of `url`, for the requests that follow.
    #[boxed]
    async fn authorize(&self, url: &Url, required: Challenge) -> Result<(), ImageError> {
        let is_own = is_same_party(&self.base, url);
        let credentials = if is_own { &self.credentials } else { &Credentials::Anonymous };
        let text = match (required, credentials) {
            (Challenge::Basic, Credentials::Basic(username, password)) => {
                use base64::Engine;
                let pair = base64::prelude::BASE64_STANDARD.encode(format!("{username}:{password}"));
                format!("Basic {pair}")
            }
            (Challenge::Basic, Credentials::Bearer(token)) => format!("Bearer {token}"),
            (Challenge::Basic, Credentials::Anonymous) if self.purpose == Purpose::Pull => return Ok(()),
            // Docker's text (distribution, `registry/client/auth/session.go`).
            (Challenge::Basic, Credentials::Anonymous) => {
                return Err(ImageError::Unauthorized("no basic auth credentials".into()));
            }
            (Challenge::Basic, Credentials::Identity(_)) => {
                return Err(ImageError::Unauthorized(format!(
                    "unauthorized: registry {} does not take identity tokens, log in with a password",
                    self.registry
                )));
            }
            (Challenge::Bearer(mut bearer), credentials) => {
                if is_own || bearer.scopes.is_empty() {
                    bearer.scopes.retain(|scope| !self.scopes.contains(scope));
                    bearer.scopes.splice(..0, self.scopes.iter().cloned());
                }
                format!("Bearer {}", access_token(&self.http, &bearer, credentials).await?)
            }
        };
        let mut header = HeaderValue::from_str(&text)
            .map_err(|_| ImageError::Unauthorized("unauthorized: the credentials cannot be sent in a header".into()))?;
        header.set_sensitive(true);
        self.authorizations.lock().insert(url.origin(), header);
        Ok(())
    }

    /// The error for an answer other than the expected one.
    pub async fn refusal(&self, request: &str, answer: Response) -> ImageError {
        let status = answer.status();
        let body = read_answer(answer, MAX_ANSWER).await.unwrap_or_default();
        errors::refused(&self.registry, request, status, &body)
    }
}

fn challenge_of(answer: &Response) -> Option<Challenge> {
    if answer.status() == StatusCode::UNAUTHORIZED { Challenge::of(answer.headers()) } else { None }
}
