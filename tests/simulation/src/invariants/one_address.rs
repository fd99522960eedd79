//! The name of a member has one address on every node. Once a node has seen the member's pod serve, it is that pod's.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use skep_network::plan::change::Backends;
use skep_network::plan::pods::Pods;

use super::Invariant;
use crate::situation::Situation;
use crate::work::specs::{MEMBERS, stateful_set_of};
use crate::world::World;
use crate::{sys, trace};

pub struct OneAddress;

impl Invariant for OneAddress {
    fn name(&self) -> &'static str {
        "a member has one address"
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        let is_due = world.state.is_some();
        if !is_due || sys::elapsed().subsec_nanos() != 0 {
            return Ok(());
        }
        let suffix = format!(".{MEMBERS}.default");
        for machine in &world.machines {
            let view = machine.routes.view();
            if view.namespaces.is_empty() {
                continue;
            }
            let mut names = BTreeMap::<String, BTreeSet<_>>::new();
            for (name, address) in Pods::of(&view, &Backends::of(&view)).names_in("default") {
                if let Some((member, address)) = name.strip_suffix(&suffix).zip(address) {
                    names.entry(member.to_owned()).or_default().insert(address);
                }
            }
            ensure!(names.values().all(|all| all.len() == 1), "{} answers {names:?}", machine.name);
            for pod in view.endpoints.values().filter(|pod| pod.serving) {
                let set = pod.service.and_then(|id| stateful_set_of(&view.services.get(&id)?.name));
                let name = set.zip(pod.slot()).map(|(set, slot)| format!("{set}-{}", slot - 1));
                let Some(answer) = name.and_then(|name| names.get(&name)) else { continue };
                let is_own = pod.addresses.iter().any(|own| answer.contains(&own.address.addr()));
                ensure!(is_own, "{} answers {answer:?} for {}", machine.name, pod.name);
                trace::reach(Situation::MemberResolved);
            }
        }
        Ok(())
    }
}
