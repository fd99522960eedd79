//! A node's engine in memory, one file per subject.

mod containers;
mod exec;
mod files;
mod images;
mod networks;
mod process;
mod resources;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use skep_backend::engine::{
    AttachStreams, Attached, Created, Distribution, EngineInfo, ImageDocument, NewVolume, TerminalSize, WaitCondition,
    WaitHandle,
};
use skep_backend::image_transfer::{Archive, RemoteArchive};
use skep_backend::limits::LimitSupport;
use skep_backend::{Engine, EngineError};
use skep_proto::model::ContainerId;
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::engine::{
    Container, ContainerConfig, ExecConfig, ExecState, Image, LocalNetwork, LogLine, LogQuery, NetworkEndpoint,
    PullProgress, RemovedImages, Volume,
};
use skep_proto::model::files::{Commit, Extraction, FileChange, PathStat};
use skep_proto::model::image_transfer::{FoundRepository, PushProgress};
use skep_proto::model::stats::Measured;

use self::containers::Entry;
use self::exec::Exec;
pub use self::images::DIGEST;
use super::now;

#[derive(Default)]
struct State {
    containers: Vec<Entry>,
    execs: BTreeMap<String, Exec>,
    images: Vec<Image>,
    volumes: BTreeMap<String, Volume>,
    networks: Vec<LocalNetwork>,
    /// The last archive that was copied to a container.
    copied: Bytes,
    last_id: u64,
}

pub struct FakeEngine {
    name: String,
    state: Mutex<State>,
}

impl FakeEngine {
    pub fn new(name: &str) -> Arc<Self> {
        let state = State { images: vec![images::busybox()], networks: networks::predefined(), ..State::default() };
        Arc::new(Self { name: name.into(), state: Mutex::new(state) })
    }

    fn new_id(state: &mut State) -> String {
        state.last_id += 1;
        format!("{:064x}", state.last_id)
    }
}

/// Forwards to the methods of the same names in the files of this folder.
#[async_trait]
impl Engine for FakeEngine {
    fn events(&self) -> skep_backend::events::EventFeed {
        skep_backend::events::EventFeed::none()
    }

    async fn info(&self) -> Result<EngineInfo, EngineError> {
        Ok(EngineInfo {
            id: "JPJ4:KM3S".into(),
            name: self.name.clone(),
            cpus: 4,
            memory: 25_276_067_840,
            kernel: "6.18.44".into(),
            operating_system: "Debian GNU/Linux 12 (bookworm)".into(),
            os_version: "12".into(),
            architecture: "x86_64".into(),
            root: "/var/lib/skep".into(),
            cgroup_version: "1".into(),
            limits: LimitSupport {
                memory: true,
                swap: true,
                no_oom_kill: true,
                cpu_shares: true,
                cpu_quota: true,
                cpuset: true,
                pids: true,
            },
            security_options: vec!["name=seccomp,profile=default".into()],
            backing_filesystem: "extfs".into(),
            now: now(),
            ..EngineInfo::default()
        })
    }

    async fn containers(&self, all: bool) -> Result<Vec<Container>, EngineError> {
        self.containers(all).await
    }

    async fn container(&self, reference: &str) -> Result<Container, EngineError> {
        self.container(reference).await
    }

    async fn create(&self, config: ContainerConfig) -> Result<Created, EngineError> {
        self.create(config).await
    }

    async fn start(&self, reference: &str) -> Result<bool, EngineError> {
        self.start(reference).await
    }

    async fn stop(&self, reference: &str, _: Option<i32>, _: Option<u64>) -> Result<bool, EngineError> {
        self.stop(reference).await
    }

    async fn kill(&self, reference: &str, signal: i32) -> Result<(), EngineError> {
        self.kill(reference, signal).await
    }

    async fn pause(&self, _: &str, _: bool) -> Result<(), EngineError> {
        Err(EngineError::Unsupported("pause".to_owned()))
    }

    async fn rename(&self, reference: &str, name: &str) -> Result<(), EngineError> {
        self.rename(reference, name).await
    }

    async fn remove(&self, reference: &str, force: bool, _: bool) -> Result<(), EngineError> {
        self.remove(reference, force).await
    }

    async fn wait(&self, reference: &str, condition: WaitCondition) -> Result<WaitHandle, EngineError> {
        self.wait(reference, condition).await
    }

    async fn attach(&self, reference: &str, request: AttachStreams) -> Result<Attached, EngineError> {
        self.attach(reference, request).await
    }

    async fn resize(&self, reference: &str, _: TerminalSize) -> Result<(), EngineError> {
        self.with(reference, |_| ())
    }

