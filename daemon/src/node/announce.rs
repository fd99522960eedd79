//! Keeps the node's description up to date, which the agent sends to the managers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_containers::host;
use skep_identity::{LiveIdentity, Validity};
use skep_network::LinkMonitor;
use skep_proto::model::doctor::Check;
use skep_proto::model::node::{NodeHealth, NodeProblem};
use skep_proto::model::{NodeDescription, Timestamp};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::flushes::Flushes;
use crate::node::NodeServices;

/// Between two checks of the node's disk, memory, certificate and listeners.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Between two reports that differ only in whom they blame. Each is an entry in the managers' log.
const CULPRITS_INTERVAL: Duration = Duration::from_secs(20);
/// The least change of the used memory that is reported, in points of a percentage, for the same reason.
const MEMORY_STEP: u32 = 10;
/// Between two checks of its listeners while a service waits for a port.
const CONTESTED_INTERVAL: Duration = Duration::from_secs(1);
/// Between two checks of the node's volumes.
const VOLUMES_INTERVAL: Duration = Duration::from_secs(1);
/// The same in the second after a change: a new volume soon has content, and many new ones share a report.
const CHANGED_VOLUMES_INTERVAL: Duration = Duration::from_millis(100);
/// Between two checks of the node's addresses, when its links do not change.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(30);
/// From a change of the links to the check of the addresses, since changes seldom come alone.
const ADDRESSES_DEBOUNCE: Duration = Duration::from_secs(1);

/// Reports the node's volumes, since tasks return to the node that has theirs. It polls, because volumes change in
/// several ways and their list is in memory.
pub async fn volumes(services: Arc<NodeServices>, describe: watch::Sender<NodeDescription>, stop: CancellationToken) {
    let mut interval = tokio::time::interval(VOLUMES_INTERVAL);
    let mut changed_at: Option<Instant> = None;
    loop {
        let has_just_changed = changed_at.is_some_and(|at| at.elapsed() < VOLUMES_INTERVAL);
        tokio::select! {
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
            () = tokio::time::sleep(CHANGED_VOLUMES_INTERVAL), if has_just_changed => {}
            // Until it is reported, a new volume counts as shared storage, and the tasks of a moved one are down.
            () = services.volumes.changed(), if !has_just_changed => changed_at = Some(Instant::now()),
        }
        let pinned = services.pinned_volumes();
        let local = services.local_volumes();
        let plugins = services.plugins();
        // A volume that has had content is not read again.
        let unfilled: Vec<String> = {
            let known = describe.borrow();
            let sorted = |names: &[String], name: &String| names.binary_search(name).is_ok();
            let is_new = |name: &String| !sorted(&known.volumes, name) && !sorted(&known.local_volumes, name);
            pinned
                .iter()
                .chain(&local)
                .filter(|name| is_new(name) || sorted(&known.empty_volumes, name))
                .cloned()
                .collect()
        };
        let empty = if unfilled.is_empty() {
            unfilled
        } else {
            let services = Arc::clone(&services);
            skep_io::task::spawn_blocking(move || services.empty_volumes(unfilled)).await.unwrap_or_default()
        };
        let labels = services.volume_labels();
        describe.send_if_modified(|description| {
            let has_other_labels =
                std::mem::replace(&mut description.volume_labels, labels) != description.volume_labels;
            let NodeDescription { volumes, local_volumes, empty_volumes, plugins: known_plugins, .. } = description;
            let differs =
                (&*volumes, &*local_volumes, &*empty_volumes, &*known_plugins) != (&pinned, &local, &empty, &plugins);
            *volumes = pinned;
            *local_volumes = local;
            *empty_volumes = empty;
            *known_plugins = plugins;
            differs || has_other_labels
        });
    }
}

