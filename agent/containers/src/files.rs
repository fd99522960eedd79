//! Files of this node's containers: copying, and images made from them.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use skep_backend::EngineError;
use skep_engine::images::{NewCommit, apply_changes};
use skep_proto::model::ContainerId;
use skep_proto::model::container::MountKind;
use skep_proto::model::engine::{Container, ContainerStatus, ImageConfig};
use skep_proto::model::files::{Commit, Extraction, PathStat};

use super::events::familiar;
use super::{NodeEngine, errors};
use skep_runner::is_live;
use skep_runner::volumes_of;

type Archive = BoxStream<'static, std::io::Result<Bytes>>;

impl NodeEngine {
    pub(super) async fn path_stat(&self, reference: &str, path: &str) -> Result<PathStat, EngineError> {
        let id = self.find(reference)?;
        let stat = async { self.runner.containers.path_stat(id, path).await.map_err(errors::container) };
        self.with_volumes(id, stat).await.map_err(|error| named(error, reference))
    }

    pub(super) async fn read_files(&self, reference: &str, path: &str) -> Result<(PathStat, Archive), EngineError> {
        let id = self.find(reference)?;
        let read = async { self.runner.containers.read_files(id, path).await.map_err(errors::container) };
        let found = self.with_volumes(id, read).await.map_err(|error| named(error, reference))?;
        self.publish_container(id, "archive-path");
        Ok(found)
    }

    pub(super) async fn write_files(
        &self,
        reference: &str,
        path: &str,
        archive: Archive,
        options: Extraction,
    ) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        let write =
            async { self.runner.containers.write_files(id, path, archive, options).await.map_err(errors::container) };
        self.with_volumes(id, write).await.map_err(|error| named(error, reference))?;
        self.publish_container(id, "extract-to-dir");
        Ok(())
    }

    /// Mounts the volumes of a container that does not run, as its start would, while `work` opens its files.
    async fn with_volumes<T>(
        &self,
        id: ContainerId,
        work: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        let container = self.inspect(id)?;
        if is_live(container.state.status) {
            return work.await;
        }
        let names = volumes_of(&container).map(str::to_owned).collect();
        let volumes = self.runner.share_volumes(names).await;
        self.runner.mount_volumes(&container).await?;
        let done = work.await;
        if !volumes.is_empty() {
            drop(volumes);
            // The files that are still being read keep their file system.
            self.release_unused(id).await;
        }
        done
    }

    pub(super) async fn commit(&self, id: ContainerId, commit: Commit) -> Result<String, EngineError> {
        let container = self.inspect(id)?;
        let status = container.state.status;
        match status {
            ContainerStatus::Dead => {
                return Err(EngineError::Conflict(format!("You cannot commit container {id} which is Dead")));
            }
            ContainerStatus::Removing => {
                return Err(EngineError::Conflict(format!("You cannot commit container {id} which is being removed")));
            }
            ContainerStatus::Created
            | ContainerStatus::Running
            | ContainerStatus::Paused
            | ContainerStatus::Restarting
            | ContainerStatus::Exited => {}
        }
        let image = self.runner.images.hold(&container.image_id).map_err(errors::image)?;
        let own = config_of(&container, &image.config);
        let new = NewCommit {
            base: container.image_id.clone(),
            created_by: own.command.join(" "),
            config: new_config(commit.config, &commit.changes, own)?,
            author: commit.author,
            message: commit.message.clone(),
            reference: commit.reference.clone(),
        };
        let containers = &self.runner.containers;
        // A container that ends at this moment needs no pause.
        let is_paused = commit.pause && status == ContainerStatus::Running && containers.pause(id, true).await.is_ok();
        let made = match containers.changed(id).await {
            Ok(changed) => {
                let layer = Box::new(move |out: &mut dyn std::io::Write| changed.write(out, None));
                self.runner.images.commit(new, layer).await.map_err(errors::image)
            }
            Err(error) => Err(errors::container(error)),
        };
        if is_paused && let Err(error) = containers.pause(id, false).await {
            tracing::warn!(container.id = %id, %error, "resuming a container after its commit");
        }
        let made = made?;
        let name = commit.reference.map(|name| familiar(&name)).unwrap_or_default();
        if !name.is_empty() {
            self.publish_image("tag", &name);
        }
        let attributes = [("comment", commit.message.as_str()), ("imageID", &made), ("imageRef", &name)];
        self.publish_container_with(id, "commit", attributes);
        Ok(made)
    }
}

