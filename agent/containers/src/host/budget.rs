//! Judges the use of the node's memory and processes, and names those who have the most. Pure.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use skep_engine::containers::budget::{BudgetUse, Consumer, KILLS_SHOWN, Kill, Owner};
use skep_engine::runtime::budget::{Processes, Reserve, processes_of_one};
use skep_proto::model::doctor::{Check, Outcome};
use skep_proto::quantity::bytes;

use super::{Resources, largest};

/// A limit of available memory; it must be below both values.
struct MemoryLimit {
    percent: u64,
    bytes: u64,
}

/// The limits for a warning and for a failure.
const LITTLE_MEMORY: MemoryLimit = MemoryLimit { percent: 10, bytes: 512 << 20 };
const NO_MEMORY: MemoryLimit = MemoryLimit { percent: 3, bytes: 128 << 20 };

/// Percent of a limit of processes for a warning and for a failure.
const MANY_PROCESSES: u64 = 80;
const TOO_MANY_PROCESSES: u64 = 95;
const HOST: &str = "the host and skep";
const LIMIT: &str = "give the service that grows a limit of memory (mem_limit), or add memory, swap or a node";

/// `consumers` is called only if something is scarce.
pub fn check(used: &BudgetUse, consumers: impl FnOnce() -> Vec<Consumer>, found: &mut Resources) {
    let consumers = LazyCell::new(consumers);
    for mut check in [Some(memory(used)), kills(&used.kills)].into_iter().flatten() {
        if check.outcome != Outcome::Ok {
            let ranked = rank(&consumers, |one| one.memory, used.memory.of_host());
            check.seen += &largest(ranked.iter().map(|(name, memory)| format!("{name} ({})", bytes(*memory))));
            found.culprits.push(ranked[0].0.clone());
        }
        found.checks.push(check);
    }
    found.culprits.extend(used.kills.iter().map(|kill| kill.owner.to_string()));

    // No container is close to the default limit unless all of them together are.
    let as_one = Processes { limit: used.processes.limit.map(processes_of_one), ..used.processes };
    let may_leak = [as_one, used.processes_of_node]
        .into_iter()
        .chain(used.limited.iter().copied())
        .any(|all| percent(all) >= MANY_PROCESSES);
    let mut check = processes(used, if may_leak { &consumers } else { &[] });
    if check.outcome != Outcome::Ok {
        let ranked = rank(
            &consumers,
            |one| one.processes.current,
            used.processes_of_node.current.saturating_sub(used.processes.current),
        );
        check.seen += &largest(ranked.iter().map(|(name, count)| format!("{name} ({count})")));
        found.culprits.push(ranked[0].0.clone());
    }
    found.checks.push(check);
}

fn memory(BudgetUse { memory, memory_limit, reserve, .. }: &BudgetUse) -> Check {
    let available = memory_limit.unwrap_or(u64::MAX).saturating_sub(memory.containers.held).min(memory.available);
    // A build gives way.
    let available = available + memory.builds.held;
    let text = format!("{} of {} of memory are available to containers", bytes(available), bytes(memory.total));
    let mut advice = format!("{LIMIT}; otherwise the kernel will kill the largest process");
    if let Reserve::Bytes(reserved) = reserve
        && *reserved > 2 * memory.of_host()
    {
        advice = format!("lower the daemon's --reserved-memory of {}, or {advice}", bytes(*reserved));
    }
    let below = |limit: MemoryLimit| available < limit.bytes.min(memory.total / 100 * limit.percent);
    match (below(NO_MEMORY), below(LITTLE_MEMORY)) {
        (true, _) => Check::failed("memory", text, advice),
        (_, true) => Check::warning("memory", text, advice),
        _ => Check::ok("memory", text),
    }
}

fn kills(kills: &[Kill]) -> Option<Check> {
    let latest = kills.first()?;
    let show = |kill: &Kill| format!("{}{}", kill.owner, if kill.is_own_limit { " at its own limit" } else { "" });
    let minutes = KILLS_SHOWN.as_secs() / 60;
    let victims = kills.iter().map(show).collect::<Vec<_>>().join(", ");
    let text = format!("memory ran out in the last {minutes} minutes, and the kernel killed a process of {victims}");
    Some(if kills.iter().any(|kill| !kill.is_own_limit && kill.owner != Owner::Build) {
        Check::failed("oom", text, LIMIT)
    } else if latest.is_own_limit {
        Check::warning("oom", text, "raise that limit, unless the service leaks memory (skep service metrics)")
    } else {
        Check::warning("oom", text, "build on a larger node, add swap, or push the image from elsewhere")
    })
}

