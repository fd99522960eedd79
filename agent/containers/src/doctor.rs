//! Checks of `skep doctor` on this node beside its network: kernel, storage, memory, connections to the managers.

use std::time::Duration;

use futures_util::future::join_all;
use skep_engine::containers::Intent;
use skep_proto::model::doctor::{Check, Member, Question, Report};
use skep_runner::is_live;

use super::NodeEngine;
use crate::host;

/// How long a manager may take to accept a connection.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the checks of the disk may take. A manager waits 30 s for the whole report.
const DISK_TIMEOUT: Duration = Duration::from_secs(20);

impl NodeEngine {
    pub(super) async fn doctor(&self, question: &Question) -> Report {
        let began = (self.inner.clock)().0;
        let engine = self.clone();
        let local = skep_io::task::spawn_blocking(move || {
            let mut checks = host::kernel();
            checks.extend(judge_waiting(engine.waiting_since_boot()));
            (checks, engine.check_resources().checks)
        });
        let local = tokio::time::timeout(DISK_TIMEOUT, local);
        let examined = self.runner.network.examine(question).await;
        let managers = question.members.iter().filter(|member| Some(&member.id) != examined.node.as_ref());
        let reached = join_all(managers.filter_map(|member| Some(manager(member, member.manager?)))).await;
        let (mut checks, storage) =
            local.await.map_or_else(|_| (Vec::new(), vec![hanging_disk()]), Result::unwrap_or_default);
        let own = question.members.iter().find(|member| Some(&member.id) == examined.node.as_ref());
        if own.is_some_and(|member| member.manager.is_some()) {
            checks.extend(host::leader_programs(question.leader_needs));
        }
        checks.extend(reached);
        checks.extend(examined.checks);
        checks.extend(storage);
        Report { began, ended: (self.inner.clock)().0, checks, known: examined.known }
    }

    /// The containers of tasks that ran before the node's boot, and are to run again.
    fn waiting_since_boot(&self) -> Vec<String> {
        let containers = &self.runner.containers;
        let mut waiting = containers.select(|config| config.task.is_some());
        waiting.retain(|container| {
            let id = container.config.id;
            !is_live(container.state.status)
                && containers.intent(id) == Some(Intent::Policy)
                && containers.was_stopped(id)
                && !containers.was_stopped_by_hand(id)
        });
        waiting.into_iter().map(|container| container.config.name).collect()
    }
}

fn judge_waiting(mut names: Vec<String>) -> Option<Check> {
    if names.is_empty() {
        return None;
    }
    names.sort();
    let advice = "if the managers have no leader, bring them back: containers with secrets, configs or a standby wait \
                  for one, as do all tasks with Swarm's life cycle; otherwise see `skep service ps`";
    Some(Check::warning("tasks", format!("not started since the boot: {}", names.join(", ")), advice))
}

fn hanging_disk() -> Check {
    let seen = format!("the disk has not answered for {} s", DISK_TIMEOUT.as_secs());
    Check::failed("storage", seen, "look for errors of the disk in `dmesg`, and drain the node if it stays so")
}

async fn manager(member: &Member, address: std::net::SocketAddr) -> Check {
    let connecting = tokio::time::timeout(TIMEOUT, tokio::net::TcpStream::connect(address));
    let reached = match connecting.await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer in {} s", TIMEOUT.as_secs())),
    };
    judge_manager(address, reached).with(&member.name)
}

fn judge_manager(address: std::net::SocketAddr, reached: Result<(), String>) -> Check {
    match reached {
        Ok(()) => Check::ok("manager", format!("{address} accepts connections")),
        Err(why) => Check::failed(
            "manager",
            format!("{address} cannot be connected to: {why}"),
            format!(
                "start the daemon there if it is down; else let TCP {} pass between the two nodes, and look whether {} is \
                 its address",
                address.port(),
                address.ip()
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn a_manager_that_does_not_answer_is_reported_with_its_port() {
        let address = "192.0.2.1:2377".parse().unwrap();
        assert_eq!(judge_manager(address, Ok(())).outcome, Outcome::Ok);
        let check = judge_manager(address, Err("connection refused".into()));
        assert!(check.outcome == Outcome::Failed && check.advice.contains("TCP 2377"), "{check:?}");
    }

    #[test]
    fn containers_that_wait_since_the_boot_are_named() {
        assert_eq!(judge_waiting(Vec::new()), None);
        let check = judge_waiting(vec!["shop-web-1".into(), "shop-db-1".into()]).unwrap();
        assert_eq!(check.seen, "not started since the boot: shop-db-1, shop-web-1");
    }
}
