//! `--secret` and `--config` of services: `NAME`, or `source=…,target=…,uid=…,gid=…,mode=…`.

use anyhow::{Context, bail};
use clap::Args;
use skep_docker_json::types::service::{ConfigReference, ContainerSpec, FileTarget, SecretReference};
use skep_docker_json::types::swarm::File;

use super::file::Kind;
use super::filters;
use crate::client::Client;

/// A parsed flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileReference {
    /// Name of the secret or config.
    pub source: String,
    /// Path in the container.
    pub target: String,
    uid: String,
    gid: String,
    mode: u32,
}

/// Parses one flag.
///
/// # Errors
/// When a key is unknown, or a value is invalid.
pub fn parse(kind: Kind, flag: &str) -> anyhow::Result<FileReference> {
    let word = kind.word();
    let mut read =
        FileReference { source: String::new(), target: String::new(), uid: "0".into(), gid: "0".into(), mode: 0o444 };
    for part in flag.split(',') {
        let Some((key, value)) = part.split_once('=') else {
            if flag == part {
                read.source = flag.to_owned();
                continue;
            }
            bail!("--{word} {flag}: write KEY=VALUE, not {part:?}");
        };
        match key.trim() {
            "source" | "src" => read.source = value.to_owned(),
            "target" => read.target = value.to_owned(),
            "uid" => read.uid = value.to_owned(),
            "gid" => read.gid = value.to_owned(),
            "mode" => {
                let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                read.mode = mode.with_context(|| format!("--{word} {flag}: a mode is octal, like 0440"))?;
            }
            other => bail!("--{word} {flag}: unknown key {other:?}: use source, target, uid, gid or mode"),
        }
    }
    if read.source.is_empty() {
        bail!("--{word} {flag}: a source is required");
    }
    if read.target.is_empty() {
        read.target = match kind {
            Kind::Secret => read.source.clone(),
            Kind::Config => format!("/{}", read.source),
        };
    }
    Ok(read)
}

struct Resolved {
    id: String,
    name: String,
    file: FileTarget,
}

/// The id, name and target of each flag's secret or config.
///
/// # Errors
/// As [`parse`], and when the cluster has no secret or config of that name.
async fn resolve(kind: Kind, flags: &[String], client: &Client) -> anyhow::Result<Vec<Resolved>> {
    if flags.is_empty() {
        return Ok(Vec::new());
    }
    let wanted = flags.iter().map(|flag| parse(kind, flag)).collect::<anyhow::Result<Vec<_>>>()?;
    let names: Vec<String> = wanted.iter().map(|reference| reference.source.clone()).collect();
    let found: Vec<File> = client.get(&format!("{}?filters={}", kind.path(), filters(&[("name", &names)]))).await?;
    let resolve = |FileReference { source, target, uid, gid, mode }| {
        let known = found.iter().find(|file| file.spec.name == source);
        let known = known.with_context(|| format!("{} not found: {source}", kind.word()))?;
        Ok(Resolved { id: known.id.clone(), name: source, file: FileTarget { name: target, uid, gid, mode } })
    };
    wanted.into_iter().map(resolve).collect()
}

/// Flags of `service create`.
#[derive(Debug, Default, Args)]
pub struct CreateFiles {
    /// Secret for the tasks, NAME or source=…,target=…,uid=…,gid=…,mode=…; may be repeated
    #[arg(long)]
    secret: Vec<String>,
    /// Config for the tasks, NAME or source=…,target=…,uid=…,gid=…,mode=…; may be repeated
    #[arg(long)]
    config: Vec<String>,
}

/// Flags of `service update`.
#[derive(Debug, Default, Args)]
pub struct UpdateFiles {
    /// Add or change a secret; may be repeated
    #[arg(long)]
    secret_add: Vec<String>,
    /// Remove a secret; may be repeated
    #[arg(long)]
    secret_rm: Vec<String>,
    /// Add or change a config; may be repeated
    #[arg(long)]
    config_add: Vec<String>,
    /// Remove a config; may be repeated
    #[arg(long)]
    config_rm: Vec<String>,
}

impl CreateFiles {
    /// Adds the references to a spec.
    ///
    /// # Errors
    /// When a flag is invalid, or names what the cluster does not have.
    pub async fn apply(&self, container: &mut ContainerSpec, client: &Client) -> anyhow::Result<()> {
        let secret_add = self.secret.clone();
        let config_add = self.config.clone();
        UpdateFiles { secret_add, config_add, ..UpdateFiles::default() }.apply(container, client).await
    }
}

impl UpdateFiles {
    /// Changes the references of a spec.
    ///
    /// # Errors
    /// When a flag is invalid, or names what the cluster does not have.
    pub async fn apply(&self, container: &mut ContainerSpec, client: &Client) -> anyhow::Result<()> {
        let is_at = |known: Option<&FileTarget>, new: &FileTarget| known.is_some_and(|known| known.name == new.name);
        container.secrets.retain(|known| !self.secret_rm.contains(&known.name));
        for Resolved { id, name, file } in resolve(Kind::Secret, &self.secret_add, client).await? {
            container.secrets.retain(|known| !(known.name == name && is_at(known.file.as_ref(), &file)));
            container.secrets.push(SecretReference { file: Some(file), id, name });
        }
        container.configs.retain(|known| !self.config_rm.contains(&known.name));
        for Resolved { id, name, file } in resolve(Kind::Config, &self.config_add, client).await? {
            container.configs.retain(|known| !(known.name == name && is_at(known.file.as_ref(), &file)));
            container.configs.push(ConfigReference { file: Some(file), id, name });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_alone_has_dockers_defaults_and_keys_override_them() {
        let parsed = |kind, flag| parse(kind, flag).unwrap();
        let of = |source: &str, target: &str, uid: &str, gid: &str, mode| FileReference {
            source: source.into(),
            target: target.into(),
            uid: uid.into(),
            gid: gid.into(),
            mode,
        };
        assert_eq!(parsed(Kind::Secret, "key"), of("key", "key", "0", "0", 0o444));
        assert_eq!(parsed(Kind::Config, "conf"), of("conf", "/conf", "0", "0", 0o444));
        let long = parsed(Kind::Secret, "source=key,target=/a,uid=1,gid=2,mode=0400");
        assert_eq!(long, of("key", "/a", "1", "2", 0o400));
        for bad in ["source=key,colour=red", "target=x", "key,target=x", "source=key,mode=9"] {
            assert!(parse(Kind::Secret, bad).is_err(), "{bad}");
        }
    }
}
