//! Creating a container: its mounts, its volumes, and the hold on its image.

use skep_engine::containers::{ImageRef as RuntimeImage, NewContainer};
use skep_engine::images::ImageRef;
use skep_io::task::boxed;
use skep_proto::model::engine::ContainerConfig;

use super::mounts::{anonymous, inherited, remove_anonymous, resolve, volume_names};
use super::{Lease, RunError, Runner};

impl Runner {
    /// Creates a container without starting it. Its volumes exist and are mounted afterwards, and its image is held
    /// until [`Runner::forget`]. Returns a warning for each limit that this node's kernel cannot enforce.
    ///
    /// # Errors
    /// [`RunError`]. Volumes that were made for this container alone are removed again.
    #[boxed]
    pub async fn create(&self, mut config: ContainerConfig, image: &ImageRef) -> Result<Vec<String>, RunError> {
        config
            .spec
            .check_etc_texts(&config.isolation.domainname)
            .map_err(|error| RunError::Invalid(error.to_string()))?;
        let asked = config.isolation.host_cgroups;
        self.defaults.apply(&mut config.spec, &mut config.isolation);
        if config.privileged {
            // The node's default does not hold for these, as with Docker.
            config.isolation.host_cgroups = asked;
        }
        let (config, warnings) = self.containers.check_limits(config).await?;
        let id = config.id;
        let auto_remove = config.auto_remove;
        // An existing volume must not be removed before the container that uses it is recorded.
        let used = volume_names(id, &config.spec, &image.config)?;
        let _volumes = self.share_volumes(used.clone()).await;
        let mounts = resolve(&self.volumes, id, &config.spec, &image.config, &config.volume_driver).await?;
        let inherited: Vec<String> = inherited(&config.spec).collect();
        let own_volumes = anonymous(id, &mounts);
        let runtime_image =
            RuntimeImage { id: image.id.clone(), layers: image.layers.clone(), config: image.config.clone() };
        if let Err(error) = self.containers.create(NewContainer { config, image: runtime_image, mounts }).await {
            // Another container of this id would have the same volumes.
            if !self.containers.exists(id) {
                remove_anonymous(&self.volumes, own_volumes).await;
            }
            return Err(error.into());
        }
        let volumes = if auto_remove { [own_volumes, inherited].concat() } else { Vec::new() };
        self.leases().insert(id, Lease { _image: Some(image.clone()), _layers: None, used, volumes });
        Ok(warnings)
    }
}
