//! A Deployment's rollout with `maxSurge`. The tasks of one spec in a slot are a pod, which is restarted and moved like
//! a slot of its own. The steps only add and remove pods, in the same numbers as Kubernetes' controller.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::{Order, Pace};

use super::is_available;
use super::progress::{self, Stage};
use crate::orchestrator::irreplaceable::Holds;
use crate::orchestrator::replicated::{JudgedSlot, Tended, start_or_hold};
use crate::orchestrator::slot::Slot;
use crate::orchestrator::{Creation, Input, Start, update};
use crate::placement::budget::Kept;
use crate::placement::columns::Cache;
use crate::placement::succession::Succession;
use crate::reconcile::{Env, Plan};
use crate::store::Group;

struct Pod<'a> {
    slot: u32,
    version: u64,
    is_available: bool,
    tasks: Slot<'a>,
}

pub fn plan<'a>(
    input: &Input<'_>,
    slots: impl Iterator<Item = Slot<'a>>,
    kept: &Kept,
    env: &mut Env<'_>,
    plan: &mut Plan,
) {
    // Changes to the number of slots come first.
    let (Some(pace), true) = (Pace::of(input.service), plan.groups.is_empty()) else { return };
    let slots: Vec<_> = slots.into_iter().collect();
    let pods: Vec<_> = slots.iter().flat_map(|slot| pods_of(input, slot)).collect();
    let may_step = progress::record(input, pace, Stage::Replacing, slots.len(), env.now, plan);
    if may_step && Order::of(&input.service.spec).partition.is_none() {
        plan.groups = step(input, pace, &pods, slots.len(), env);
        if !plan.groups.is_empty() {
            return;
        }
    }
    let mut tended = Tended { surges: true, ..Tended::default() };
    for Pod { slot, version, tasks, .. } in pods {
        // A standby for this pod keeps the pod's spec too.
        let input = &Input { stalled_at: Some(version), ..*input };
        let hold = start_or_hold(input, &mut Holds::new(input, kept), slot, &tasks, env, plan);
        let verdict = tasks.judge_keeping(input.state, env.now, kept);
        tended.add(input, JudgedSlot { number: slot, slot: tasks, verdict, hold, waits: false }, env, plan);
    }
    update::stop_older(input, &tended.occupied, plan);
}

fn pods_of<'a>(input: &Input<'_>, slot: &Slot<'a>) -> Vec<Pod<'a>> {
    let mut by_spec = BTreeMap::<u64, Slot<'a>>::new();
    slot.tasks().for_each(|(handle, row)| by_spec.entry(row.spec_version).or_default().push(handle, row));
    let pod = |(version, tasks): (u64, Slot<'a>)| {
        let (_, row) = tasks.tasks().find(|(_, row)| row.is_wanted())?;
        let is_available = tasks.tasks().any(|(handle, _)| is_available(input, handle));
        Some(Pod { slot: row.slot, version, is_available, tasks })
    };
    by_spec.into_iter().filter_map(pod).collect()
}

/// Adds new pods up to the surge, or else removes the old ones that can be spared.
fn step(input: &Input<'_>, pace: Pace, pods: &[Pod<'_>], replicas: usize, env: &mut Env<'_>) -> Vec<Group> {
    let (new, mut old): (Vec<_>, Vec<_>) = pods.iter().partition(|pod| pod.version == input.service.spec_version);
    let mut moved: BTreeSet<_> = new.iter().map(|pod| pod.slot).collect();
    old.sort_by_key(|pod| (pod.is_available, pod.version, !moved.contains(&pod.slot)));
    let mut create = |pod: &Pod<'_>| input.create(Creation::in_slot(pod.slot, Start::Now, Vec::new()), env);
    let room = replicas.saturating_add(pace.surge.rounded_up(replicas as u64) as usize).saturating_sub(pods.len());
    if room > 0 && new.len() < replicas {
        return old.iter().filter(|pod| moved.insert(pod.slot)).take(room).map(|pod| Group::of(create(pod))).collect();
    }
    // Old pods count even while they are unavailable: they may recover, unlike the pods of a broken template.
    let counted = old.len() + new.iter().filter(|pod| pod.is_available).count();
    let mut spare = counted.saturating_sub(pace.min_available(replicas as u64) as usize);
    // If `maxUnavailable` is zero only through rounding, one pod may make room for a successor that needs its node.
    let may_yield = !matches!(pace.unavailable, Amount::Pods(0) | Amount::Percent(0));
    if spare == 0 && may_yield && pods.iter().filter(|pod| pod.is_available).count() >= replicas {
        let successors: BTreeMap<_, _> =
            new.iter().filter_map(|pod| Some((pod.slot, pod.tasks.newest_live()?.1))).collect();
        let mut cache = Cache::default();
        old.retain(|pod| {
            let pair = successors.get(&pod.slot).zip(pod.tasks.newest_live());
            pair.is_some_and(|(next, (earlier_handle, earlier))| {
                Succession { next, earlier, earlier_handle, may_stop_first: false }.needs_room(input.state, &mut cache)
            })
        });
        spare = 1;
    }
    let mut left = BTreeMap::<u32, usize>::new();
    pods.iter().for_each(|pod| *left.entry(pod.slot).or_default() += 1);
    let remove = |pod: &Pod<'_>| {
        let is_last = *left.entry(pod.slot).and_modify(|count| *count -= 1).or_default() == 0;
        pod.tasks.stop().chain(is_last.then(|| create(pod))).collect::<Vec<_>>().into()
    };
    old.into_iter().take(spare).map(remove).collect()
}
