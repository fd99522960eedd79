//! Which registry a credential may be sent to.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;

use super::ContainerSpec;
use super::container::RegistryAuth;
use crate::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST, server_host, split_registry};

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

fn canonical(host: &str) -> String {
    let host = host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase();
    if [DEFAULT_REGISTRY_HOST, "registry.hub.docker.com"].contains(&&*host) { DEFAULT_REGISTRY.into() } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;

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
