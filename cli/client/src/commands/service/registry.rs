//! Sends services with credentials for the registry of their image.

use bytes::Bytes;
use clap::Args;
use http::Method;
use skep_docker_json::types::service::{ServiceSpec, ServiceUpdated};

use crate::client::{Client, collect, credentials, parse, whole};

/// Flags about the image's registry.
#[derive(Debug, Default, Args)]
pub struct RegistryFlags {
    /// Send the stored credentials for the image's registry to the nodes that pull it
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not look up the image's digest: each node runs what it finds under the tag
    #[arg(long)]
    no_resolve_image: bool,
}

impl RegistryFlags {
    /// Sends the spec of a service, with `--with-registry-auth` also the credentials. `is_new_image`: the user names the
    /// image, which may have the same tag as before.
    ///
    /// # Errors
    /// Unreadable credentials, and errors of the daemon.
    pub async fn post(
        &self,
        client: &Client,
        path: &str,
        spec: &ServiceSpec,
        is_new_image: bool,
    ) -> anyhow::Result<Bytes> {
        let image = spec.task_template.image();
        let auth = if self.with_registry_auth { credentials::header_for(image)? } else { None };
        let headers: Vec<(&str, &str)> = auth.iter().map(|auth| ("X-Registry-Auth", auth.as_str())).collect();
        let resolve = match (self.no_resolve_image, is_new_image) {
            (true, _) => "never",
            (false, true) => "always",
            (false, false) => "",
        };
        let path = format!("{path}{}resolveImage={resolve}", if path.contains('?') { '&' } else { '?' });
        let answer = client.open(Method::POST, &path, &headers, whole(serde_json::to_vec(spec)?)).await?;
        let answer = collect(answer).await?;
        print_warnings(&answer);
        Ok(answer)
    }
}

/// Prints the warnings of an answer to a request that created or changed a service.
fn print_warnings(answer: &[u8]) {
    let answer: ServiceUpdated = parse(answer).unwrap_or_default();
    answer.warnings.iter().flatten().for_each(|warning| eprintln!("warning: {}", warning.trim_end()));
}
