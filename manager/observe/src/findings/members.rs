//! Findings about the members of StatefulSets.

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::kube::placement::{NO_EXECUTE, OUT_OF_SERVICE, Taint};

use super::{about_service, nodes};
use crate::overview::{Overview, ServiceOverview};

/// The first member that waits for a lost node.
pub fn held(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let member = service.held.first()?;
    let node = overview.node_of(member.node)?;
    let name = node.name();
    let word = quote(node.name());
    let (label, value) = Taint { key: OUT_OF_SERVICE, value: "nodeshutdown", effect: NO_EXECUTE }.label();
    // A host that has joined again is another node of the same name.
    let is_unique = overview.nodes.iter().filter(|other| other.name() == name).count() == 1;
    let mut advice = Vec::new();
    if is_unique {
        advice.extend([
            Advice::text(&format!("Bring node {name} back, and the member continues")),
            Advice::command(
                &format!("If {name} is off, and not only cut off, mark it as out of service"),
                format!("skep node update --label-add {label}={value} {word}"),
            ),
            Advice::command(
                "When it is back, let it take pods again",
                format!("skep node update --label-rm {label} {word}"),
            ),
        ]);
    } else {
        let command = nodes::removal(node, &node.node.id.to_string());
        advice.push(Advice::command("If the host has joined again, remove the old node", command));
    }
    Some(Finding {
        outcome: Outcome::Failed,
        problem: format!(
            "{}: member {} waits for node {name}, which is down",
            service.name(),
            member.slot.saturating_sub(1)
        ),
        cause: "Its pod may still run there, and a member of a StatefulSet never runs twice.".into(),
        advice,
        affected: vec![Object::Node(name.to_owned())],
        since: node.node.meta.updated_at,
        ..about_service(Code::MemberAwaitsNode, service)
    })
}

/// A member that runs beside another one, although a node is free.
pub fn crowded(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let member = overview.crowded.iter().find(|member| member.service == service.service.id)?;
    let name = &member.name;
    let node = overview.node_of(member.node)?.name();
    let free = overview.node_of(member.free)?.name();
    let advice = match &member.volume {
        Some(volume) => Advice::command(
            &format!("Move {name} with its data, which restarts it"),
            format!("skep volume move {} {}", quote(volume), quote(free)),
        ),
        None => Advice::command(
            &format!("Restart {name}, which then gets another node"),
            format!("kubectl delete pod -n {} {}", quote(&member.namespace), quote(name)),
        ),
    };
    Some(Finding {
        outcome: Outcome::Warning,
        problem: format!("{}: the members {name} and {} both run on node {node}", service.name(), member.beside),
        cause: format!("The loss of {node} would stop both. Node {free} has no member."),
        advice: vec![advice],
        affected: vec![Object::Node(node.to_owned())],
        since: member.since,
        ..about_service(Code::MembersShareNode, service)
    })
}

#[cfg(test)]
mod tests {
    use skep_core::view::View;
    use skep_core::world::World;
    use skep_proto::model::NodeState;

    use super::*;
    use crate::findings::{Outputs, find};
    use crate::overview::testing::overview_of;

    /// The code and the first command of each finding about a service.
    fn found(world: &mut World) -> Vec<(Code, String)> {
        world.settle();
        let all = find(&overview_of(&View::new(world.view()), &[]), &Outputs::new()).into_iter();
        let command =
            |finding: &Finding| finding.advice.iter().map(|one| one.command.clone()).find(|one| !one.is_empty());
        all.filter(|finding| matches!(finding.object, Object::Service(_)))
            .map(|finding| (finding.code.clone(), command(&finding).unwrap_or_default()))
            .collect()
    }

    #[test]
    fn members_on_one_node_are_a_finding_when_there_is_another() {
        let mut world = World::new().nodes(1).with_manager();
        world.add_members("shop/db", 2, |_| {});
        assert_eq!(found(&mut world), []);
        world.add_zoned_node("n2", "");
        assert_eq!(found(&mut world), [(Code::MembersShareNode, "kubectl delete pod -n shop db-1".into())]);
    }

    #[test]
    fn a_member_that_waits_for_its_node_is_a_finding_until_the_advice_is_followed() {
        let mut world = World::new().nodes(2).with_manager();
        let id = world.add_members("shop/db", 1, |_| {});
        assert_eq!(found(&mut world), []);
        let node = world.running(id)[0].node.unwrap();
        world.update_node(node, |node| node.state = NodeState::Down);
        let label = "io.skep.taint.NoExecute/node.kubernetes.io/out-of-service";
        let command = format!("skep node update --label-add {label}=nodeshutdown n1");
        assert_eq!(found(&mut world), [(Code::MemberAwaitsNode, command)]);
        world.update_node(node, |node| drop(node.spec.annotations.labels.insert(label.into(), "nodeshutdown".into())));
        assert_eq!(found(&mut world), []);
    }
}
