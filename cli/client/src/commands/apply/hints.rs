//! The hints and warnings that an apply prints in addition to its plan and its result. Pure.

use skep_proto::command_line::quote;
use skep_proto::model::route::Tls;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{Dialect, ServiceSpec};

/// Addresses that are listed at the end of an apply.
const MAX_ADDRESSES: usize = 8;

/// Those of its routes that name a host.
pub fn urls(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    spec.forwarded_routes().filter(|route| !route.host.is_empty()).map(|route| {
        let scheme = if route.tls == Tls::None { "http" } else { "https" };
        format!("{scheme}://{}{}", route.host, route.path)
    })
}

/// Where visitors find the services of the files.
pub fn addresses(wanted: &Wanted) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, spec) in &wanted.services {
        lines.extend(urls(spec).map(|url| format!("{name}: {url}")));
        let for_all_hosts = spec.forwarded_routes().filter(|route| route.host.is_empty());
        lines.extend(for_all_hosts.map(|route| format!("{name}: http://ADDRESS-OF-ANY-NODE{}", route.path)));
        if has_closed_ports(wanted, spec) {
            continue;
        }
        for (port, published) in spec.ports().filter_map(|port| Some((port, port.published.filter(|n| *n > 0)?))) {
            lines.push(format!(
                "{name}: port {published}{}",
                port.address.map_or(String::new(), |at| format!(" of {at}"))
            ));
        }
    }
    lines.dedup();
    if lines.len() > MAX_ADDRESSES {
        let more = lines.split_off(MAX_ADDRESSES).len();
        lines.push(format!("and {more} more: see `skep route ls` and `skep service ls`"));
    }
    lines
}

/// Whether the files put a service of Compose only on internal networks.
fn has_closed_ports(wanted: &Wanted, spec: &ServiceSpec) -> bool {
    let is_internal = |name: &str| wanted.networks.get(name).is_some_and(|network| network.internal);
    let networks = &spec.task.networks;
    spec.dialect() == Dialect::Compose && !networks.is_empty() && networks.iter().all(|one| is_internal(&one.target))
}

/// For a service whose log says that it may not write. Sent files keep the owner that they have on the client.
pub fn about_owners(wanted: &Wanted, service: &str, log: &[String]) -> Option<String> {
    let is_refusal = |line: &String| line.to_lowercase().contains("permission denied") || line.contains("EACCES");
    let relative = &wanted.checkout.as_ref()?.services.get(service)?.relative;
    let mounts = wanted.services.get(service)?.mounts().filter(|mount| !mount.read_only);
    let paths: Vec<_> = mounts.filter_map(|mount| Some((&mount.target, relative.get(&mount.target)?))).collect();
    let refusal = log.iter().rfind(|line| is_refusal(line))?;
    let (_, path) = paths.iter().find(|(target, _)| refusal.contains(*target)).or(paths.first())?;
    Some(format!("\n  if its user may not write to {path}: skep stack files chown -R UID:GID {}", quote(path)))
}
