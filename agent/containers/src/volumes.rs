//! Volumes of this node.

use skep_backend::engine::{EngineError, NewVolume};
use skep_engine::volumes;
use skep_proto::model::engine::Volume;

use super::{NodeEngine, errors};

impl NodeEngine {
    pub(super) async fn create_volume(&self, new: NewVolume) -> Result<Volume, EngineError> {
        let NewVolume { name, driver, options, labels } = new;
        let new = volumes::NewVolume { name, driver, options, labels };
        let is_known = self.runner.volumes.get(&new.name).is_ok();
        let volume = self.runner.volumes.create(new).await.map_err(errors::volume)?;
        if !is_known {
            self.publish_volume("create", &volume.name, &volume.driver);
        }
        Ok(volume)
    }

    pub(super) async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        // Not while a container that uses it is being started.
        let _lock = self.runner.lock_volume(name).await;
        let users = self.runner.users_of_volume(name);
        let known = self.runner.volumes.get(name).ok();
        self.runner.volumes.remove(name, force, &users).await.map_err(errors::volume)?;
        if let Some(volume) = known {
            self.publish_volume("destroy", &volume.name, &volume.driver);
        }
        Ok(())
    }
}
