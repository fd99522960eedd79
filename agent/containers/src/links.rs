//! Links of plain containers to others on the default bridge (`--link`). Links on other networks are names in the
//! network layer.

use std::collections::BTreeSet;

use skep_backend::EngineError;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{Container, ContainerConfig, ContainerLink, NetworkMode};

use super::networks::plan::BRIDGE;
use super::{NodeEngine, errors};
use skep_runner::links::{Linked, relink};
use skep_runner::network::LinkTo;
use skep_runner::{Owner, is_live};

impl NodeEngine {
    /// The containers that a container that is being started has links to.
    ///
    /// # Errors
    /// In Docker's words, when one does not run or is not on the default bridge.
    pub(super) async fn linked(&self, config: &ContainerConfig) -> Result<Vec<Linked>, EngineError> {
        let mut found = Vec::with_capacity(config.links.len());
        for link in &config.links {
            found.push(self.target_of(config, link).await?);
        }
        Ok(found)
    }

    async fn target_of(&self, config: &ContainerConfig, link: &ContainerLink) -> Result<Linked, EngineError> {
        let stopped = || {
            let text =
                format!("Cannot link to a non running container: /{} AS /{}/{}", link.name, config.name, link.alias);
            // dockerd answers 500 as well.
            errors::internal(text, "the linked container does not run")
        };
        let target = self.runner.containers.inspect(link.container).map_err(|_| stopped())?;
        if !is_live(target.state.status) {
            return Err(stopped());
        }
        let sandbox = self.runner.network.sandbox(Owner::of(&target.config)).await;
        let on_bridge = |to: &LinkTo| matches!(to, LinkTo::Bridge(name) if name == BRIDGE);
        let ends = sandbox.into_iter().flat_map(|sandbox| sandbox.links);
        let addresses: Vec<_> = ends.filter(|end| on_bridge(&end.to)).flat_map(|end| end.addresses).collect();
        if addresses.is_empty() {
            let text = format!("Cannot link to /{}, as it does not belong to the default network", target.config.name);
            return Err(EngineError::Invalid(text));
        }
        let published = target.config.ports.iter().map(|port| (port.protocol, port.container_port));
        Ok(Linked {
            alias: link.alias.clone(),
            hostname: target.process.hostname.clone(),
            addresses: addresses.iter().map(ipnet::IpNet::addr).collect(),
            ports: published
                .chain(target.config.exposed.iter().copied())
                .chain(target.exposed.iter().copied())
                .collect(),
            env: target.process.env,
            name: target.config.name,
        })
    }

    /// Updates `/etc/hosts` of the running containers with links to a container that has a new address.
    pub(super) async fn follow_links(&self, to: ContainerId) {
        let linked = self.runner.containers.select(|config| config.links.iter().any(|link| link.container == to));
        for container in linked.into_iter().filter(|container| container.state.pid != 0) {
            for link in container.config.links.iter().filter(|link| link.container == to) {
                let _lock = self.runner.lock(Owner::of(&container.config)).await;
                let Ok(target) = self.target_of(&container.config, link).await else { continue };
                let after: Vec<String> = target.hosts().collect();
                rewrite(&container, &link.alias, &target.hostname, &after).await;
            }
        }
    }

    /// Removes a link, and its line in `/etc/hosts`. Its variables stay until the next start, as with dockerd.
    pub(super) async fn remove_link(&self, id: ContainerId, alias: &str) -> Result<(), EngineError> {
        let _lock = self.runner.lock(Owner::Container(id)).await;
        let container = self.inspect(id)?;
        let (gone, left): (Vec<_>, Vec<_>) =
            container.config.links.iter().cloned().partition(|link| link.alias == alias);
        if gone.is_empty() {
            return Err(EngineError::NoSuchContainer(format!("{}/{alias}", container.config.name)));
        }
        self.runner.containers.set_links(id, left).map_err(errors::container)?;
        if !is_live(container.state.status) {
            return Ok(());
        }
        for link in &gone {
            if let Ok(target) = self.runner.containers.inspect(link.container) {
                rewrite(&container, alias, &target.process.hostname, &[]).await;
            }
        }
        Ok(())
    }
}

