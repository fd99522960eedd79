//! The flags for routes, autoscaling and canaries. Each sets labels.

use clap::Args;
use skep_proto::labels::{AUTOSCALE_LABEL, CANARY_LABEL, ROUTE_LABEL, family};
use skep_proto::model::Labels;

/// Removes all labels of a flag.
const NONE: &str = "none";

#[derive(Debug, Args, Default)]
pub struct RouteFlags {
    /// Route of the service, like shop.example.com or 'shop.example.com/api -> 3000', or `none`; may be repeated
    #[arg(long)]
    route: Vec<String>,
    /// Bounds of the number of tasks, like 2-10; or none
    #[arg(long, value_name = "MIN-MAX")]
    autoscale: Option<String>,
    /// CPU that each task should use, like 70% or 250m
    #[arg(long)]
    target_cpu: Option<String>,
    /// Memory that each task should use, like 80% or 512m
    #[arg(long)]
    target_memory: Option<String>,
    /// Requests in flight that each task should have
    #[arg(long)]
    target_requests: Option<String>,
    /// Percentages of the requests that a new version gets before an update continues, like 10,50; or none
    #[arg(long, value_name = "STEPS")]
    canary: Option<String>,
}

impl RouteFlags {
    pub fn apply(&self, labels: &mut Labels) {
        let routes = (!self.route.is_empty()).then(|| self.route.join(","));
        let bounds = self.autoscale.as_deref().map(|bounds| bounds.split_once('-').unwrap_or(("1", bounds)));
        for (name, option, value) in [
            (ROUTE_LABEL, "", routes.as_deref()),
            (AUTOSCALE_LABEL, ".min", bounds.map(|(min, _)| min)),
            (AUTOSCALE_LABEL, ".max", bounds.map(|(_, max)| max)),
            (AUTOSCALE_LABEL, ".cpu", self.target_cpu.as_deref()),
            (AUTOSCALE_LABEL, ".memory", self.target_memory.as_deref()),
            (AUTOSCALE_LABEL, ".requests", self.target_requests.as_deref()),
            (CANARY_LABEL, ".steps", self.canary.as_deref()),
        ] {
            match value {
                Some(NONE) if [".cpu", ".memory", ".requests"].contains(&option) => {
                    drop(labels.remove(&format!("{name}{option}")))
                }
                Some(NONE) => {
                    let keys: Vec<_> = family(labels, name).map(|(rest, _)| format!("{name}.{rest}")).collect();
                    labels.retain(|key, _| key != name && !keys.contains(key));
                }
                Some(value) => drop(labels.insert(format!("{name}{option}"), value.to_owned())),
                None => {}
            }
        }
    }
}
