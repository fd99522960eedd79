//! Why a task waits for its volume, and what an operator can do, the safe action first.

use skep_proto::command_line::quote;
use skep_proto::model::Availability;
use skep_proto::model::action::Action;
use skep_proto::model::finding::Advice;

use super::placement::Reason;
use crate::overview::Overview;

/// `None` unless `error` is the scheduler's text about a volume (`manager/src/volumes/location.rs`).
pub fn explain(overview: &Overview, error: &str) -> Option<Reason> {
    let (volume, rest) = error.strip_prefix("the volume ")?.split_once(' ')?;
    let (why, _) = rest.split_once("; `skep volume use")?;
    let (place, refused) = why.split_once(": ").unwrap_or((why, ""));
    let node = place.strip_prefix("is on node ").and_then(|name| overview.node(name));
    let mut advice = Vec::new();
    let condition = match node {
        Some(node) if node.is_lost() => {
            advice.push(Advice::text(&format!(
                "Start node {} again: the task continues there with its data",
                node.name()
            )));
            ", which is down"
        }
        Some(node) if node.node.spec.availability != Availability::Active => {
            let action = Action::SetAvailability { node: node.name().to_owned(), availability: Availability::Active };
            advice.push(Advice::action("Let the node take the task again", action));
            advice.push(Advice::command("Or move the volume", format!("skep volume move {} NODE", quote(volume))));
            if node.node.spec.availability == Availability::Drain { ", which is drained" } else { ", which is paused" }
        }
        Some(_) => ", which cannot take it",
        None => "",
    };
    let word = quote(volume);
    advice.extend([
        Advice::command("See which nodes have a copy", "skep volume ls --cluster"),
        Advice::command("Use the copy on another node, which may be older", format!("skep volume use {word} NODE")),
        Advice::command("Or give up the data, and start empty", format!("skep volume use {word} NODE --empty")),
    ]);
    let cause = match refused {
        "" => "skep starts no task on an empty or older copy of its volume.".into(),
        _ => format!("Scheduler: {refused}."),
    };
    Some(Reason { short: format!("its volume {volume} {place}{condition}"), cause, advice })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::testing::{Observed, World};

    #[test]
    fn the_finding_names_the_drain_and_offers_first_what_keeps_the_data() {
        let mut world = World::new(&["m1", "w1"]);
        world.node("w1").spec.availability = Availability::Drain;
        let overview = world.overview();
        let reason = |why: &str| {
            let error = format!("the volume data {why}; `skep volume use data NODE` chooses another copy");
            explain(&overview, &error).unwrap()
        };
        let drained = reason("is on node w1: no suitable node (1 node not available for new tasks)");
        assert_eq!(drained.short, "its volume data is on node w1, which is drained");
        assert_eq!(drained.advice[0].command, "docker node update --availability active w1");
        let removed = reason("is on node w2, which was removed from the cluster");
        assert_eq!(removed.short, "its volume data is on node w2, which was removed from the cluster");
        assert_eq!(removed.advice.last().unwrap().command, "skep volume use data NODE --empty");
    }
}