/// Reports the ports of the node's own programs, and keeps the routing mesh away from them.
pub async fn listeners(services: Arc<NodeServices>, describe: watch::Sender<NodeDescription>, stop: CancellationToken) {
    let network = services.network.layer();
    loop {
        match network.check_listeners().await {
            Ok(found) if found == describe.borrow().listeners => {}
            Ok(found) => describe.send_modify(|description| description.listeners = found),
            Err(error) => tracing::warn!(error = skep_proto::chain(&error), "cannot check the node's listeners"),
        }
        let pause = if network.has_contested_ports() { CONTESTED_INTERVAL } else { HEALTH_INTERVAL };
        if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// Reports the checks of the host, its paths and its certificate that do not pass.
pub async fn health(
    services: Arc<NodeServices>,
    mut paths: watch::Receiver<Vec<NodeProblem>>,
    live: LiveIdentity,
    describe: watch::Sender<NodeDescription>,
    stop: CancellationToken,
) {
    let kernel = skep_io::task::spawn_blocking(host::kernel).await.unwrap_or_default();
    let mut interval = tokio::time::interval(HEALTH_INTERVAL);
    let mut credentials = live.subscribe();
    let mut flushes = Flushes::new(services.config.root.clone());
    let mut blamed = (Vec::new(), Instant::now());
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = interval.tick() => {}
            Ok(()) = credentials.changed() => {}
            Ok(()) = paths.changed() => {}
        }
        let engine = Arc::clone(&services.engine);
        let checked = skep_io::task::spawn_blocking(move || engine.check_resources());
        let host::Resources { checks: resources, culprits, is_disk_full: disk_full, used_memory_percent } =
            checked.await.unwrap_or_default();
        let flush = flushes.check().await;
        let validity = live.current().validity;
        let checks = kernel.iter().cloned().chain(resources).chain([flush, judge_certificate(validity, live.now())]);
        let problems = checks.filter_map(NodeProblem::of).chain(paths.borrow().clone()).collect();
        let certificate_expires = validity.not_after;
        let reported = describe.borrow().health.as_ref().map_or(0, |known| known.used_memory_percent);
        let used_memory_percent =
            if used_memory_percent.abs_diff(reported) < MEMORY_STEP { reported } else { used_memory_percent };
        let found =
            NodeHealth { problems, disk_full, certificate_expires, used_memory_percent, ..NodeHealth::default() };
        let is_known = describe.borrow().health.as_ref().is_some_and(|known| {
            NodeProblem::are_same(&known.problems, &found.problems)
                && (known.disk_full, known.certificate_expires) == (disk_full, certificate_expires)
                && known.used_memory_percent == used_memory_percent
        });
        if !is_known || (culprits != blamed.0 && blamed.1.elapsed() >= CULPRITS_INTERVAL) {
            blamed = (culprits, Instant::now());
            describe.send_modify(|description| description.health = Some(found));
        }
    }
}

/// A certificate is renewed when 40 to 50 % of its life are left, so with much less the renewal fails.
fn judge_certificate(validity: Validity, now: Timestamp) -> Check {
    let left = validity.not_after.since(now);
    let half = validity.not_after.since(validity.half_life());
    let seen = format!("its certificate ends in {} hours, and was not renewed", left.as_secs() / 3600);
    let advice = "read why in its log (journalctl -u skep -g certificate); its clock and disk must be in order";
    match left {
        _ if left < half / 4 => Check::failed("certificate", seen, advice),
        _ if left < half / 2 => Check::warning("certificate", seen, advice),
        _ => Check::ok("certificate", "valid"),
    }
}

/// Reports the source addresses that other nodes may see of this node, whether it has IPv6, and the networks of its
/// host. All may appear after the daemon has started.
pub async fn addresses(
    services: Arc<NodeServices>,
    data_path: IpAddr,
    describe: watch::Sender<NodeDescription>,
    stop: CancellationToken,
) {
    let links = LinkMonitor::open();
    loop {
        let addresses = services.network.announced(data_path).await;
        let layer = services.network.layer().clone();
        if let Ok(Ok(networks)) = skep_io::task::spawn_blocking(move || layer.host_networks()).await
            && networks != describe.borrow().networks
        {
            describe.send_modify(|description| description.networks = networks);
        }
        describe.send_if_modified(|description| {
            let differs = description.data_path != addresses;
            if differs {
                description.data_path = addresses;
            }
            services.update_ipv6(description) || differs
        });
        let next = async {
            tokio::select! {
                () = links.changed() => tokio::time::sleep(ADDRESSES_DEBOUNCE).await,
                () = tokio::time::sleep(ADDRESSES_INTERVAL) => {}
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = next => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::doctor::Outcome;

    use super::*;

    #[test]
    fn a_certificate_that_was_not_renewed_in_time_is_a_problem() {
        let day = |n: u64| Timestamp(n * 24 * 3_600_000);
        let judged = |now| judge_certificate(Validity { not_before: day(0), not_after: day(90) }, day(now)).outcome;
        assert_eq!(
            [0, 55, 70, 80, 95].map(judged),
            [Outcome::Ok, Outcome::Ok, Outcome::Warning, Outcome::Failed, Outcome::Failed]
        );
    }
}
