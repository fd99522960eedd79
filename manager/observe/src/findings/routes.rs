//! Routes whose requests fail.

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object, Subject};
use skep_proto::model::gateway::RouteStatus;
use skep_proto::model::{ServiceMode, route};
use skep_proto::quantity::count;

use super::outage::is_absent;
use super::services::{explains_outage, has_other_task_spec, rollback, rollback_of_release};
use crate::overview::{Overview, ServiceOverview};

/// Fewer failures may be one client with one bad request.
const MIN_FAILURES: u64 = 5;
/// Low enough to notice one broken task among four.
const MIN_PERCENT: u64 = 20;

/// Of the routes that its tasks answer.
pub fn addresses(service: &ServiceOverview) -> Vec<String> {
    let all = service.service.routes();
    all.iter().filter(|route| route.redirect_to.is_empty()).map(route::Route::address).collect()
}

/// `of_services` are the main findings of services: an outage is explained there.
pub fn find(overview: &Overview, of_services: &[Finding]) -> Vec<Finding> {
    let of_route = |status: &RouteStatus| {
        let service = overview.service(&status.service)?;
        let finding = failing(overview, service, status);
        let is_explained = is_absent(overview, service)
            && of_services.iter().any(|one| one.subject == finding.subject && explains_outage(&one.code));
        (!is_explained).then_some(finding)
    };
    overview.routes.iter().filter(|status| fails(status)).filter_map(of_route).collect()
}

fn fails(status: &RouteStatus) -> bool {
    let failures = status.traffic.recent.failures();
    let requests = status.traffic.recent.requests();
    failures >= MIN_FAILURES && failures.saturating_mul(100) >= requests.saturating_mul(MIN_PERCENT)
}

fn failing(overview: &Overview, service: &ServiceOverview, status: &RouteStatus) -> Finding {
    let name = service.name();
    let recent = &status.traffic.recent;
    let requests = count(usize::try_from(recent.requests()).unwrap_or(usize::MAX), "recent request");
    let mut advice = vec![Advice::logs(name), Advice::command("See all routes", "skep route ls")];
    // Of the releases of a Compose file, only a rollback cannot be undone. The recent errors may be from before it.
    let is_rolled_back = service.service.spec.task.restarts_in_place
        && overview.releases.get(service.stack()).is_some_and(|(_, last)| !last.can_undo);
    if has_other_task_spec(service) && !is_rolled_back {
        advice.push(rollback_of_release(overview, service).unwrap_or_else(|| rollback(name)));
    }
    let (outcome, cause) = if service.service.spec.mode == (ServiceMode::Replicated { replicas: 0 }) {
        (Outcome::Warning, "The service is scaled to 0.".to_owned())
    } else {
        (Outcome::Failed, format!("Its tasks answer with errors, too late, or not at all on port {}.", status.port))
    };
    Finding {
        outcome,
        subject: Subject::Service(name.to_owned()),
        topic: format!("route-{}", status.route),
        problem: format!("The route {} of {name} fails: {} of {requests} got 5xx", status.route, recent.failures()),
        cause,
        advice,
        ..Finding::new(Code::RouteFailing, Object::Route(status.route.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::model::TaskState;

    use super::*;
    use crate::findings::{self, Outputs};
    use crate::overview::testing::{Observed, Sample};

    fn with_requests(world: &Sample, good: usize, bad: usize) -> Overview {
        let mut status = RouteStatus { route: "a.test".into(), service: "web".into(), ..RouteStatus::default() };
        for code in [vec![404; good], vec![502; bad]].concat() {
            status.traffic.recent.count(code, Duration::ZERO);
        }
        let mut overview = world.overview();
        overview.routes = vec![status];
        overview
    }

    #[test]
    fn a_route_fails_when_many_of_its_requests_do() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 1).task(1, "m1", TaskState::Running);
        for (good, bad) in [(0, 0), (0, 4), (90, 10)] {
            assert_eq!(findings::find(&with_requests(&world, good, bad), &Outputs::new()), []);
        }
        let overview = with_requests(&world, 0, 70);
        let found = findings::find(&overview, &Outputs::new());
        assert_eq!(found[0].problem, "The route a.test of web fails: 70 of 70 recent requests got 5xx");
        assert_eq!(findings::summary(&overview, &found), "1 of 1 service needs attention");
    }

    #[test]
    fn an_outage_is_explained_once() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 1).failed(1, "m1", 1, 5);
        assert_eq!(findings::find(&with_requests(&world, 0, 70), &Outputs::new()).len(), 1);
    }

    #[test]
    fn an_earlier_rollback_does_not_hide_that_requests_fail() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 1).task(1, "m1", TaskState::Starting);
        let rolled_back = Finding::new(Code::UpdateRolledBack, Object::Service("web".into()));
        let [found] = &find(&with_requests(&world, 0, 70), &[rolled_back])[..] else { panic!("one finding") };
        assert_eq!((&found.code, &found.object), (&Code::RouteFailing, &Object::Route("a.test".into())));
    }
}
