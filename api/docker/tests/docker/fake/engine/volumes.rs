//! Volumes of the engine in memory.

use skep_backend::EngineError;
use skep_backend::engine::NewVolume;
use skep_proto::model::engine::Volume;

use super::FakeEngine;
use crate::fake::now;

impl FakeEngine {
    pub(super) async fn volumes(&self) -> Result<Vec<Volume>, EngineError> {
        Ok(self.state.lock().volumes.values().cloned().collect())
    }

    pub(super) async fn volume(&self, name: &str) -> Result<Volume, EngineError> {
        let state = self.state.lock();
        state.volumes.get(name).cloned().ok_or_else(|| EngineError::NoSuchVolume(name.to_owned()))
    }

    pub(super) async fn create_volume(&self, volume: NewVolume) -> Result<Volume, EngineError> {
        let mut state = self.state.lock();
        let name = if volume.name.is_empty() { Self::new_id(&mut state) } else { volume.name };
        let new = Volume {
            mountpoint: format!("/var/lib/skep/volumes/{name}/_data").into(),
            name: name.clone(),
            driver: "local".into(),
            labels: volume.labels,
            options: volume.options,
            created_at: now(),
            is_global: false,
        };
        Ok(state.volumes.entry(name).or_insert(new).clone())
    }

    pub(super) async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        let removed = self.state.lock().volumes.remove(name);
        if removed.is_some() || force { Ok(()) } else { Err(EngineError::NoSuchVolume(name.to_owned())) }
    }
}
