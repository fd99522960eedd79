//! Contexts of the docker CLI (`docker context create`), from its folder (docker/cli `cli/context/store`).

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use skep_identity::files::{CertificateFiles, ClientFiles};
use skep_proto::command_line::quote;

/// In a context's description, the addresses of all managers follow this. The docker CLI can set no other free text.
const MANAGERS: &str = "skep managers:";

/// The endpoint that a context names.
#[derive(Debug, PartialEq, Eq)]
pub struct DockerContext {
    pub host: String,
    /// Further managers, which share the certificates.
    pub others: Vec<String>,
    /// `None` where the context has neither certificates nor the wish to skip their check.
    pub tls: Option<ClientFiles>,
}

/// The name that `docker context use` has stored.
pub fn current(config: &Path) -> Option<String> {
    let settings: Value = serde_json::from_slice(&std::fs::read(config.join("config.json")).ok()?).ok()?;
    settings["currentContext"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
}

/// # Errors
/// When the context does not exist, or its file cannot be read.
pub fn read(config: &Path, name: &str) -> anyhow::Result<DockerContext> {
    let id: String = digest(&SHA256, name.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let contexts = config.join("contexts");
    let file = contexts.join("meta").join(&id).join("meta.json");
    ensure!(file.exists(), "context {name:?} not found: `docker context ls` shows those of the docker CLI");
    let text = std::fs::read(&file).with_context(|| format!("reading {}", file.display()))?;
    let content: Value = serde_json::from_slice(&text).with_context(|| format!("{} is not JSON", file.display()))?;
    let endpoint = &content["Endpoints"]["docker"];
    let host = endpoint["Host"].as_str().unwrap_or_default().to_owned();
    let files = contexts.join("tls").join(id).join("docker");
    let existing = |name: &str| -> Option<PathBuf> { Some(files.join(name)).filter(|path| path.exists()) };
    let skips = endpoint["SkipTLSVerify"].as_bool().unwrap_or(false);
    let ca = if skips { None } else { existing("ca.pem") };
    let own = existing("cert.pem").zip(existing("key.pem")).map(|(cert, key)| CertificateFiles { cert, key });
    ensure!(
        ca.is_some() || own.is_none() || skips,
        "context {name:?} has a certificate but no authority to verify the daemon: add ca=FILE to its --docker"
    );
    let tls = (ca.is_some() || skips).then_some(ClientFiles { ca, own });
    let others = other_managers(content["Metadata"]["Description"].as_str().unwrap_or_default(), &host);
    Ok(DockerContext { host, others, tls })
}

/// The command that makes a context of one or more managers.
pub fn create_command(name: &str, hosts: &[String]) -> String {
    let first = format!("host={}", hosts[0]);
    let all = format!("{MANAGERS} {}", hosts.join(" "));
    format!("docker context create {name} --docker {} --description {}", quote(&first), quote(&all))
}

fn other_managers(description: &str, host: &str) -> Vec<String> {
    let listed = description.split_once(MANAGERS).map_or("", |(_, rest)| rest);
    listed.split([' ', ',']).filter(|other| !other.is_empty() && *other != host).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_names_further_managers() {
        assert_eq!(other_managers("Shop; skep managers: ssh://a ssh://b, ssh://c", "ssh://b"), ["ssh://a", "ssh://c"]);
        assert!(other_managers("moved from ssh://a", "ssh://b").is_empty());
    }

    #[test]
    fn a_context_has_a_host_and_certificates() {
        let dir = tempfile::tempdir().unwrap();
        // sha256sum of the name, as the docker CLI does.
        let own = "b71199ebd070b36beab7317920c2c2f1d777df8d05e5527d8458fda57cb17a7a";
        let meta = dir.path().join("contexts/meta").join(own);
        let tls = dir.path().join("contexts/tls").join(own).join("docker");
        std::fs::create_dir_all(&meta).unwrap();
        std::fs::create_dir_all(&tls).unwrap();
        let text =
            r#"{"Name":"remote","Metadata":{},"Endpoints":{"docker":{"Host":"tcp://h:2376","SkipTLSVerify":false}}}"#;
        std::fs::write(meta.join("meta.json"), text).unwrap();
        std::fs::write(tls.join("ca.pem"), "").unwrap();
        let found = read(dir.path(), "remote").unwrap();
        assert_eq!(found.host, "tcp://h:2376");
        assert_eq!(found.tls, Some(ClientFiles { ca: Some(tls.join("ca.pem")), own: None }));
        assert!(read(dir.path(), "other").unwrap_err().to_string().contains("not found"));
    }
}
