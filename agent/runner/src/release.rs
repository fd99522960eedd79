//! What a container no longer needs after its end, and after its removal.

use std::collections::BTreeSet;

use skep_engine::containers::ContainerError;
use skep_engine::images::Images;
use skep_io::task::boxed;
use skep_proto::chain;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::Container;

use super::mounts::{anonymous, inherited, remove_anonymous};
use super::network::SandboxError;
use super::{Lease, Owner, RunError, Runner, is_live};

/// What is held for a container that a daemon finds at its start.
pub(super) fn lease_of(images: &Images, container: &Container) -> Lease {
    let id = container.config.id;
    let image = images.hold(&container.image_id);
    if let Err(error) = &image {
        tracing::warn!(container.id = %id, image = %container.image_id, error = %chain(error),
            "the image of a container cannot be held");
    }
    let volumes = if container.config.auto_remove { removable(container) } else { Vec::new() };
    let layers = image.is_err().then(|| images.hold_folders(&container.overlay.layers));
    Lease { _image: image.ok(), _layers: layers, used: volumes_of(container).map(str::to_owned).collect(), volumes }
}

impl Runner {
    /// Deletes the sandbox of an owner whose containers have ended, and unmounts those of their volumes that no other
    /// container uses. Ports and addresses are free when this returns.
    pub async fn release(&self, owner: Owner, ended: &[Container]) -> Result<(), SandboxError> {
        let deleted = self.network.delete_sandbox(owner).await;
        self.unmount_unused(ended.iter().flat_map(volumes_of).collect()).await;
        deleted
    }

    /// After the removal of a container: releases its image, and removes the anonymous volumes that go with it.
    pub async fn forget(&self, id: ContainerId) {
        let Some(Lease { used, mut volumes, _image, _layers }) = self.leases().remove(&id) else { return };
        volumes.retain(|volume| self.users_of_volume(volume).is_empty());
        remove_anonymous(&self.volumes, volumes).await;
        self.unmount_unused(used.iter().map(String::as_str).collect()).await;
    }

    /// [`Self::forget`] will remove the anonymous volumes of the container.
    pub fn remove_volumes_with(&self, container: &Container) {
        let id = container.config.id;
        self.leases().entry(id).or_default().volumes = removable(container);
    }

    /// [`Self::forget`] will keep the anonymous volumes of the container.
    pub fn keep_volumes_of(&self, id: ContainerId) {
        if let Some(lease) = self.leases().get_mut(&id) {
            lease.volumes.clear();
        }
    }

    /// Removes a container by force, with its anonymous volumes. One that does not exist is no error.
    pub async fn remove(&self, container: &Container) -> Result<(), ContainerError> {
        let id = container.config.id;
        self.remove_volumes_with(container);
        match self.containers.remove(id, true).await {
            Ok(()) | Err(ContainerError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        self.forget(id).await;
        Ok(())
    }

    /// Removes a container that was never started, so that it can be created again. Its volumes stay mounted, since one
    /// in memory would lose what other containers have written. The result holds its image.
    pub async fn remove_to_replace(&self, id: ContainerId) -> Result<impl Send + use<>, RunError> {
        let lease = self.leases().remove(&id);
        self.containers.remove(id, false).await?;
        Ok(lease)
    }

    /// Removed containers that [`Self::forget`] was not called for yet.
    pub fn removed_with_lease(&self) -> Vec<ContainerId> {
        let leased: Vec<ContainerId> = self.leases().keys().copied().collect();
        leased.into_iter().filter(|id| !self.containers.exists(*id)).collect()
    }

    /// Ids of the containers that have the volume, whether they run or not.
    pub fn users_of_volume(&self, name: &str) -> Vec<String> {
        self.containers.with_volume(name).iter().map(|container| container.config.id.to_string()).collect()
    }

    #[boxed]
    async fn unmount_unused(&self, volumes: BTreeSet<&str>) {
        for name in volumes {
            // Not while a container that uses it is being started.
            let _lock = self.volume_locks.lock(name.to_owned()).await;
            if !self.containers.with_volume(name).iter().any(|user| is_live(user.state.status))
                && let Err(error) = self.volumes.unmount(name).await
            {
                tracing::warn!(volume = %name, error = %chain(&error), "cannot unmount a volume that no container uses");
            }
        }
    }
}

/// The volumes that go with a container, unless another one uses them.
fn removable(container: &Container) -> Vec<String> {
    let own = anonymous(container.config.id, &container.mounts);
    own.into_iter().chain(inherited(&container.config.spec)).collect()
}

/// Names of the volumes of a container.
pub fn volumes_of(container: &Container) -> impl Iterator<Item = &str> {
    container.mounts.iter().filter(|mount| mount.kind == "volume").map(|mount| mount.name.as_str())
}
