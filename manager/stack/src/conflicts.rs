//! Names and subnets that a plan needs and that are taken. The cluster would refuse them in the middle of the apply.

use std::collections::BTreeSet;

use skep_backend::state::ClusterState;
use skep_plan::{Plan, Refusal, Step};
use skep_proto::model::FileKind;
use skep_proto::model::addressing::overlap;

use crate::{observe, revisions};

pub fn find(state: &dyn ClusterState, plan: &Plan) -> Vec<Refusal> {
    let mut refusals = [of_files(state, plan), of_networks(state, plan)].concat();
    refusals.retain(|refusal| !plan.refusals.iter().any(|known| known.about == refusal.about));
    refusals
}

fn of_files(state: &dyn ClusterState, plan: &Plan) -> Vec<Refusal> {
    let taken: BTreeSet<_> = observe::files(state).into_iter().map(|file| (file.kind, file.annotations.name)).collect();
    let reserved = revisions::config_prefix(&plan.stack);
    let refusal = |step: &Step| {
        let Step::MakeFile { kind, name, .. } = step else { return None };
        let message = if *kind == FileKind::Config && name.starts_with(&reserved) {
            format!("the name {name} is reserved for the revisions of the stack: choose another one")
        } else {
            taken.contains(&(*kind, name.clone())).then(|| not_of_stack(kind.word(), name))?
        };
        Some(Refusal { about: name.clone(), message })
    };
    plan.steps.iter().filter_map(refusal).collect()
}

/// Networks that the plan removes count too: they are removed after the new ones are created.
fn of_networks(state: &dyn ClusterState, plan: &Plan) -> Vec<Refusal> {
    let (networks, mut subnets, mut refusals) = (state.networks(), Vec::new(), Vec::new());
    for network in &networks {
        subnets.extend(network.subnets.iter().map(|found| (&network.spec.annotations.name, found.subnet)));
    }
    for step in &plan.steps {
        let Step::MakeNetwork { name, spec } = step else { continue };
        let mut refuse = |message| refusals.push(Refusal { about: name.clone(), message });
        if networks.iter().any(|network| network.spec.annotations.name == *name) {
            refuse(not_of_stack("network", name));
            continue;
        }
        for own in spec.ipam.iter().filter_map(|config| config.subnet) {
            if let Some((other, subnet)) = subnets.iter().find(|(_, subnet)| overlap(own, *subnet)) {
                refuse(format!(
                    "the subnet {own} of the network {name} overlaps {subnet} of the network {other}: choose another one"
                ));
            }
            subnets.push((name, own));
        }
    }
    refusals
}

fn not_of_stack(word: &str, name: &str) -> String {
    format!(
        "the {word} {name} exists and does not belong to this stack: choose another name, or declare it as external"
    )
}
