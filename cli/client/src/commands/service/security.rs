//! Flags of services for privileges and limits of their processes.

use clap::Args;
use skep_docker_json::types::service::ContainerSpec;

use super::lists::change;
use super::values::{device, ulimit};
use crate::commands::pairs;

/// Flags of `service create`.
#[derive(Debug, Default, Args)]
pub struct SecurityFlags {
    /// Capability to add, or ALL; may be repeated
    #[arg(long)]
    cap_add: Vec<String>,
    /// Capability to drop, or ALL; may be repeated
    #[arg(long)]
    cap_drop: Vec<String>,
    /// Namespaced kernel parameter, NAME=VALUE; may be repeated
    #[arg(long)]
    sysctl: Vec<String>,
    /// Resource limit, NAME=SOFT[:HARD], -1 for none; may be repeated
    #[arg(long)]
    ulimit: Vec<String>,
    /// Supplementary group; may be repeated
    #[arg(long)]
    group: Vec<String>,
    /// Run a small init as pid 1 that forwards signals and reaps processes
    #[arg(long)]
    init: bool,
    /// Grant all capabilities and devices, on nodes that allow it (skep node policy)
    #[arg(long)]
    privileged: bool,
    /// Device of the node, HOST[:CONTAINER[:rwm]], on nodes that allow it; may be repeated
    #[arg(long)]
    device: Vec<String>,
}

/// Flags of `service update`.
#[derive(Debug, Default, Args)]
pub struct SecurityChanges {
    /// Capability to add, or ALL; may be repeated
    #[arg(long)]
    cap_add: Vec<String>,
    /// Capability to drop, or ALL; may be repeated
    #[arg(long)]
    cap_drop: Vec<String>,
    /// Add or change a kernel parameter, NAME=VALUE; may be repeated
    #[arg(long)]
    sysctl_add: Vec<String>,
    /// Remove a kernel parameter; may be repeated
    #[arg(long)]
    sysctl_rm: Vec<String>,
    /// Add or change a resource limit, NAME=SOFT[:HARD]; may be repeated
    #[arg(long)]
    ulimit_add: Vec<String>,
    /// Remove a resource limit; may be repeated
    #[arg(long)]
    ulimit_rm: Vec<String>,
    /// Add a supplementary group; may be repeated
    #[arg(long)]
    group_add: Vec<String>,
    /// Remove a supplementary group; may be repeated
    #[arg(long)]
    group_rm: Vec<String>,
}

impl SecurityFlags {
    /// Applies the flags to a container's spec.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn apply(&self, container: &mut ContainerSpec) -> anyhow::Result<()> {
        let as_changes = SecurityChanges {
            cap_add: self.cap_add.clone(),
            cap_drop: self.cap_drop.clone(),
            sysctl_add: self.sysctl.clone(),
            ulimit_add: self.ulimit.clone(),
            group_add: self.group.clone(),
            ..SecurityChanges::default()
        };
        if self.privileged || !self.device.is_empty() {
            let privileges = container.privileges.get_or_insert_default();
            privileges.privileged = self.privileged.then_some(true);
            for flag in &self.device {
                privileges.devices.get_or_insert_default().push(device(flag)?);
            }
        }
        container.init = self.init.then_some(true);
        as_changes.apply(container)
    }
}

impl SecurityChanges {
    /// Applies the changes to a container's spec. Adding a capability removes it from the dropped ones, and vice versa.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn apply(&self, container: &mut ContainerSpec) -> anyhow::Result<()> {
        let [added, dropped] =
            [&self.cap_add, &self.cap_drop].map(|names| names.iter().map(|name| capability(name)).collect::<Vec<_>>());
        change(&mut container.capability_add, &added, &[]);
        change(&mut container.capability_drop, &dropped, &added);
        change(&mut container.capability_add, &[], &dropped);
        container.sysctls.retain(|name, _| !self.sysctl_rm.contains(name));
        container.sysctls.extend(pairs(&self.sysctl_add));
        let limits = self.ulimit_add.iter().map(|flag| ulimit(flag)).collect::<anyhow::Result<Vec<_>>>()?;
        let is_replaced = |name: &String| limits.iter().any(|new| new.name == *name);
        container.ulimits.retain(|limit| !self.ulimit_rm.contains(&limit.name) && !is_replaced(&limit.name));
        container.ulimits.extend(limits);
        change(&mut container.groups, &self.group_add, &self.group_rm);
        Ok(())
    }
}

/// The name in the form of Docker's client: upper case with `CAP_`, except for `ALL`.
fn capability(name: &str) -> String {
    let upper = name.to_ascii_uppercase();
    if upper == "ALL" || upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dropping_a_capability_removes_it_from_the_added_ones() {
        let mut container = ContainerSpec::default();
        let add = SecurityFlags {
            cap_add: vec!["net_admin".into()],
            ulimit: vec!["nofile=1:2".into()],
            ..Default::default()
        };
        add.apply(&mut container).unwrap();
        assert_eq!(container.capability_add, ["CAP_NET_ADMIN"]);
        assert_eq!(json!(container.ulimits), json!([{"Name": "nofile", "Soft": 1, "Hard": 2}]));
        let drop = SecurityChanges {
            cap_drop: vec!["NET_ADMIN".into()],
            ulimit_rm: vec!["nofile".into()],
            ..Default::default()
        };
        drop.apply(&mut container).unwrap();
        assert_eq!(json!(container), json!({"CapabilityDrop": ["CAP_NET_ADMIN"]}));
        assert!(ulimit("nofile=3:2").is_err() && ulimit("nofile").is_err());
    }
}
