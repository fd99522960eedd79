//! What managers ask about the files that applies have sent to this node's volumes.

use skep_backend::EngineError;
use skep_engine::sent_files;
use skep_proto::model::sent_files::{VolumeAnswer, VolumeQuestion};

use super::{NodeEngine, errors};

impl NodeEngine {
    pub(super) async fn ask_volume(&self, question: VolumeQuestion) -> Result<VolumeAnswer, EngineError> {
        if self.runner.volumes.get(&question.volume).is_err() {
            return Ok(VolumeAnswer::default());
        }
        let shared = self.runner.share_volumes([question.volume.clone()].into()).await;
        let volume = self.runner.volumes.mount(&question.volume).await.map_err(errors::volume)?;
        let work = move || {
            let _shared = shared;
            sent_files::answer(&volume, &question)
        };
        let answer = skep_io::thread::blocking(work).await;
        answer.map_err(|error| EngineError::Conflict(format!("cannot read the volume: {error}")))
    }
}
