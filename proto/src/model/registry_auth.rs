//! Which registry a credential may be sent to, and the logins that the cluster stores.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE};
use serde::{Deserialize, Serialize};

use super::container::RegistryAuth;
use super::document::{Document, Kind, Stored};
use super::repository::Confidential;
use super::{ContainerSpec, Labels};
use crate::labels::STACK_LABEL;
use crate::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST, server_host, split_registry};

/// They are added to a spec when it is sent to a node, so a new password changes no service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logins {
    pub logins: Vec<Login>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Empty for the whole cluster.
    pub stack: String,
    /// See [`canonical`].
    pub registry: String,
    pub user: String,
    pub password: Confidential,
    /// The NAME of the program `docker-credential-NAME` that renews user and password; empty for a fixed password.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub helper: String,
    /// Why the last renewal has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
}

impl Stored for Logins {
    const KIND: Kind = Kind::Logins;
}

impl Logins {
    pub const NAME: &str = "registries";

    pub fn path() -> String {
        Self::KIND.path("", Self::NAME)
    }

    /// None while the document is missing or cannot be read.
    pub fn of(document: Option<&Document>) -> Self {
        document.and_then(|document| document.read().ok()).unwrap_or_default()
    }

    /// The credentials for an image of the service with these labels: see [`Self::for_registry`].
    pub fn for_image(&self, labels: &Labels, image: &str, own: Option<RegistryAuth>) -> Option<RegistryAuth> {
        self.for_registry(labels.get(STACK_LABEL).map_or("", String::as_str), split_registry(image).0, own)
    }

    /// All credentials for a pull, lookup or build, as [`RegistryAuth::candidates`]: the stack's login, the client's
    /// `own`, the cluster's login.
    pub fn for_registry(&self, stack: &str, registry: &str, own: Option<RegistryAuth>) -> Option<RegistryAuth> {
        let registry = canonical(registry);
        let of = |stack: &str| self.logins.iter().find(|login| login.stack == stack && login.registry == registry);
        let of_stack = if stack.is_empty() { None } else { of(stack) };
        let of_cluster = of("");
        if of_stack.is_none() && of_cluster.is_none() {
            return own;
        }
        let all = [
            of_stack.map(|login| (login.auth(), format!("the login of the stack {stack}"))),
            own.map(|auth| (auth, "the credentials that a client sent".to_owned())),
            of_cluster.map(|login| (login.auth(), "the login of the cluster".to_owned())),
        ];
        let named =
            |(auth, origin): (RegistryAuth, String)| Some(Chain { origin, others: Vec::new(), ..auth.chain()? });
        let mut all = all.into_iter().flatten().filter_map(named);
        let first = all.next()?;
        Some(Chain { others: all.collect(), ..first }.auth())
    }
}

/// The JSON of `X-Registry-Auth`, with skep's additions.
#[derive(Serialize, Deserialize)]
struct Chain {
    #[serde(flatten)]
    fields: serde_json::Map<String, serde_json::Value>,
    #[serde(default, rename = "skeporigin", skip_serializing_if = "String::is_empty")]
    origin: String,
    #[serde(default, rename = "skepothers", skip_serializing_if = "Vec::is_empty")]
    others: Vec<Chain>,
}

impl Chain {
    fn auth(&self) -> RegistryAuth {
        RegistryAuth(BASE64_URL_SAFE.encode(serde_json::json!(self).to_string()))
    }
}

impl Login {
    /// The user of a login whose password is an identity token (docker/docker-credential-helpers, "Development").
    pub const TOKEN_USER: &str = "<token>";

    /// As in the header `X-Registry-Auth`.
    pub fn auth(&self) -> RegistryAuth {
        let Self { registry, user, password, .. } = self;
        let json = match user.as_str() {
            Self::TOKEN_USER => serde_json::json!({"identitytoken": password.0, "serveraddress": registry}),
            _ => serde_json::json!({"username": user, "password": password.0, "serveraddress": registry}),
        };
        RegistryAuth(BASE64_URL_SAFE.encode(json.to_string()))
    }
}

