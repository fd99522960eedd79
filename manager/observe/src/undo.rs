//! What undoes the action of an operator.

use skep_proto::model::ServiceMode;
use skep_proto::model::action::Action;

use crate::overview::Overview;

/// The action that undoes another one, given the cluster before it. `None` for what is final.
pub fn undo(action: &Action, before: &Overview) -> Option<Action> {
    match action {
        Action::Scale { service, .. } => match before.service(service)?.service.spec.mode {
            ServiceMode::Replicated { replicas } => Some(Action::Scale { service: service.clone(), replicas }),
            ServiceMode::Global | ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => None,
        },
        Action::SetImage { service, .. } => {
            let image = before.service(service)?.service.spec.task.containers.first()?.image.clone();
            Some(Action::SetImage { service: service.clone(), image })
        }
        Action::Rollback { service } => Some(Action::Rollback { service: service.clone() }),
        Action::SetAvailability { node, .. } => {
            let availability = before.node(node)?.node.spec.availability;
            Some(Action::SetAvailability { node: node.clone(), availability })
        }
        Action::Restart { .. } | Action::Remove { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::Availability;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn what_can_be_undone_returns_to_the_state_before() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 2);
        let before = world.overview();
        let undone = |action: Action| undo(&action, &before);
        let service = || "web".to_owned();
        assert_eq!(
            undone(Action::Scale { service: service(), replicas: 5 }),
            Some(Action::Scale { service: service(), replicas: 2 })
        );
        assert_eq!(
            undone(Action::SetImage { service: service(), image: "web:2".into() }),
            Some(Action::SetImage { service: service(), image: "web:1".into() })
        );
        assert_eq!(
            undone(Action::SetAvailability { node: "m1".into(), availability: Availability::Drain }),
            Some(Action::SetAvailability { node: "m1".into(), availability: Availability::Active })
        );
        assert_eq!(undone(Action::Remove { service: service() }), None);
    }
}
