//! Flags of `service create` and `service update` for updates and rollbacks.

use clap::Args;
use skep_docker_json::types::service::{Ratio, ServiceSpec, UpdateConfig};

use super::values::nanoseconds;
use crate::commands::set_in;

/// Flags of updates and rollbacks.
#[derive(Debug, Default, Args)]
pub struct Rollouts {
    /// Number of tasks to update at a time; 0 for all
    #[arg(long)]
    update_parallelism: Option<u64>,
    /// Delay between updates of tasks (ns|us|ms|s|m|h)
    #[arg(long)]
    update_delay: Option<String>,
    /// Order of an update: start-first or stop-first
    #[arg(long)]
    update_order: Option<String>,
    /// Action when an update fails: pause, continue or rollback
    #[arg(long)]
    update_failure_action: Option<String>,
    /// Time for which an updated task is monitored for failure (ns|us|ms|s|m|h)
    #[arg(long)]
    update_monitor: Option<String>,
    /// Share of tasks, 0 to 1, that may fail during an update
    #[arg(long)]
    update_max_failure_ratio: Option<f32>,
    /// Number of tasks to roll back at a time; 0 for all
    #[arg(long)]
    rollback_parallelism: Option<u64>,
    /// Delay between rollbacks of tasks (ns|us|ms|s|m|h)
    #[arg(long)]
    rollback_delay: Option<String>,
    /// Order of a rollback: start-first or stop-first
    #[arg(long)]
    rollback_order: Option<String>,
    /// Action when a rollback fails: pause or continue
    #[arg(long)]
    rollback_failure_action: Option<String>,
    /// Time for which a rolled-back task is monitored for failure (ns|us|ms|s|m|h)
    #[arg(long)]
    rollback_monitor: Option<String>,
    /// Share of tasks, 0 to 1, that may fail during a rollback
    #[arg(long)]
    rollback_max_failure_ratio: Option<f32>,
}

/// The flags of either an update or a rollback.
struct Rollout<'a> {
    name: &'a str,
    parallelism: Option<u64>,
    delay: Option<&'a String>,
    order: Option<&'a String>,
    failure_action: Option<&'a String>,
    monitor: Option<&'a String>,
    max_failure_ratio: Option<f32>,
}

impl Rollouts {
    /// Applies the flags to a spec.
    ///
    /// # Errors
    /// When a duration is invalid.
    pub fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        let update = Rollout {
            name: "update",
            parallelism: self.update_parallelism,
            delay: self.update_delay.as_ref(),
            order: self.update_order.as_ref(),
            failure_action: self.update_failure_action.as_ref(),
            monitor: self.update_monitor.as_ref(),
            max_failure_ratio: self.update_max_failure_ratio,
        };
        let rollback = Rollout {
            name: "rollback",
            parallelism: self.rollback_parallelism,
            delay: self.rollback_delay.as_ref(),
            order: self.rollback_order.as_ref(),
            failure_action: self.rollback_failure_action.as_ref(),
            monitor: self.rollback_monitor.as_ref(),
            max_failure_ratio: self.rollback_max_failure_ratio,
        };
        update.apply(&mut spec.update_config)?;
        rollback.apply(&mut spec.rollback_config)
    }
}

impl Rollout<'_> {
    fn apply(&self, config: &mut Option<UpdateConfig>) -> anyhow::Result<()> {
        let time = |what: &str, text| nanoseconds(&format!("--{}-{what}", self.name), text);
        let is_new = config.is_none();
        set_in(config, |config| &mut config.delay, time("delay", self.delay)?);
        set_in(config, |config| &mut config.order, self.order);
        set_in(config, |config| &mut config.failure_action, self.failure_action);
        set_in(config, |config| &mut config.monitor, time("monitor", self.monitor)?);
        set_in(config, |config| &mut config.max_failure_ratio, self.max_failure_ratio.map(Ratio));
        // In the API, a missing number means 0, which is "all at once".
        let default = (is_new && config.is_some()).then_some(1);
        set_in(config, |config| &mut config.parallelism, self.parallelism.or(default));
        Ok(())
    }
}