impl ContainerSpec {
    /// Its credentials, if they are for the registry of `image`: that of its own image, and the one that they name.
    pub fn auth_for(&self, image: &str) -> Option<RegistryAuth> {
        let wanted = canonical(split_registry(image).0);
        let is_named = |auth: &RegistryAuth| auth.server().is_none_or(|named| canonical(server_host(&named)) == wanted);
        self.registry_auth.clone().filter(|auth| canonical(split_registry(&self.image).0) == wanted && is_named(auth))
    }
}

impl RegistryAuth {
    /// The credentials to try in turn, each with its origin for messages. That is empty for a client's plain header.
    pub fn candidates(&self) -> Vec<(Self, String)> {
        let Some(mut first) = self.chain() else { return vec![(self.clone(), String::new())] };
        // A client can write the list too.
        let others = std::mem::take(&mut first.others).into_iter().take(2);
        std::iter::once(first).chain(others).map(|one| (one.auth(), one.origin)).collect()
    }

    fn chain(&self) -> Option<Chain> {
        let standard = self.0.trim_end_matches('=').replace('-', "+").replace('_', "/");
        serde_json::from_slice(&BASE64_STANDARD_NO_PAD.decode(standard).ok()?).ok()
    }

    /// Not every client sends it.
    fn server(&self) -> Option<String> {
        let (_, server) =
            self.chain()?.fields.into_iter().find(|(key, _)| key.eq_ignore_ascii_case("serveraddress"))?;
        server.as_str().filter(|server| !server.is_empty()).map(str::to_owned)
    }
}

/// One name for each registry.
pub fn canonical(host: &str) -> String {
    let host = host.trim_suffix(":443").to_ascii_lowercase();
    if [DEFAULT_REGISTRY_HOST, "registry.hub.docker.com"].contains(&&*host) { DEFAULT_REGISTRY.into() } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_of_the_stack_comes_first_and_that_of_the_cluster_last() {
        let login = |stack: &str, registry: &str| Login {
            stack: stack.into(),
            registry: registry.into(),
            user: format!("of {stack}"),
            ..Login::default()
        };
        let logins =
            Logins { logins: vec![login("", "a.test"), login("shop", "a.test"), login("shop", DEFAULT_REGISTRY)] };
        let labels = |stack: &str| Labels::from([(STACK_LABEL.to_owned(), stack.to_owned())]);
        let user = |auth: &RegistryAuth| auth.chain().unwrap().fields["username"].as_str().unwrap().to_owned();
        let users = |stack, image, own| {
            let all = logins.for_image(&labels(stack), image, own).map(|auth| auth.candidates()).unwrap_or_default();
            all.iter().map(|(auth, _)| user(auth)).collect::<Vec<_>>()
        };
        let own = Some(login("client", "a.test").auth());
        assert_eq!(users("shop", "a.test/x", own.clone()), ["of shop", "of client", "of "]);
        assert_eq!(users("blog", "A.test:443/x", own.clone()), ["of client", "of "]);
        assert_eq!(users("shop", "x", None), ["of shop"]);
        assert!(users("blog", "x", None).is_empty() && users("shop", "b.test/x", None).is_empty());
        let whole = logins.for_image(&labels("shop"), "a.test/x", own).unwrap();
        assert_eq!(user(&whole), "of shop");
    }

    #[test]
    fn credentials_go_only_to_their_registry() {
        for (server, own, asked, is_sent) in [
            ("", "a.test/x:1", "a.test/y:2", true),
            ("", "a.test/x:1", "b.test/x:1", false),
            ("", "a.test/x:1", "a.test:5000/x:1", false),
            ("https://index.docker.io/v1/", "shop/web", "docker.io/shop/web", true),
            ("https://A.test:443/v2/", "a.test/x", "a.test/x", true),
            ("a.test", "b.test/x", "b.test/x", false),
        ] {
            let json = serde_json::json!({"username": "u", "password": "p", "serveraddress": server});
            let registry_auth = Some(RegistryAuth(base64::prelude::BASE64_URL_SAFE.encode(json.to_string())));
            let spec = ContainerSpec { image: own.into(), registry_auth, ..ContainerSpec::default() };
            assert_eq!(spec.auth_for(asked).is_some(), is_sent, "{server} {own} {asked}");
        }
    }
}
