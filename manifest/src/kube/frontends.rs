//! Which service of the cluster holds each published port and route of a Service. It is a workload whose template the
//! Service selects or has selected, or else a service without tasks.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::kube::backends::{Frontend, Listener};
use skep_proto::model::service::{EndpointSpec, PortConfig, PublishMode};
use skep_proto::model::{Annotations, ContainerSpec, Labels, ServiceMode, ServiceSpec, TaskSpec};

use super::object::Objects;
use super::service::Service;
use crate::stack::{STACK_LABEL, StackService};

/// By the name of their Service.
#[derive(Default)]
pub struct Frontends(Vec<(String, Frontend)>);

impl Frontends {
    pub fn add(&mut self, service: &Service, frontend: Frontend) {
        self.0.push((service.meta.name.clone(), frontend));
    }

    pub fn add_ports(&mut self, service: &Service, owner: &str) {
        for port in &service.ports {
            for listener in service.published(port).into_iter().flatten().map(Listener::Port) {
                self.add(
                    service,
                    Frontend { owner: owner.to_owned(), listener, protocol: port.protocol, port: port.port },
                );
            }
        }
    }

    /// Without the ports that their owners did not get, or have for another Service.
    pub fn settled(self, services: &[StackService]) -> BTreeMap<String, Vec<Frontend>> {
        let mut held = BTreeSet::new();
        for spec in services.iter().map(|service| &service.spec) {
            held.extend(spec.ports().map(|port| (spec.annotations.name.clone(), port.protocol, port.published)));
        }
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (service, frontend) in self.0 {
            match frontend.listener {
                Listener::Port(number) if !held.remove(&(frontend.owner.clone(), frontend.protocol, Some(number))) => {}
                Listener::Port(_) | Listener::Route(_) => all.entry(service).or_default().push(frontend),
            }
        }
        all
    }
}

/// The Services beside `selecting` whose published ports stay with `owner`.
pub fn kept<'a>(objects: &'a Objects, owner: &String, selecting: &[&Service]) -> Vec<&'a Service> {
    let is_kept = |service: &&Service| {
        let mut ports = service
            .ports
            .iter()
            .flat_map(|port| service.published(port).into_iter().flatten().map(|number| (port.protocol, number)));
        objects.known.keepers.get(&service.meta.name).is_some_and(|all| all.contains(owner))
            && selecting.iter().all(|other| other.meta.name != service.meta.name)
            && ports.any(|port| objects.known.ports.get(&port) == Some(owner))
    };
    objects.services.iter().filter(is_kept).collect()
}

/// `None` if the Service has neither published ports nor routes.
pub fn holder(
    service: &Service,
    stack: &str,
    name: &str,
    mut labels: Labels,
    takes: impl Fn(&PortConfig) -> bool,
) -> Option<StackService> {
    let mut ports: Vec<_> = service
        .ports
        .iter()
        .flat_map(|port| {
            service.published(port).into_iter().map(|published| PortConfig {
                name: port.name.clone(),
                protocol: port.protocol,
                target: port.port,
                published,
                mode: PublishMode::Ingress,
                address: None,
            })
        })
        .collect();
    ports.retain(takes);
    if ports.is_empty() && labels.is_empty() {
        return None;
    }
    labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    // No registry is asked for an id.
    let container = ContainerSpec { image: format!("sha256:{:064}", 0), ..ContainerSpec::default() };
    let spec = ServiceSpec {
        annotations: Annotations { name: name.to_owned(), labels: labels.into() },
        task: TaskSpec { containers: vec![container], ..TaskSpec::default() },
        mode: ServiceMode::Replicated { replicas: 0 },
        endpoint: Some(EndpointSpec { ports, ..EndpointSpec::default() }),
        update: None,
        rollback: None,
        order: None,
        storage: None,
    };
    let (depends_on, schedule, other_names, build) = Default::default();
    Some(StackService {
        key: name.to_owned(),
        location: service.meta.location,
        spec,
        depends_on,
        schedule,
        other_names,
        build,
    })
}
