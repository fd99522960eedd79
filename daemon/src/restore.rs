//! `skep cluster restore`: creates the files of a manager from a backup. It is the only manager of a cluster with the
//! same ids, root certificate, keys and tokens.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Context;
use skep_backup::{Job, Outcome, Progress, Repository, Storage};
use skep_identity::Disk;
use skep_identity::recovery::RecoveryPassword;
use skep_manager::force_new_cluster::Backup;
use skep_manager::{Config, ca};
use skep_proto::model::backup::{NewTarget, STATE_REPOSITORY};
use skep_proto::model::repository::{Bucket, Catalog};
use skep_volumes::node::repository::{JobError, STATE_FILE, scratch};

use super::node::now;
use super::swarm::addresses;
use super::swarm::saved::SavedMembership;

pub struct RestoreTarget {
    pub root: PathBuf,
    /// Address at which other nodes will reach the manager.
    pub advertise: SocketAddr,
}

/// The backups of a cluster's state in a target, as a machine without a cluster reads them.
pub struct StateRepository(Repository);

impl StateRepository {
    /// The URL of `target` is that of a bucket, or a path on this machine.
    ///
    /// # Errors
    /// When the URL, the keys or the password are malformed.
    pub fn open(target: &NewTarget, password: &str) -> anyhow::Result<Self> {
        let key = password.parse::<RecoveryPassword>()?.key(STATE_REPOSITORY);
        let storage = if target.url.contains("://") {
            anyhow::ensure!(
                !target.url.starts_with("node://"),
                "copy the node's folder to this machine, and give its path"
            );
            let mut bucket = Bucket::parse(&target.url, &target.endpoint, &target.region)?;
            bucket
                .set_keys(target.keys.0.as_bytes())
                .map_err(|why| anyhow::anyhow!("{why}: give them with --keys-file"))?;
            Storage::S3(Bucket { certificates: target.certificates.clone(), ..bucket })
        } else {
            Storage::Folder(target.url.clone().into())
        };
        Ok(Self(Repository { storage, path: STATE_REPOSITORY.into(), key }))
    }

    /// Oldest first.
    ///
    /// # Errors
    /// When the target cannot be read, or the password is of another one.
    pub async fn list(&self) -> anyhow::Result<Catalog> {
        let Outcome::Listed(backups) = self.run(Job::List { latest: String::new() }).await? else {
            return Err(JobError::Unexpected.into());
        };
        Ok(backups)
    }

    /// The state in a backup.
    ///
    /// # Errors
    /// When it cannot be read.
    pub async fn read(&self, backup: &str) -> anyhow::Result<Vec<u8>> {
        let dir = scratch().map_err(JobError::Scratch)?;
        let into = dir.path().join("backup");
        self.run(Job::Restore { backup: backup.to_owned(), into: into.clone() }).await?;
        let file = into.join(STATE_FILE);
        anyhow::ensure!(file.symlink_metadata().is_ok_and(|found| found.is_file()), "the backup contains no state");
        std::fs::read(file).context("reading the restored state")
    }

    async fn run(&self, job: Job) -> anyhow::Result<Outcome> {
        let repository = self.0.clone();
        Ok(skep_io::task::spawn_blocking(move || skep_backup::run(&repository, &job, &Progress::default())).await??)
    }
}

/// Creates the files. Returns a message for the operator.
///
/// # Errors
/// When the backup is damaged, or the root belongs to a node already.
pub async fn run(state: &[u8], target: RestoreTarget) -> anyhow::Result<String> {
    let RestoreTarget { root, advertise } = target;
    let backup = Backup::read(state).context("the backup's state cannot be read")?;
    for used in ["raft", "ca/node.pem", "state/swarm.json"] {
        anyhow::ensure!(!root.join(used).exists(), "{} belongs to a node already: choose another root", root.display());
    }
    std::fs::create_dir_all(root.join("state")).with_context(|| format!("creating {}", root.display()))?;
    let cluster = backup.cluster();
    let at = now();
    let credentials = ca::manager_credentials(cluster, None, at, &mut rand::make_rng::<rand::rngs::StdRng>())?;
    let identity = credentials.identity;
    let unlock = cluster.unlock.as_ref().and_then(|unlock| unlock.key.parse().ok());
    let locked =
        if unlock.is_some() { " It is locked: `skep swarm unlock` with the cluster's unlock key." } else { "" };
    let raft_id = 1;
    let dir = root.join("raft");
    let config = Config { node: identity.node, cluster: identity.cluster, raft_id, dir, advertise, unlock };
    let dropped = backup.write(&config, at).await?;
    Disk::new(root.join("ca")).save(&credentials)?;
    let any = addresses::listen_for(SocketAddr::from(([0, 0, 0, 0], advertise.port())), advertise.ip());
    // Last, because this file makes the root belong to a node.
    SavedMembership::new(any, advertise, advertise.ip(), Some(raft_id), vec![advertise]).save(&root)?;
    let names: Vec<String> = dropped.iter().map(|(node, name)| format!("{name} ({node})")).collect();
    Ok(format!(
        "Restored cluster {} with node {} as its only manager.{locked}\nFormer managers, which have to leave with --force and join again: {}.{}",
        identity.cluster,
        identity.node,
        if names.is_empty() { "none".to_owned() } else { names.join(", ") },
        order_of_starts(names.len())
    ))
}

fn order_of_starts(former_managers: usize) -> String {
    let managers = if former_managers > 1 {
        "\nUntil then, do not start two of them: they would continue as the old cluster."
    } else {
        ""
    };
    format!("{managers}\nIf a volume has failed over since the backup, start its new node before its former one.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_former_managers_must_not_start_together() {
        assert_eq!([1, 2].map(|former| order_of_starts(former).contains("not start two")), [false, true]);
    }
}
