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

    /// The credentials for an image of the service with these labels: its stack's, its `own`, or the cluster's.
    pub fn for_image(&self, labels: &Labels, image: &str, own: Option<RegistryAuth>) -> Option<RegistryAuth> {
        let registry = canonical(split_registry(image).0);
        let of = |stack: &str| self.logins.iter().find(|login| login.stack == stack && login.registry == registry);
        let of_stack = labels.get(STACK_LABEL).filter(|stack| !stack.is_empty()).and_then(|stack| of(stack));
        of_stack.map(Login::auth).or(own).or_else(|| of("").map(Login::auth))
    }
}

impl Login {
    /// As in the header `X-Registry-Auth`.
    pub fn auth(&self) -> RegistryAuth {
        let Self { registry, user, password, .. } = self;
        let json = serde_json::json!({"username": user, "password": password.0, "serveraddress": registry});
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
    /// Not every client sends it.
    fn server(&self) -> Option<String> {
        let standard = self.0.trim_end_matches('=').replace('-', "+").replace('_', "/");
        let json: serde_json::Value = serde_json::from_slice(&BASE64_STANDARD_NO_PAD.decode(standard).ok()?).ok()?;
        let (_, server) = json.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case("serveraddress"))?;
        server.as_str().filter(|server| !server.is_empty()).map(str::to_owned)
    }
}

/// One name for each registry.
pub fn canonical(host: &str) -> String {
    let host = host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase();
    if [DEFAULT_REGISTRY_HOST, "registry.hub.docker.com"].contains(&&*host) { DEFAULT_REGISTRY.into() } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_has_its_own_login_or_that_of_the_cluster() {
        let login = |stack: &str, registry: &str| Login {
            stack: stack.into(),
            registry: registry.into(),
            user: format!("of {stack}"),
            ..Login::default()
        };
        let logins =
            Logins { logins: vec![login("", "a.test"), login("shop", "a.test"), login("shop", DEFAULT_REGISTRY)] };
        let labels = |stack: &str| Labels::from([(STACK_LABEL.to_owned(), stack.to_owned())]);
        let of = |stack, image| logins.for_image(&labels(stack), image, None);
        let [cluster, shop, hub] = [0, 1, 2].map(|at| Some(logins.logins[at].auth()));
        let own = Some(RegistryAuth("own".into()));
        let with_own = ["blog", "shop"].map(|stack| logins.for_image(&labels(stack), "a.test/x", own.clone()));
        assert_eq!(with_own, [own, shop.clone()]);
        assert_eq!([of("blog", "A.test:443/x"), of("shop", "a.test/x"), of("shop", "x")], [cluster, shop, hub]);
        assert_eq!([of("blog", "x"), of("shop", "b.test/x")], [None, None]);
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
