//! Credentials, tokens and login (distribution, "Token Authentication Specification" and "OAuth2 Token Authentication").

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use reqwest::header::CONTENT_TYPE;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use skep_io::task::boxed;
use skep_proto::image_json;
use skep_proto::model::container::RegistryAuth;
use skep_proto::percent::encode;
use skep_proto::reference::DEFAULT_REGISTRY;
use skep_proto::reference::server_host;

use super::super::error::ImageError;
use super::access::Purpose;
use super::challenge::{Bearer, Challenge};
use super::http::{FORM, Http, MAX_ANSWER, read_answer};
use super::redirect::is_same_party;
use super::{Registries, errors};

/// Some clients add padding, others do not.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
const CLIENT_ID: &str = "skep";

/// The client for which a registry is asked.
#[derive(Clone, Default)]
pub struct Caller {
    pub credentials: Credentials,
    /// Empty if unknown.
    pub user_agent: String,
    /// It accepts a registry without verified TLS.
    pub is_insecure: bool,
}

/// The content of `X-Registry-Auth` (Engine API, "Authentication").
#[derive(Clone, Default)]
pub enum Credentials {
    #[default]
    Anonymous,
    /// User name and password.
    Basic(String, String),
    /// A refresh token, to be exchanged for an access token.
    Identity(String),
    Bearer(String),
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct AuthConfig {
    username: Option<String>,
    password: Option<String>,
    /// `base64(username:password)`, as in the client's configuration file.
    auth: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
    /// Added by skep's API, so that it reaches the node that asks the registry.
    useragent: String,
}

/// What the root of a registry's API answers.
pub struct Root {
    /// After all redirects.
    pub url: Url,
    pub challenge: Option<Challenge>,
}

impl Caller {
    /// Parses the value of an `X-Registry-Auth` header: base64url of JSON.
    pub fn parse(auth: Option<&RegistryAuth>) -> Result<Self, ImageError> {
        let invalid =
            || ImageError::Invalid("invalid X-Registry-Auth header: it must be base64url-encoded JSON".into());
        let Some(RegistryAuth(text)) = auth.filter(|auth| !auth.0.trim().is_empty()) else {
            return Ok(Self::default());
        };
        // Some clients use the standard alphabet.
        let text = text.trim().replace('+', "-").replace('/', "_");
        let json = BASE64.decode(text).map_err(|_| invalid())?;
        let config: AuthConfig = serde_json::from_slice(&json).map_err(|_| invalid())?;
        let user_agent = config.useragent.clone();
        Ok(Self { credentials: Credentials::of(config).ok_or_else(invalid)?, user_agent, is_insecure: false })
    }
}

impl Credentials {
    fn of(config: AuthConfig) -> Option<Self> {
        let given = |field: Option<String>| field.filter(|value| !value.is_empty());
        if let Some(token) = given(config.identitytoken) {
            return Some(Self::Identity(token));
        }
        if let Some(token) = given(config.registrytoken) {
            return Some(Self::Bearer(token));
        }
        if let Some(username) = given(config.username) {
            return Some(Self::Basic(username, config.password.unwrap_or_default()));
        }
        let Some(pair) = given(config.auth) else { return Some(Self::Anonymous) };
        let pair = String::from_utf8(BASE64.decode(pair.replace('+', "-").replace('/', "_")).ok()?).ok()?;
        let (username, password) = pair.split_once(':')?;
        Some(Self::Basic(username.to_owned(), password.to_owned()))
    }
}

impl Registries {
    /// Checks a user name and password; returns Docker's status line.
    pub(in super::super) async fn login(
        &self,
        server: &str,
        username: &str,
        password: &str,
        user_agent: &str,
    ) -> Result<String, ImageError> {
        let registry = registry_of(server);
        let caller = Caller { user_agent: user_agent.to_owned(), ..Caller::default() };
        let (http, url) = self.connect(registry, None, &caller).await?;
        let root = ask_root(&http, &url, Purpose::Other).await?;
        match root.challenge {
            None => {}
            Some(_) if !is_same_party(&url, &root.url) => return Err(errors::login_elsewhere(registry, &root.url)),
            Some(Challenge::Basic) => {
                let status =
                    http.send(http.client.get(url.clone()).basic_auth(username, Some(password))).await?.status();
                if status == StatusCode::UNAUTHORIZED || status == StatusCode::FORBIDDEN {
                    return Err(ImageError::Unauthorized(format!(
                        "login attempt to {url} failed with status: {status}"
                    )));
                }
                if !status.is_success() {
                    return Err(ImageError::Registry(format!("login attempt to {url} failed with status: {status}")));
                }
            }
            Some(Challenge::Bearer(Bearer { realm, service, .. })) => {
                let query =
                    [("account", username), ("client_id", CLIENT_ID), ("offline_token", "true"), ("service", &service)];
                let separator = if realm.contains('?') { '&' } else { '?' };
                let url = format!("{realm}{separator}{}", serde_urlencode(&query));
                token_of(&http, http.client.get(url).basic_auth(username, Some(password)), &realm).await?;
            }
        }
        Ok("Login Succeeded".into())
    }
}

/// Requests an access token from a registry's token server.
pub(super) async fn access_token(
    http: &Http,
    wanted: &Bearer,
    credentials: &Credentials,
) -> Result<String, ImageError> {
    let Bearer { realm, service, scopes, .. } = wanted;
    let login = match credentials {
        Credentials::Bearer(token) => return Ok(token.clone()),
        Credentials::Identity(token) => {
            let form = [
                ("grant_type", "refresh_token"),
                ("service", service),
                ("client_id", CLIENT_ID),
                ("scope", &scopes.join(" ")),
                ("refresh_token", token),
            ];
            let request = http.client.post(realm).header(CONTENT_TYPE, FORM);
            return token_of(http, request.body(serde_urlencode(&form)), realm).await;
        }
        Credentials::Basic(username, password) => Some((username, password)),
        Credentials::Anonymous => None,
    };
    let mut query = vec![("service", service.as_str())];
    query.extend(scopes.iter().map(|scope| ("scope", scope.as_str())));
    let separator = if realm.contains('?') { '&' } else { '?' };
    let request = http.client.get(format!("{realm}{separator}{}", serde_urlencode(&query)));
    let request = match login {
        Some((username, password)) => request.basic_auth(username, Some(password)),
        None => request,
    };
    token_of(http, request, realm).await
}

/// Asks the root of a registry's API how it authenticates.
pub(super) async fn ask_root(http: &Http, base: &Url, purpose: Purpose) -> Result<Root, ImageError> {
    let answer = http.send(http.client.get(base.clone())).await?;
    let status = answer.status();
    let registry = base.authority();
    let url = answer.url().clone();
    match (status, Challenge::of(answer.headers())) {
        (StatusCode::UNAUTHORIZED, challenge @ Some(_)) => Ok(Root { url, challenge }),
        // The request for a manifest reports what is wrong.
        _ if status.is_success() || purpose == Purpose::Pull => Ok(Root { url, challenge: None }),
        (StatusCode::UNAUTHORIZED, None) => {
            Err(ImageError::Registry(format!("registry {registry} requires an unsupported kind of authentication")))
        }
        _ => Err(ImageError::Registry(format!("registry {registry} answered {base} with {status}"))),
    }
}

#[boxed]
async fn token_of(http: &Http, request: reqwest::RequestBuilder, realm: &str) -> Result<String, ImageError> {
    #[derive(Deserialize)]
    struct Answer {
        token: Option<String>,
        access_token: Option<String>,
    }
    let answer = http.send(request).await?;
    let status = answer.status();
    let body = read_answer(answer, MAX_ANSWER).await?;
    if !status.is_success() {
        return Err(errors::of_token_server(realm, status, &body));
    }
    let answer = image_json::read::<Answer>(&body).ok();
    let token = answer
        .into_iter()
        .flat_map(|answer| [answer.token, answer.access_token])
        .flatten()
        .find(|token| !token.is_empty());
    token.ok_or_else(|| {
        ImageError::Registry(format!("{realm}: authorization server did not include a token in the response"))
    })
}

/// Encodes as `application/x-www-form-urlencoded`.
pub(super) fn serde_urlencode(pairs: &[(&str, &str)]) -> String {
    pairs.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect::<Vec<_>>().join("&")
}

/// The registry for a client's server address, like `https://index.docker.io/v1/` or `127.0.0.1:5000`.
fn registry_of(server: &str) -> &str {
    Some(server_host(server)).filter(|host| !host.is_empty()).unwrap_or(DEFAULT_REGISTRY)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<String, String> {
        let header = base64::engine::general_purpose::URL_SAFE.encode(json);
        match Caller::parse(Some(&RegistryAuth(header))).map(|caller| caller.credentials) {
            Ok(Credentials::Anonymous) => Ok("anonymous".into()),
            Ok(Credentials::Basic(name, password)) => Ok(format!("basic {name} {password}")),
            Ok(Credentials::Identity(token)) => Ok(format!("identity {token}")),
            Ok(Credentials::Bearer(token)) => Ok(format!("bearer {token}")),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn credentials_are_parsed_in_every_form_that_clients_send() {
        assert_eq!(parse("{}"), Ok("anonymous".into()));
        assert_eq!(parse(r#"{"username":"u","password":"p:?~"}"#), Ok("basic u p:?~".into()));
        assert_eq!(parse(r#"{"auth":"dTpwOng="}"#), Ok("basic u p:x".into()));
        assert_eq!(parse(r#"{"username":"u","identitytoken":"t"}"#), Ok("identity t".into()));
        assert_eq!(parse(r#"{"registrytoken":"t"}"#), Ok("bearer t".into()));
        assert!(parse("[]").is_ok_and(|a| a == "anonymous") || parse("[]").is_err());
        assert!(parse("nonsense").is_err());
    }

    #[test]
    fn a_server_address_is_converted_to_a_registry() {
        assert_eq!(registry_of("https://index.docker.io/v1/"), DEFAULT_REGISTRY);
        assert_eq!(registry_of(""), DEFAULT_REGISTRY);
        assert_eq!(registry_of("http://127.0.0.1:5000"), "127.0.0.1:5000");
    }
}