/// Names the container as the client did.
fn named(error: EngineError, reference: &str) -> EngineError {
    match error {
        EngineError::NoSuchFile { path, .. } => EngineError::NoSuchFile { path, container: reference.to_owned() },
        error => error,
    }
}

/// The configuration of a container, as far as an image has it.
fn config_of(container: &Container, image: &ImageConfig) -> ImageConfig {
    let spec = &container.config.spec;
    let process = &container.process;
    let or_image = |own: &str, image: &str| if own.is_empty() { image.to_owned() } else { own.to_owned() };
    let mut config = ImageConfig {
        user: process.user.clone(),
        env: process.env.clone(),
        entrypoint: process.entrypoint.clone(),
        command: process.command.clone(),
        dir: or_image(&spec.dir, &image.dir),
        labels: process.labels.clone(),
        volumes: image.volumes.clone(),
        exposed: container.exposed.clone(),
        stop_signal: or_image(&spec.stop_signal, &image.stop_signal),
        healthcheck: process.healthcheck.clone(),
        shell: process.shell.clone(),
        // Triggers are for the builds that begin with the image that has them.
        on_build: Vec::new(),
    };
    let anonymous = spec.mounts.iter().filter(|mount| mount.kind == MountKind::Volume && mount.source.is_empty());
    add_missing(&mut config.volumes, anonymous.map(|mount| mount.target.clone()));
    add_missing(&mut config.exposed, container.config.exposed.iter().copied());
    config
}

/// The configuration of the new image: what the client gives, then its instructions, then the container's for what is
/// still empty (moby `daemon/commit.go`, `merge`).
fn new_config(given: Option<ImageConfig>, changes: &[String], own: ImageConfig) -> Result<ImageConfig, EngineError> {
    let is_given = given.is_some();
    let mut config = given.unwrap_or_else(|| own.clone());
    apply_changes(&mut config, changes).map_err(errors::image)?;
    if !is_given {
        return Ok(config);
    }
    for (value, own) in
        [(&mut config.user, own.user), (&mut config.dir, own.dir), (&mut config.stop_signal, own.stop_signal)]
    {
        if value.is_empty() {
            *value = own;
        }
    }
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let set: Vec<String> = config.env.iter().map(|entry| name(entry)).collect();
    config.env.extend(own.env.into_iter().filter(|entry| !set.contains(&name(entry))));
    for (key, value) in own.labels {
        config.labels.entry(key).or_insert(value);
    }
    if config.entrypoint.is_empty() {
        if config.command.is_empty() {
            config.command = own.command;
        }
        config.entrypoint = own.entrypoint;
    }
    add_missing(&mut config.volumes, own.volumes);
    add_missing(&mut config.exposed, own.exposed);
    config.healthcheck = config.healthcheck.or(own.healthcheck);
    if config.shell.is_empty() {
        config.shell = own.shell;
    }
    Ok(config)
}

fn add_missing<T: PartialEq>(list: &mut Vec<T>, more: impl IntoIterator<Item = T>) {
    for item in more {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> ImageConfig {
        ImageConfig {
            env: vec!["A=own".into(), "B=own".into()],
            entrypoint: vec!["/entry".into()],
            command: vec!["serve".into()],
            dir: "/srv".into(),
            volumes: vec!["/data".into()],
            ..ImageConfig::default()
        }
    }

    #[test]
    fn instructions_change_the_containers_configuration() {
        let changes = ["ENV A=new", "WORKDIR app", "CMD [\"other\"]"].map(str::to_owned);
        let env = vec!["A=new".into(), "B=own".into()];
        let expected = ImageConfig { env, dir: "/srv/app".into(), command: vec!["other".into()], ..own() };
        assert_eq!(new_config(None, &changes, own()).unwrap(), expected);
    }

    #[test]
    fn a_given_configuration_is_completed_from_the_container() {
        let given = ImageConfig { env: vec!["A=given".into()], command: vec!["x".into()], ..ImageConfig::default() };
        let expected = ImageConfig { env: vec!["A=given".into(), "B=own".into()], command: vec!["x".into()], ..own() };
        assert_eq!(new_config(Some(given), &[], own()).unwrap(), expected);
        let given = ImageConfig { entrypoint: vec!["/new".into()], ..ImageConfig::default() };
        assert_eq!(new_config(Some(given), &[], own()).unwrap().command, Vec::<String>::new());
    }
}