fn processes(used: &BudgetUse, consumers: &[Consumer]) -> Check {
    let mut fullest = ("the node has".to_owned(), used.processes_of_node);
    let single = consumers.iter().map(|one| (format!("{} has", one.owner), one.processes));
    for other in single.chain([("containers have".to_owned(), used.processes)]) {
        if percent(other.1) >= percent(fullest.1) {
            fullest = other;
        }
    }
    let (who, count) = fullest;
    let text = format!("{who} {} of {} processes and threads", count.current, count.limit.unwrap_or(0));
    let advice = "if they are zombies, give the service `init: true`; if it needs them, a higher pids_limit";
    match percent(count) {
        share if share >= TOO_MANY_PROCESSES => Check::failed("processes", text, advice),
        share if share >= MANY_PROCESSES => Check::warning("processes", text, advice),
        _ => Check::ok("processes", text),
    }
}

fn percent(Processes { current, limit }: Processes) -> u64 {
    limit.and_then(|limit| (current * 100).checked_div(limit)).unwrap_or(0)
}

/// The host and the owners of containers, the largest first.
fn rank(consumers: &[Consumer], amount: fn(&Consumer) -> u64, of_host: u64) -> Vec<(String, u64)> {
    let mut sums = BTreeMap::from([(HOST.to_owned(), of_host)]);
    for consumer in consumers {
        *sums.entry(consumer.owner.to_string()).or_default() += amount(consumer);
    }
    let mut ranked: Vec<_> = sums.into_iter().collect();
    ranked.sort_by_key(|(_, amount)| Reverse(*amount));
    ranked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn available_memory_is_judged_by_share_and_by_size() {
        let judged = |available: u64, whole: u64| {
            let mut used = BudgetUse::default();
            used.memory.available = available << 20;
            used.memory.total = whole << 20;
            memory(&used).outcome
        };
        assert_eq!([judged(200, 1024), judged(600, 65_536)], [Outcome::Ok; 2]);
        assert_eq!([judged(90, 1024), judged(400, 65_536)], [Outcome::Warning; 2]);
        assert_eq!([judged(20, 1024), judged(100, 65_536)], [Outcome::Failed; 2]);
    }

    #[test]
    fn a_kill_is_a_failure_only_if_the_node_had_no_memory_for_a_container() {
        let web = || Owner::Service("web".into());
        let judged = |(owner, is_own_limit)| kills(&[Kill { owner, is_own_limit }]).unwrap().outcome;
        assert_eq!(
            [(web(), false), (web(), true), (Owner::Build, false)].map(judged),
            [Outcome::Failed, Outcome::Warning, Outcome::Warning]
        );
    }

    #[test]
    fn a_task_at_its_limit_of_processes_is_named_while_the_node_has_room() {
        let of = |current, limit| Processes { current, limit: Some(limit) };
        let task =
            |name: &str, count| Consumer { owner: Owner::Service(name.into()), memory: 0, processes: of(count, 2000) };
        let used = BudgetUse { processes: of(2010, 6000), processes_of_node: of(2100, 7000), ..BudgetUse::default() };
        let mut found = Resources::default();
        check(&used, || vec![task("db", 10), task("cron", 2000)], &mut found);
        let seen = "service cron has 2000 of 2000 processes and threads; the largest are service cron (2000), the host \
                    and skep (90), service db (10)";
        assert_eq!((found.checks[1].outcome, &*found.checks[1].seen), (Outcome::Failed, seen));
    }

    #[test]
    fn a_small_limit_of_its_own_counts_too() {
        let processes = Processes { current: 40, limit: Some(40) };
        let mut found = Resources::default();
        let used = BudgetUse { limited: vec![processes], ..BudgetUse::default() };
        check(&used, || vec![Consumer { owner: Owner::Service("web".into()), memory: 0, processes }], &mut found);
        assert_eq!(found.culprits, ["service web"]);
    }
}