    async fn logs(
        &self,
        reference: &str,
        query: LogQuery,
    ) -> Result<BoxStream<'static, std::io::Result<LogLine>>, EngineError> {
        self.logs(reference, query).await
    }

    async fn update(&self, reference: &str, change: ContainerUpdate) -> Result<Vec<String>, EngineError> {
        self.update(reference, change)
    }

    async fn stats(&self, reference: &str) -> Result<BoxStream<'static, Option<Measured>>, EngineError> {
        self.stats(reference)
    }

    async fn top(&self, reference: &str, _: &str) -> Result<(Vec<String>, Vec<Vec<String>>), EngineError> {
        self.top(reference).await
    }

    async fn path_stat(&self, reference: &str, path: &str) -> Result<PathStat, EngineError> {
        self.path_stat(reference, path).await
    }

    async fn read_files(
        &self,
        reference: &str,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, std::io::Result<Bytes>>), EngineError> {
        self.read_files(reference, path).await
    }

    async fn write_files(
        &self,
        reference: &str,
        path: &str,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
        options: Extraction,
    ) -> Result<(), EngineError> {
        self.write_files(reference, path, archive, options).await
    }

    async fn changes(&self, reference: &str) -> Result<Vec<FileChange>, EngineError> {
        self.changes(reference).await
    }

    async fn export(&self, reference: &str) -> Result<BoxStream<'static, std::io::Result<Bytes>>, EngineError> {
        self.read_files(reference, "/tmp").await.map(|(_, archive)| archive)
    }

    async fn commit(&self, reference: &str, commit: Commit) -> Result<String, EngineError> {
        self.commit(reference, commit).await
    }

    async fn exec_create(&self, reference: &str, config: ExecConfig) -> Result<String, EngineError> {
        self.exec_create(reference, config).await
    }

    async fn exec_start(
        &self,
        id: &str,
        detach: bool,
        _tty: bool,
        _size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, EngineError> {
        self.exec_start(id, detach).await
    }

    async fn exec_resize(&self, id: &str, _: TerminalSize) -> Result<(), EngineError> {
        self.exec(id).await.map(|_| ())
    }

    async fn exec(&self, id: &str) -> Result<ExecState, EngineError> {
        self.exec(id).await
    }

    async fn images(&self) -> Result<Vec<Image>, EngineError> {
        self.images().await
    }

    async fn image(&self, reference: &str) -> Result<Image, EngineError> {
        self.image(reference).await
    }

    async fn image_document(&self, reference: &str) -> Result<ImageDocument, EngineError> {
        self.image_document(reference).await
    }

    async fn pull(
        &self,
        reference: &str,
        _: Option<String>,
        _: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PullProgress, EngineError>>, EngineError> {
        self.pull(reference).await
    }

    async fn tags(&self, _: &str, _: Option<RegistryAuth>) -> Result<Vec<String>, EngineError> {
        Ok(vec!["1".into(), "2".into()])
    }

    async fn load(&self, archive: Archive, _: Option<String>) -> Result<Vec<String>, EngineError> {
        self.load(archive).await
    }

    async fn import(
        &self,
        archive: Archive,
        _: Option<String>,
        _: Vec<String>,
        _: String,
        _: Option<String>,
    ) -> Result<String, EngineError> {
        self.import(archive).await
    }

    async fn save(&self, images: &[String], platform: Option<String>) -> Result<Archive, EngineError> {
        self.save(images, platform).await
    }

    async fn push(
        &self,
        reference: &str,
        _: Option<String>,
        _: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PushProgress, EngineError>>, EngineError> {
        self.push(reference).await
    }

    async fn search(
        &self,
        term: &str,
        limit: usize,
        _: Option<RegistryAuth>,
    ) -> Result<Vec<FoundRepository>, EngineError> {
        self.search(term, limit).await
    }

    async fn download(&self, url: &str) -> Result<RemoteArchive, EngineError> {
        self.download(url).await
    }

    async fn tag(&self, reference: &str, name: &str) -> Result<(), EngineError> {
        self.tag(reference, name).await
    }

    async fn remove_image(&self, reference: &str, _: bool) -> Result<RemovedImages, EngineError> {
        self.remove_image(reference).await
    }

    async fn login(&self, _: &str, username: &str, password: &str, _: &str) -> Result<String, EngineError> {
        self.login(username, password).await
    }

    async fn distribution(&self, reference: &str, _: Option<RegistryAuth>) -> Result<Distribution, EngineError> {
        self.distribution(reference).await
    }

    async fn volumes(&self) -> Result<Vec<Volume>, EngineError> {
        self.volumes().await
    }

    async fn volume(&self, name: &str) -> Result<Volume, EngineError> {
        self.volume(name).await
    }

    async fn volume_size(&self, _: &str) -> Result<u64, EngineError> {
        Ok(3000)
    }

    async fn container_size(&self, _: &skep_backend::Reference) -> Result<u64, EngineError> {
        Ok(200)
    }

    async fn create_volume(&self, volume: NewVolume) -> Result<Volume, EngineError> {
        self.create_volume(volume).await
    }

    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        self.remove_volume(name, force).await
    }

    async fn networks(&self) -> Result<Vec<LocalNetwork>, EngineError> {
        self.networks().await
    }

    async fn create_network(&self, network: LocalNetwork) -> Result<LocalNetwork, EngineError> {
        self.create_network(network).await
    }

    async fn connect_network(&self, container: &str, endpoint: NetworkEndpoint) -> Result<(), EngineError> {
        self.connect_network(container, endpoint).await
    }

    async fn remove_link(&self, container: &str, alias: &str) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        let at = Self::find(&mut state, container)?;
        state.containers[at].container.config.links.retain(|link| link.alias != alias);
        Ok(())
    }

    async fn disconnect_network(&self, container: &str, network: &str, _: bool) -> Result<(), EngineError> {
        self.disconnect_network(container, network).await
    }

    async fn remove_network(&self, reference: &str) -> Result<(), EngineError> {
        self.remove_network(reference).await
    }
}

/// Creates and starts a task's container, as an agent does.
pub async fn run_task_container(engine: &FakeEngine, config: ContainerConfig) -> (ContainerId, Option<EngineError>) {
    let id = config.id;
    let result = match engine.create(config).await {
        Ok(_) => engine.start(&id.to_string()).await.err(),
        Err(error) => Some(error),
    };
    (id, result)
}