/// Replaces the lines of a link. The file is written in place, because it is mounted in the container.
async fn rewrite(container: &Container, alias: &str, hostname: &str, after: &[String]) {
    let path = &container.etc.hosts;
    let written = async {
        let text = tokio::fs::read_to_string(path).await?;
        let changed = relink(&text, alias, hostname, after);
        if changed == text { Ok(()) } else { tokio::fs::write(path, changed).await }
    };
    if let Err(error) = written.await {
        tracing::warn!(container.id = %container.config.id, link = alias, %error,
            "a container's /etc/hosts still has the old address of a linked container");
    }
}

/// Adds what inspection shows of links: the current names of their targets, and the links to the container itself.
pub(super) fn show(container: &mut Container, all: &[Container]) {
    for link in &mut container.config.links {
        if let Some(target) = all.iter().find(|other| other.config.id == link.container) {
            link.name.clone_from(&target.config.name);
        }
    }
    let id = container.config.id;
    let links = all.iter().flat_map(|other| other.config.links.iter().map(move |link| (other, link)));
    let to_it = links.filter(|(_, link)| link.container == id);
    container.linked_as = to_it.map(|(other, link)| format!("{}/{}", other.config.name, link.alias)).collect();
}

/// The order in which containers are started together: in each group after those that they have a link to, or whose
/// network they share.
pub(super) fn start_order(mut left: Vec<Container>) -> Vec<Vec<ContainerId>> {
    let mut groups = Vec::new();
    while !left.is_empty() {
        let waiting: BTreeSet<ContainerId> = left.iter().map(|container| container.config.id).collect();
        let needs = |container: &Container| {
            let config = &container.config;
            let shared = matches!(config.network, NetworkMode::Container(other) if waiting.contains(&other));
            shared || config.links.iter().any(|link| waiting.contains(&link.container))
        };
        let (later, group): (Vec<_>, Vec<_>) = left.into_iter().partition(needs);
        // Containers that need each other fail one by one, with the reason in their state.
        let (group, later) = if group.is_empty() { (later, Vec::new()) } else { (group, later) };
        groups.push(group.iter().map(|container| container.config.id).collect());
        left = later;
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::networks::plan::tests::{config, container};

    #[test]
    fn containers_start_after_those_that_they_need() {
        let id = |number: u8| ContainerId([number; 32]);
        let one = |number: u8, links: &[u8], network: NetworkMode| {
            let mut one = container(config(network), skep_proto::model::engine::ContainerStatus::Exited);
            one.config.id = id(number);
            let link = |to: &u8| ContainerLink { container: id(*to), name: "x".into(), alias: "x".into() };
            one.config.links = links.iter().map(link).collect();
            one
        };
        let all = vec![
            one(1, &[2, 9], NetworkMode::Bridge),
            one(2, &[3], NetworkMode::Bridge),
            one(3, &[], NetworkMode::Bridge),
            one(4, &[], NetworkMode::Container(id(3))),
        ];
        assert_eq!(start_order(all), [vec![id(3)], vec![id(2), id(4)], vec![id(1)]]);
        let circle = vec![one(1, &[2], NetworkMode::Bridge), one(2, &[1], NetworkMode::Bridge)];
        assert_eq!(start_order(circle), [vec![id(1), id(2)]]);
    }

    #[test]
    fn inspection_shows_current_names_in_both_directions() {
        let mut web = container(config(NetworkMode::Bridge), skep_proto::model::engine::ContainerStatus::Exited);
        let mut app = web.clone();
        app.config.id = ContainerId([1; 32]);
        app.config.name = "app".into();
        app.config.links = vec![ContainerLink { container: web.config.id, name: "former".into(), alias: "db".into() }];
        let all = [web.clone(), app.clone()];
        show(&mut web, &all);
        show(&mut app, &all);
        assert_eq!((&web.linked_as[..], app.config.links[0].name.as_str()), (&["app/db".to_owned()][..], "web"));
    }
}
