//! `skep kubeconfig`: access for kubectl and Helm.

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use http::Method;
use serde_json::{Value, json};
use skep_proto::model::kube::access::{Access, AccessRequest};
use skep_proto::model::role::Role;
use skep_proto::units::parse_typed_duration;

use crate::client::{Client, user};

/// Print a kubeconfig for kubectl and Helm, and turn the Kubernetes API on
///
/// skep kubeconfig > ~/.kube/config
///
/// The file contains its own token, so protect it like a private key. `skep token ls` lists the token, and `skep token
/// rm` revokes it at once.
#[derive(Debug, Args)]
pub struct KubeconfigFlags {
    /// Role of the kubeconfig's user: admin, operator or viewer
    #[arg(long, default_value = "admin")]
    role: Role,
    /// How long it is valid: 90m, 24h, 720h
    #[arg(long, default_value = "24h")]
    ttl: String,
    /// Name of the user, part of the token's name [default: yours]
    #[arg(long)]
    user: Option<String>,
    /// Limit access to this namespace, through a new service account in it
    #[arg(long, short)]
    namespace: Option<String>,
    /// Turn the Kubernetes API off instead, on all managers; the objects that it created are kept
    #[arg(long, conflicts_with_all = ["role", "ttl", "user", "namespace"])]
    off: bool,
}

/// # Errors
/// When this node is no manager, or the API cannot listen.
pub async fn run(flags: KubeconfigFlags, client: &Client) -> anyhow::Result<()> {
    if flags.off {
        client.call(Method::DELETE, "/skep/kubeconfig", None).await?;
        return Ok(());
    }
    let ttl = parse_typed_duration(&flags.ttl).with_context(|| format!("--ttl {}: write 90m or 24h", flags.ttl))?;
    ensure!(ttl.as_secs() >= 60, "--ttl {}: a minute at least", flags.ttl);
    let user = flags.user.unwrap_or_else(user);
    let request =
        AccessRequest { role: flags.role, user: user.clone(), ttl: ttl.as_secs(), namespace: flags.namespace };
    let answer = client.post("/skep/kubeconfig", &request).await?;
    let access: Access = serde_json::from_slice(&answer).context("the daemon's answer has an unexpected form")?;
    ensure!(
        access.namespace == request.namespace,
        "--namespace needs a later release on this manager; remove the token that it has made: skep token rm {}",
        access.name
    );
    if let Some(namespace) = &access.namespace {
        eprintln!("To end this access: kubectl delete serviceaccount {} -n {namespace}", access.name);
    }
    if let Some(warning) = &access.warning {
        eprintln!("warning: {warning}");
    }
    print!("{}", text(&access, &user));
    Ok(())
}

/// The file as JSON, which is YAML, too. kubectl does not try several servers by itself, so each has a context.
fn text(access: &Access, user: &str) -> String {
    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let cluster = |(name, server): &(String, String)| {
        json!({"name": name, "cluster": {"server": server, "tls-server-name": access.server_name,
            "certificate-authority-data": encode(&access.roots)}})
    };
    let context = |(name, _): &(String, String)| {
        let mut context = json!({"cluster": name, "user": user});
        if let Some(namespace) = &access.namespace {
            context["namespace"] = json!(namespace);
        }
        json!({"name": name, "context": context})
    };
    let file = json!({
        "apiVersion": "v1", "kind": "Config",
        "clusters": access.servers.iter().map(cluster).collect::<Vec<Value>>(),
        "contexts": access.servers.iter().map(context).collect::<Vec<Value>>(),
        "current-context": access.servers.first().map(|(name, _)| name),
        "users": [{"name": user, "user": {"token": access.token}}],
    });
    format!("{file:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_manager_has_a_context() {
        let servers = ["m1", "m2"].map(|name| (name.to_owned(), format!("https://{name}:6443")));
        let access = Access {
            namespace: None,
            warning: None,
            name: "n".into(),
            token: "t".into(),
            roots: "r".into(),
            servers: servers.to_vec(),
            server_name: "s".into(),
        };
        let file: Value = serde_json::from_str(&text(&access, "ann")).unwrap();
        assert_eq!(
            (&file["current-context"], &file["contexts"][1]["context"]["cluster"]),
            (&json!("m1"), &json!("m2"))
        );
        assert_eq!(file["users"][0]["user"]["token"], "t");
    }
}
