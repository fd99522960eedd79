//! What a node is sent for its gateway. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::certificate::CertificateRecord;
use skep_proto::model::constraint;
use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::gateway::{CanaryShare, HostCertificate, NodeGateway, RoutedService};
use skep_proto::model::repository::Confidential;
use skep_proto::model::route::closed::ClosedRoute;
use skep_proto::model::route::ingress::IngressRoutes;
use skep_proto::model::service::{UpdateState, UpdateStatus};
use skep_proto::model::{Availability, Document, Node, Service, ServiceId, ServiceSpec, canary, route};

use crate::store::State;

/// `None` if the node runs no gateway.
pub fn settings(state: &State, node: &Node) -> Option<NodeGateway> {
    if !state.needs_gateway() {
        return None;
    }
    let all = state.gateway();
    is_chosen(state, node).then(|| NodeGateway {
        http_port: all.http_port,
        https_port: all.https_port,
        trusted_proxies: all.trusted_proxies.clone(),
        proxy_protocol: all.proxy_protocol,
        access_log: all.access_log,
        is_drained: node.spec.availability == Availability::Drain,
        floating: all.floating.clone(),
    })
}

/// Whether the settings select the node.
pub(super) fn is_chosen(state: &State, node: &Node) -> bool {
    state.gateway().nodes.iter().all(|text| constraint::parse(text).is_ok_and(|one| one.matches(node)))
}

pub fn service(state: &State, service: &Service) -> Option<RoutedService> {
    let all = &service.spec.annotations.labels;
    if service.pending_delete || !service.spec.has_routes() {
        return None;
    }
    let content = |name: &str| Some((name.to_owned(), Confidential(super::secrets::read(state, name).ok()?)));
    let requests = Autoscale::of(&service.spec).and_then(|autoscale| autoscale.requests);
    let stack = all.get(STACK_LABEL).map(|name| (STACK_LABEL.to_owned(), name.clone()));
    let release = service.canary.zip(canary::share(service));
    Some(RoutedService {
        id: service.id,
        name: service.spec.annotations.name.clone(),
        labels: service.spec.route_labels().into_iter().chain(stack).collect(),
        secrets: route::secrets(all).collect::<BTreeSet<_>>().into_iter().filter_map(content).collect(),
        canary: release.map(|(canary, percent)| CanaryShare { began: canary.began, percent }),
        concurrency: requests.and_then(|requests| requests.try_into().ok()).unwrap_or(0),
        earlier_ports: earlier_ports(service),
        reserved: service.spec.routing().closed.clone(),
        backends: Vec::new(),
    })
}

/// Returns the paths that a document reserves: the routes of an Ingress, or a closed path.
pub fn reserved(document: &Document) -> Result<RoutedService, Unreadable> {
    let reserved = if Kind::of(document) == Some(Kind::ClosedRoute) {
        vec![document.read::<ClosedRoute>()?.address]
    } else {
        document.read::<IngressRoutes>()?.rules.into_iter().map(|rule| rule.address).collect()
    };
    Ok(RoutedService { reserved, ..RoutedService::new(ServiceId(document.id.0), String::new()) })
}

/// Old tasks serve until they are replaced, on the ports that the routes had before the update.
fn earlier_ports(service: &Service) -> BTreeMap<String, u16> {
    let is_over =
        |status: &UpdateStatus| matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted);
    let is_updating = service.update_status.as_ref().is_some_and(|status| !is_over(status));
    if !is_updating {
        return BTreeMap::new();
    }
    let Some(previous) = &service.previous else { return BTreeMap::new() };
    let ports = |spec: &ServiceSpec| {
        spec.routes().iter().map(|route| (route.address(), route.port)).collect::<BTreeMap<_, _>>()
    };
    let mut earlier = ports(&previous.spec);
    let present = ports(&service.spec);
    earlier.retain(|address, port| present.get(address).is_some_and(|now| now != port));
    earlier
}

pub fn certificate(document: &Document) -> Result<HostCertificate, Unreadable> {
    let host = document.name().to_owned();
    let CertificateRecord { pem, order, .. } = document.read()?;
    let (thumbprint, digest) = order.map(|order| (order.thumbprint, order.digest)).unwrap_or_default();
    Ok(HostCertificate { host, pem, thumbprint, digest })
}
