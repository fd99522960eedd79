//! Keeps the published ports of a Service open when the workload that holds them is deleted. They pass to the
//! Service's own holder, which keeps them from then on.

use std::collections::BTreeMap;

use skep_core::stacks::Step;
use skep_proto::model::service::{Protocol, PublishMode};
use skep_proto::model::{Document, Service, ServiceId};

use super::inputs::Inputs;
use super::plan::Plan;
use crate::metadata::FOREGROUND;
use crate::view::ports;
use crate::view::service::holder_name;

pub(super) struct Handover {
    pub from: ServiceId,
    /// The name of the holder.
    pub to: String,
}

/// By port.
pub(super) type Handovers = BTreeMap<(Protocol, u16), Handover>;

impl Inputs<'_> {
    pub(super) fn handovers(&self) -> Handovers {
        let deleted = self.deleted_with_ports();
        let mut all = Handovers::new();
        if deleted.is_empty() {
            return all;
        }
        let keepers = self.keepers();
        for (document, manifest) in self.manifests.iter().filter(|(_, manifest)| manifest.is("Service")) {
            let to = holder_name(document);
            let asked = ports::asked_by(&manifest.object);
            let names = keepers.get(document.name()).into_iter().flatten().filter(|name| **name != to);
            for service in names.filter_map(|name| deleted.get(name.as_str())) {
                let held = service.spec.ports().filter(|port| port.mode == PublishMode::Ingress);
                for port in
                    held.filter_map(|port| Some((port.protocol, port.published?))).filter(|port| asked.contains(port))
                {
                    all.entry(port).or_insert_with(|| Handover { from: service.id, to: to.clone() });
                }
            }
        }
        all
    }

    /// See `ClusterContext::port_holders`.
    pub(super) fn port_holders(&self, handovers: &Handovers) -> BTreeMap<String, String> {
        let holder = |document: &Document| {
            let name = holder_name(document);
            let is_new = self.world.0.service_named(&name).is_none() && handovers.values().any(|one| one.to == name);
            (is_new || self.world.holder_of(document).is_some()).then(|| (document.name().to_owned(), name))
        };
        self.manifests
            .iter()
            .filter(|(_, manifest)| manifest.is("Service"))
            .filter_map(|(document, _)| holder(document))
            .collect()
    }

    /// By name.
    fn deleted_with_ports(&self) -> BTreeMap<&str, &Service> {
        let mut staying = self.ids();
        for (document, manifest) in &self.manifests {
            if manifest.metadata.is_terminating() && (manifest.metadata.awaits(FOREGROUND) || manifest.is("Pod")) {
                staying.remove(&document.id.0);
            }
        }
        let deleted = self.services.iter().filter(|(service, origin)| {
            service.spec.ports().next().is_some() && origin.document.is_some_and(|id| !staying.contains(&id.0))
        });
        deleted.map(|(service, _)| (service.spec.annotations.name.as_str(), &**service)).collect()
    }
}

impl Plan {
    /// Joins the removals and the writes of holders into one step. They wait until the new frontends are stored.
    pub(super) fn hand_over(&mut self, handovers: &Handovers, has_frontends: bool) {
        let mut from = Vec::new();
        let mut to = Vec::new();
        for step in std::mem::take(&mut self.steps) {
            match step {
                Step::RemoveService(id) if handovers.values().any(|one| one.from == id) => from.push(id),
                Step::CreateService(spec) | Step::UpdateService(_, _, spec)
                    if handovers.values().any(|one| one.to == spec.annotations.name) =>
                {
                    to.push(spec)
                }
                other => self.steps.push(other),
            }
        }
        from.sort();
        from.dedup();
        if has_frontends && !from.is_empty() {
            self.steps.push(Step::HandOverPorts { from, to });
        }
    }
}
