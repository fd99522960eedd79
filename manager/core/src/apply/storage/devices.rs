//! Keeps services with GPUs, or other CDI devices, on the nodes that have them.

use std::collections::BTreeSet;

use skep_proto::model::{ServiceMode, ServiceSpec};
use skep_proto::text::listed;

use super::Project;

impl Project<'_> {
    pub(super) fn follow_devices(&mut self) {
        for position in 0..self.members.len() {
            let member = &self.members[position];
            let needed = devices(&member.spec);
            if needed.is_empty() || matches!(member.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob) {
                continue;
            }
            let having = self.facts.surveys.iter().filter(|(_, survey)| needed.is_subset(&survey.devices));
            let mut nodes: BTreeSet<_> = having.map(|(node, _)| *node).collect();
            // A recorded node stays eligible even if it reports no device now: it may be down, or its driver may be in
            // an upgrade.
            if member.present.as_ref().is_some_and(|present| devices(&present.spec) == needed) {
                nodes.extend(member.record().iter().flat_map(|record| &record.nodes));
            }
            self.result.query.devices.extend(needed.clone());
            if nodes.is_empty() {
                let names = listed(&needed.into_iter().collect::<Vec<_>>(), "and");
                let advice = "describe it in /etc/cdi on its node; NVIDIA's command is `nvidia-ctk cdi generate`";
                self.refuse(position, format!("no node has the device {names}: {advice}"));
            } else {
                self.members[position].restrict(&nodes);
            }
        }
    }
}

pub(super) fn devices(spec: &ServiceSpec) -> BTreeSet<String> {
    let all = spec.task.containers.iter().flat_map(|container| &container.privileges).flat_map(|own| &own.devices);
    all.filter(|device| device.is_cdi()).map(|device| device.host.clone()).collect()
}
