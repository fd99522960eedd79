//! What nodes are sent of a namespace's workloads and Services.

use std::collections::BTreeMap;

use skep_proto::model::kube::applied::{AppliedPods, AppliedService};
use skep_proto::model::kube::backends::Frontend;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{self, KubeService, NetworkPolicy, PolicyPeer};

use super::frontends::Frontends;
use super::object::Objects;
use super::pod::{Context, Pod};
use super::service::{Service, ServiceType};
use super::workload::{Kind, Workload};
use crate::stack::StackService;

/// The label that every namespace has, with its name.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// `service` is the workload's in the cluster.
pub fn workload(workload: &Workload, service: &str, pod: &Pod, context: &Context<'_>) -> namespace::Workload {
    let has_members = workload.kind == Kind::StatefulSet || workload.is_indexed;
    let is_same_for_all = |(_, value): &(String, String)| !value.contains("{{");
    let added = context.added_labels.clone().into_iter().filter(is_same_for_all);
    namespace::Workload {
        relabelled: BTreeMap::new(),
        earlier: BTreeMap::new(),
        service: service.to_owned(),
        labels: workload.template.meta.labels.clone().into_iter().chain(added).collect(),
        ports: pod.ports.iter().filter(|port| !port.name.is_empty()).cloned().collect(),
        hostname: if has_members { workload.meta.name.clone() } else { pod.hostname.clone() },
        subdomain: pod.subdomain.clone(),
        has_members,
        avoids: pod.avoids.clone(),
        has_host_relay: pod.host_network && context.has_host_relay(),
    }
}

pub fn service(service: &Service) -> KubeService {
    let port = |port: &super::service::ServicePort| namespace::ServicePort {
        name: port.name.clone(),
        protocol: port.protocol,
        port: port.port,
        target: port.target.clone(),
    };
    KubeService {
        name: service.meta.name.clone(),
        address: service.address,
        external_name: service.external_name.clone(),
        selector: service.selector.clone(),
        ports: service.ports.iter().map(port).collect(),
        publishes_unready: service.publishes_unready,
        is_sticky: service.is_sticky,
        ..KubeService::default()
    }
}

/// What the files add to each namespace, by its name in the cluster. `services` and `pods` follow the workloads.
pub fn applied(
    objects: &Objects,
    stack: &str,
    services: &[StackService],
    pods: Vec<namespace::Workload>,
    frontends: Frontends,
) -> BTreeMap<String, AppliedPods> {
    let mut all: BTreeMap<String, AppliedPods> = BTreeMap::new();
    let mut of_docker_model = Vec::new();
    let mut needed: Vec<_> =
        objects.policies.iter().map(|(meta, _)| objects.namespace_of(stack, &meta.namespace)).collect();
    for ((workload, service), pods) in objects.workloads.iter().zip(services).zip(pods) {
        let name = objects.namespace_of(stack, &workload.meta.namespace);
        match PodDetails::of_task(&service.spec.task) {
            Some(_) => needed.push(name.clone()),
            None => of_docker_model.push(workload),
        }
        let applied =
            all.entry(name).or_insert_with(|| AppliedPods { stack: stack.to_owned(), ..AppliedPods::default() });
        applied.labels.extend(objects.namespace_labels.get(&workload.meta.namespace).cloned().unwrap_or_default());
        applied.workloads.push(pods);
    }
    all.retain(|name, _| needed.contains(name));
    // Policies and Services may be for pods of kubectl, or of later files.
    let has_workload = |written: &String| objects.workloads.iter().any(|workload| workload.meta.namespace == *written);
    let of_services = objects.services.iter().map(|own| &own.meta.namespace).filter(|written| !has_workload(written));
    for written in objects.policies.iter().map(|(meta, _)| &meta.namespace).chain(of_services) {
        let new = || AppliedPods { stack: stack.to_owned(), ..AppliedPods::default() };
        all.entry(objects.namespace_of(stack, written)).or_insert_with(new);
    }
    let frontends = frontends.settled(services);
    for own in &objects.services {
        let needs_address = own.service_type != ServiceType::Headless && own.external_name.is_empty();
        let selects = |workload: &&Workload| {
            workload.meta.namespace == own.meta.namespace
                && !own.selector.is_empty()
                && own.selector.matches(&workload.template.meta.labels)
        };
        // These stay names of the workloads' own addresses, which take all ports.
        let is_alias = of_docker_model.iter().any(selects) || (needs_address && own.ports.is_empty());
        if let Some(applied) = all.get_mut(&objects.namespace_of(stack, &own.meta.namespace))
            && !is_alias
        {
            // Services of several namespaces may have one name.
            let is_here =
                |frontend: &&Frontend| applied.workloads.iter().any(|workload| workload.service == frontend.owner);
            let mut frontends: Vec<_> =
                frontends.get(&own.meta.name).into_iter().flatten().filter(is_here).cloned().collect();
            frontends.sort_by_cached_key(|frontend| serde_json::to_string(frontend).unwrap_or_default());
            applied.services.push(AppliedService { service: KubeService { frontends, ..service(own) }, needs_address });
        }
    }
    for (meta, policy) in &objects.policies {
        if let Some(applied) = all.get_mut(&objects.namespace_of(stack, &meta.namespace)) {
            applied.policies.push(with_cluster_names(policy.clone(), objects, stack));
        }
    }
    // The order of the files means nothing.
    for applied in all.values_mut() {
        applied.workloads.sort_by(|a, b| a.service.cmp(&b.service));
        applied.services.sort_by(|a, b| a.service.name.cmp(&b.service.name));
        applied.policies.sort_by_cached_key(|policy| serde_json::to_string(policy).unwrap_or_default());
    }
    all
}

fn with_cluster_names(mut policy: NetworkPolicy, objects: &Objects, stack: &str) -> NetworkPolicy {
    let rules = policy.ingress.iter_mut().chain(&mut policy.egress).flatten();
    for peer in rules.flat_map(|rule| &mut rule.peers) {
        let PolicyPeer::Pods { namespaces: Some(selector), .. } = peer else { continue };
        let by_name = selector.requirements.iter_mut().filter(|requirement| requirement.key == NAME_LABEL);
        by_name
            .flat_map(|requirement| &mut requirement.values)
            .for_each(|name| *name = objects.namespace_of(stack, name));
    }
    policy
}
