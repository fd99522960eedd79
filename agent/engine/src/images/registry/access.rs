//! Requests to a registry, with a client's credentials (distribution, "Token Authentication Specification").

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use skep_io::task::boxed;
use tokio::sync::Mutex;

use super::super::error::ImageError;
use super::auth::{Caller, Challenge, Credentials, access_token, challenge, parse_challenge};
use super::fetch::{DOCUMENT_ATTEMPTS, retrying};
use super::http::{Http, MAX_ANSWER, build, read_answer};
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
    /// `None` for a registry that requires nothing. A token may expire at any time, and is then replaced.
    authorization: Mutex<Option<HeaderValue>>,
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
            authorization: Mutex::default(),
        }
    }

    pub async fn log_in(&self) -> Result<(), ImageError> {
        retrying(DOCUMENT_ATTEMPTS, || async {
            let required = challenge(&self.http, &self.base, self.purpose).await?;
            *self.authorization.lock().await = self.authorize(required).await?;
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

    /// Sends a short request. If the registry asks for it, logs in again and repeats the request.
    pub async fn send(
        &self,
        request: impl Fn(&Client) -> RequestBuilder + Send + Sync,
    ) -> Result<Response, ImageError> {
        self.send_within(READ_TIMEOUT, request).await
    }

    /// As [`Self::send`], for a request that takes the registry longer.
    pub async fn send_within(
        &self,
        timeout: Duration,
        request: impl Fn(&Client) -> RequestBuilder + Send + Sync,
    ) -> Result<Response, ImageError> {
        let answer = self.send_once(request(self.client()), Some(timeout)).await?;
        // A host that the request was redirected to must not name the server that gets the credentials.
        if answer.status() != StatusCode::UNAUTHORIZED || answer.url().origin() != self.base.origin() {
            return Ok(answer);
        }
        self.log_in_again(&answer).await?;
        self.send_once(request(self.client()), Some(timeout)).await
    }

    /// Sends a request whose body cannot be repeated.
    #[boxed]
    pub async fn send_once(&self, request: RequestBuilder, timeout: Option<Duration>) -> Result<Response, ImageError> {
        let mut request = build(request)?;
        let url = request.url().clone();
        // A registry may name another host for uploads, with a pre-signed URL: send it no token.
        if let Some(header) = &*self.authorization.lock().await
            && url.origin() == self.base.origin()
        {
            request.headers_mut().insert(AUTHORIZATION, header.clone());
        }
        self.http.execute(request, timeout).await
    }

    pub fn client(&self) -> &Client {
        &self.http.client
    }

    /// Gets a new token after the answer 401.
    ///
    /// # Errors
    /// [`ImageError::Refused`] if the registry says that the token's rights do not suffice.
    pub async fn log_in_again(&self, answer: &Response) -> Result<(), ImageError> {
        let headers = answer.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let headers: Vec<&str> = headers.collect();
        if headers.iter().any(|header| header.contains("insufficient_scope"))
            && self.authorization.lock().await.is_some()
        {
            return Err(ImageError::Refused(errors::DENIED.into()));
        }
        let required = headers.into_iter().find_map(parse_challenge).unwrap_or(Challenge::Nothing);
        let header = self.authorize(required).await?;
        *self.authorization.lock().await = header;
        Ok(())
    }

    #[boxed]
    async fn authorize(&self, required: Challenge) -> Result<Option<HeaderValue>, ImageError> {
        let text = match (required, &self.credentials) {
            (Challenge::Nothing, _) => return Ok(None),
            (Challenge::Basic, Credentials::Basic(username, password)) => {
                use base64::Engine;
                let pair = base64::prelude::BASE64_STANDARD.encode(format!("{username}:{password}"));
                format!("Basic {pair}")
            }
            (Challenge::Basic, Credentials::Bearer(token)) => format!("Bearer {token}"),
            (Challenge::Basic, Credentials::Anonymous) if self.purpose == Purpose::Pull => return Ok(None),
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
            (Challenge::Bearer { realm, service }, credentials) => {
                let token = access_token(&self.http, &realm, &service, &self.scopes, credentials).await?;
                format!("Bearer {token}")
            }
        };
        let mut header = HeaderValue::from_str(&text)
            .map_err(|_| ImageError::Unauthorized("unauthorized: the credentials cannot be sent in a header".into()))?;
        header.set_sensitive(true);
        Ok(Some(header))
    }

    /// The error for an answer other than the expected one.
    pub async fn refusal(&self, request: &str, answer: Response) -> ImageError {
        let status = answer.status();
        let body = read_answer(answer, MAX_ANSWER).await.unwrap_or_default();
        errors::refused(&self.registry, request, status, &body)
    }
}
