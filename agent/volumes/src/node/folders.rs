//! The backup targets on this node, as other nodes use them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_proto::model::NodeId;
use skep_proto::model::backup::{STATE_REPOSITORY, ServedFolder};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::Status;

use super::pipe::Pipe;
use super::server::Answer;

/// Calls at a time; each has a thread. Others are refused, and try again.
const CALLS: usize = 64;

#[derive(Clone)]
pub struct Folders {
    served: watch::Sender<Vec<ServedFolder>>,
    calls: Arc<Semaphore>,
}

/// The right to use one repository.
pub struct Access {
    root: PathBuf,
    repository: String,
    _call: OwnedSemaphorePermit,
}

impl Default for Folders {
    fn default() -> Self {
        Self { served: watch::Sender::default(), calls: Arc::new(Semaphore::new(CALLS)) }
    }
}

impl Folders {
    pub fn set(&self, folders: &[ServedFolder]) {
        self.served.send_replace(folders.to_vec());
    }

    /// `request` is `TARGET/REPOSITORY`.
    pub fn admit(&self, request: &str, caller: NodeId) -> Option<Access> {
        let (target, repository) = request.split_once('/')?;
        let served = self.served.borrow();
        let folder = served.iter().find(|folder| folder.target == target)?;
        let mut clients = folder.clients.iter().filter(|client| client.node == caller);
        clients.find(|client| client.repository.is_empty() || client.repository == repository)?;
        let call = Arc::clone(&self.calls).try_acquire_owned().ok()?;
        Some(Access { root: folder.path.clone().into(), repository: repository.to_owned(), _call: call })
    }
}

/// Refuses a folder that lacks the repository which adding the target has created. Backups would otherwise go to the disk
/// below a mount point.
///
/// # Errors
/// A text for the user.
pub async fn check_present(root: &Path, repository: &str) -> Result<(), String> {
    let mark = root.join(STATE_REPOSITORY).join("config");
    match repository == STATE_REPOSITORY || tokio::fs::try_exists(&mark).await.unwrap_or(true) {
        true => Ok(()),
        false => Err(format!("{} is missing: mount the target's disk, or add the target again", mark.display())),
    }
}

impl Access {
    pub async fn check(&self) -> Result<(), Status> {
        check_present(&self.root, &self.repository).await.map_err(Status::failed_precondition)
    }

    pub fn serve(&self, pipe: &mut Pipe<Answer>) -> Result<(), Status> {
        let served = skep_backup::serve(&self.root, &|repository| repository == self.repository, pipe);
        served.map_err(|error| Status::unavailable(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::backup::FolderClient;

    use super::*;

    #[test]
    fn a_node_reaches_only_the_repository_of_its_order() {
        let client = |node, repository: &str| FolderClient { node: NodeId(node), repository: repository.into() };
        let folders = Folders::default();
        let clients = vec![client(1, ""), client(2, "volumes/db")];
        folders.set(&[ServedFolder { target: "near".into(), path: "/srv".into(), clients }]);
        let admits = |request, node| folders.admit(request, NodeId(node)).is_some();
        assert!(admits("near/cluster", 1) && admits("near/volumes/db", 2));
        assert!(
            !admits("near/cluster", 2)
                && !admits("near/", 2)
                && !admits("near/volumes/db", 3)
                && !admits("far/cluster", 1)
        );
    }
}
