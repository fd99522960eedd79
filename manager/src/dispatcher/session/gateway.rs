//! What one node has been sent for its gateway and for autoscaling. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use prost::Message as _;
use skep_core::assignments::stored;
use skep_core::gateway::orders;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::document::Kind;
use skep_proto::model::gateway::{GatewayChange, NodeGateway};
use skep_proto::model::{DocumentId, NodeId, Service, ServiceId};
use skep_wire::gateway as wire;

use super::dirty::DirtyKeys;
use crate::dispatcher::directory::Directory;
use crate::store::State;

#[derive(Debug, Default)]
pub struct SentGateway {
    settings: Option<Arc<NodeGateway>>,
    /// Digests of what was sent.
    services: BTreeMap<ServiceId, u64>,
    /// The host and the version of each record.
    certificates: BTreeMap<DocumentId, (String, u64)>,
    /// The version of each document with the routes of an Ingress, or with a closed path.
    reservations: BTreeMap<DocumentId, u64>,
    measured: BTreeSet<ServiceId>,
}

impl SentGateway {
    pub fn diff(&mut self, directory: &Directory, node: NodeId, dirty: &DirtyKeys) -> Vec<GatewayChange> {
        let view = &*directory.view;
        let may_differ = dirty.all || dirty.cluster || !(dirty.nodes.is_empty() && dirty.services.is_empty());
        if !may_differ && dirty.gateway_documents.is_empty() {
            return Vec::new();
        }
        let mut out = Vec::new();
        let settings = view.nodes().get(node).and_then(|node| orders::settings(view, node)).map(Arc::new);
        let is_whole = dirty.all || dirty.nodes.contains(&node) || (settings.is_some() && self.settings.is_none());
        if settings != self.settings {
            out.push(settings.clone().map_or(GatewayChange::Unset, GatewayChange::Set));
            if settings.is_none() {
                *self = Self { measured: std::mem::take(&mut self.measured), ..Self::default() };
            }
            self.settings = settings;
        }
        let mut services = dirty.services.clone();
        let mut documents = dirty.gateway_documents.clone();
        if is_whole {
            services.extend(directory.common.iter().chain(self.services.keys()).chain(&self.measured));
            documents.extend(
                stored::gateway_documents(view).iter().chain(self.certificates.keys()).chain(self.reservations.keys()),
            );
        }
        for id in services {
            self.diff_service(view, id, &mut out);
        }
        if self.settings.is_some() {
            documents.retain(|id| !self.diff_reservation(view, *id, &mut out));
            self.diff_certificates(view, documents, &mut out);
        }
        // The changes may be split over several messages, and a guarded path must have a rule after each.
        out.sort_by_key(|change| matches!(change, GatewayChange::RemoveService(_)));
        out
    }

    fn diff_service(&mut self, view: &State, id: ServiceId, out: &mut Vec<GatewayChange>) {
        let service = view.services().get(id);
        let needs_usage =
            |service: &Arc<Service>| Autoscale::of(&service.spec).is_some_and(|a| a.cpu.or(a.memory).is_some());
        if service.is_some_and(needs_usage) {
            if self.measured.insert(id) {
                out.push(GatewayChange::Measure(id));
            }
        } else {
            if self.measured.remove(&id) {
                out.push(GatewayChange::StopMeasuring(id));
            }
        }
        let routed =
            if self.settings.is_some() { service.and_then(|service| orders::service(view, service)) } else { None };
        match routed {
            Some(routed) => {
                let mut hasher = DefaultHasher::new();
                wire::RoutedService::from(&routed).encode_to_vec().hash(&mut hasher);
                let is_new = self.services.insert(id, hasher.finish()) != Some(hasher.finish());
                if is_new {
                    out.push(GatewayChange::PutService(Arc::new(routed)));
                }
            }
            None => out.extend(self.services.remove(&id).map(|_| GatewayChange::RemoveService(id))),
        }
    }

    /// Returns whether the document has the routes of an Ingress, or a closed path.
    fn diff_reservation(&mut self, view: &State, id: DocumentId, out: &mut Vec<GatewayChange>) -> bool {
        let Some(document) =
            view.documents().get(id).filter(|found| matches!(Kind::of(found), Some(Kind::Routes | Kind::ClosedRoute)))
        else {
            out.extend(self.reservations.remove(&id).map(|_| GatewayChange::RemoveService(ServiceId(id.0))));
            return false;
        };
        let version = document.meta.version.0;
        if self.reservations.insert(id, version) != Some(version) {
            out.extend(orders::reserved(document).map(|routes| GatewayChange::PutService(Arc::new(routes))));
        }
        true
    }

    /// Removals come first, since a host may have a new record.
    fn diff_certificates(&mut self, view: &State, ids: BTreeSet<DocumentId>, out: &mut Vec<GatewayChange>) {
        let mut puts = Vec::new();
        for id in ids {
            let Some(document) = view.documents().get(id) else {
                out.extend(self.certificates.remove(&id).map(|(host, _)| GatewayChange::RemoveCertificate(host)));
                continue;
            };
            let sent = (document.name().to_owned(), document.meta.version.0);
            // The node keeps its certificate if the record cannot be read.
            if self.certificates.get(&id) != Some(&sent)
                && let Ok(certificate) = orders::certificate(document)
            {
                puts.push(GatewayChange::PutCertificate(Arc::new(certificate)));
                self.certificates.insert(id, sent);
            }
        }
        out.extend(puts);
    }
}
