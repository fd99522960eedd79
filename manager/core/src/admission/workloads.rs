//! The rules of Kubernetes objects that Docker's clients must respect too.

use skep_proto::ControlError;
use skep_proto::model::Document;

/// Refuses to remove a workload whose controller has yet to clean up after it.
pub(super) fn check_removal(workload: &Document) -> Result<(), ControlError> {
    let object = workload.object().unwrap_or_default();
    let Some(finalizer) = object["metadata"]["finalizers"].get(0) else { return Ok(()) };
    let namespace = workload.namespace();
    let resource = workload.resource();
    let name = workload.name();
    Err(ControlError::FailedPrecondition(format!(
        "the service's workload has the finalizer {finalizer}: use `kubectl -n {namespace} delete {resource} {name}`"
    )))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::secret::SecretData;
    use skep_proto::model::{DocumentId, Meta};

    use super::*;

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
