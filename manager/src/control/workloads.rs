//! What Docker's clients must respect of the objects of Kubernetes.

use skep_backend::control::ControlError;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::{Document, ServiceSpec};

use crate::store::State;

/// Refuses a new published port that a Service holds, even one without pods.
pub(super) fn check_ports(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    let ports = |spec: &ServiceSpec| {
        let all = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        Vec::from_iter(all.filter_map(|port| Some((port.protocol, port.published?))))
    };
    let (mut new, known) = (ports(spec), old.map(ports).unwrap_or_default());
    new.retain(|port| !known.contains(port));
    if new.is_empty() || spec.annotations.labels.contains_key(DOCUMENT_LABEL) {
        return Ok(());
    }
    match crate::pods::namespaces(state).flat_map(|namespace| namespace.node_ports).find(|port| new.contains(port)) {
        Some((_, number)) => Err(ControlError::InvalidArgument(format!(
            "port '{number}' is already in use as a node port: kubectl get services --all-namespaces shows its Service"
        ))),
        None => Ok(()),
    }
}

/// Refuses to remove a workload whose controller has yet to clean up after it.
pub(super) fn check_removal(workload: &Document) -> Result<(), ControlError> {
    let object = workload.object().unwrap_or_default();
    let Some(finalizer) = object["metadata"]["finalizers"].get(0) else { return Ok(()) };
    let (namespace, resource, name) = (workload.namespace(), workload.resource(), workload.name());
    Err(ControlError::FailedPrecondition(format!(
        "the service's workload has the finalizer {finalizer}: use `kubectl -n {namespace} delete {resource} {name}`"
    )))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::secret::SecretData;
    use skep_proto::model::service::{EndpointSpec, PortConfig, Protocol, PublishMode};
    use skep_proto::model::{DocumentId, Meta, ServiceMode};

    use super::*;
    use crate::world::World;

    #[test]
    fn a_service_of_docker_cannot_take_a_node_port() {
        let mut world = World::new().nodes(1);
        world.change_namespace("shop", |namespace| namespace.node_ports.extend([(Protocol::Tcp, 30_080)]));
        let id = world.add_service("web", ServiceMode::Global, |_| {});
        let plain = world.service(id).unwrap().spec.clone();
        let publishing = |protocol| {
            let (name, mode, published) = (String::new(), PublishMode::Ingress, Some(30_080));
            let ports = vec![PortConfig { name, protocol, target: 80, published, mode, address: None }];
            ServiceSpec { endpoint: Some(EndpointSpec { ports, ..EndpointSpec::default() }), ..plain.clone() }
        };
        let (tcp, udp) = (publishing(Protocol::Tcp), publishing(Protocol::Udp));
        let results = [(&tcp, None), (&tcp, Some(&udp)), (&tcp, Some(&tcp)), (&udp, None)];
        assert_eq!(
            results.map(|(spec, old)| check_ports(spec, old, &world.view()).is_ok()),
            [false, false, true, true]
        );
    }

    #[test]
    fn a_finalizer_keeps_docker_from_removing_a_workload() {
        let removal = |metadata: &str| {
            let content = SecretData(format!(r#"{{"metadata": {metadata}}}"#).into());
            let path = "deployments.apps/shop/web".into();
            check_removal(&Document { id: DocumentId(1), meta: Meta::default(), path, content })
                .map_err(|error| error.to_string())
        };
        assert_eq!(removal("{}"), Ok(()));
        let refusal = removal(r#"{"finalizers": ["example.com/a"]}"#).unwrap_err();
        assert!(refusal.ends_with("`kubectl -n shop delete deployments.apps web`"), "{refusal}");
    }
}
