//! Limits of this node's containers, and what they use.

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use skep_backend::EngineError;
use skep_backend::limits::LimitSupport;
use skep_engine::containers::Reading;
use skep_proto::model::ContainerId;
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::stats::Measured;

use super::{NodeEngine, errors};

impl NodeEngine {
    /// The limits that this node's kernel supports.
    pub(super) async fn supported_limits(&self) -> LimitSupport {
        let support = self.runner.containers.supported_limits().await;
        support.map_or_else(LimitSupport::default, |support| LimitSupport {
            memory: support.memory,
            swap: support.swap,
            no_oom_kill: support.no_oom_kill,
            cpu_shares: support.cpu_shares,
            cpu_quota: support.cpu_quota,
            cpuset: support.cpuset,
            pids: support.pids,
        })
    }

    pub(super) async fn update(&self, id: ContainerId, change: ContainerUpdate) -> Result<Vec<String>, EngineError> {
        if let Some(owner) = self.inspect(id)?.config.task
            && change.restart.is_some()
        {
            let text = format!("container {id} belongs to task {}, which is never started again", owner.task);
            return Err(EngineError::Conflict(format!("Cannot update container {id}: {text}")));
        }
        let warnings = self.runner.containers.update(id, change).await.map_err(errors::container)?;
        self.publish_container(id, "update");
        Ok(warnings)
    }

    pub(super) fn stats(&self, id: ContainerId) -> Result<BoxStream<'static, Option<Measured>>, EngineError> {
        let mut latest = self.runner.containers.stats(id).map_err(errors::container)?;
        // An earlier measurement of other watchers is the first one.
        latest.mark_changed();
        let next = |mut latest: tokio::sync::watch::Receiver<Reading>| async move {
            loop {
                // The sender is dropped with the container.
                latest.changed().await.ok()?;
                let reading = latest.borrow_and_update().clone();
                match reading {
                    Reading::Pending => {}
                    Reading::NotRunning => return Some((None, latest)),
                    Reading::Measured(measured) => return Some((Some(measured), latest)),
                }
            }
        };
        Ok(unfold(latest, next).boxed())
    }
}
