//! The calls of [`Engine`]. Those that do more than one step have a method of the same name in the module of their
//! object.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use ipnet::IpNet;
use skep_backend::build::Builder;
use skep_backend::engine::{
    AttachStreams, Attached, Created, Distribution, Engine, EngineError, EngineInfo, FileAnswer, ImageDocument,
    LogBatches, NewVolume, TerminalSize, WaitCondition, WaitHandle,
};
use skep_backend::events::EventFeed;
use skep_backend::image_transfer::{Archive, RemoteArchive, SharedManifest};
use skep_backend::{BoxDuplex, Reference};
use skep_engine::images::{Import, Origin, PeerImage, SharedImage};
use skep_proto::model::ContainerId;
use skep_proto::model::Network;
use skep_proto::model::cgroup::ContainerUpdate;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::doctor::{Question, Report};
use skep_proto::model::engine::{
    Container, ContainerConfig, ExecConfig, ExecState, Image, LocalNetwork, LogLine, LogQuery, NetworkEndpoint,
    PullProgress, RemovedImages, Volume,
};
use skep_proto::model::files::{Commit, Extraction, FileChange, PathStat};
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory};
use skep_proto::model::image_transfer::{FetchImage, FoundRepository, PushProgress};
use skep_proto::model::load::{LoadQuery, LoadReport};
use skep_proto::model::recovery::{Snapshot, SnapshotCall};
use skep_proto::model::sent_files::{Listing, VolumeAnswer, VolumeQuestion};
use skep_proto::model::stack::files::FileCall;
use skep_proto::model::stats::Measured;
use skep_proto::model::storage::StorageReport;
use skep_proto::model::survey::{Survey, SurveyQuery};
use skep_proto::model::transfer::MoveProgress;

use super::{NodeEngine, errors};

impl NodeEngine {
    /// Completes an operation even when the client hangs up, which drops the future of the call. Its events
    /// are recorded before the client has the answer.
    async fn complete<T, F>(&self, work: impl FnOnce(Self) -> F) -> Result<T, EngineError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, EngineError>> + Send + 'static,
    {
        match skep_io::task::spawn(work(self.clone())).await {
            Ok(result) => {
                self.events_recorded().await;
                result
            }
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => Err(errors::internal("the daemon stops", error)),
        }
    }

    /// Like [`Self::complete`], for a change of a container. The change survives a power cut once the client has the
    /// answer.
    async fn change<T, F>(&self, id: ContainerId, work: impl FnOnce(Self) -> F) -> Result<T, EngineError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, EngineError>> + Send + 'static,
    {
        let result = self.complete(work).await;
        self.runner.containers.flush(id).await;
        result
    }
}

#[async_trait]
impl Engine for NodeEngine {
    fn events(&self) -> EventFeed {
        self.inner.events.feed()
    }

    fn builder(&self) -> Option<Arc<dyn Builder>> {
        Some(Arc::new(self.builder_of_node()))
    }

    async fn info(&self) -> Result<EngineInfo, EngineError> {
        self.info().await
    }

    async fn doctor(&self, question: Question) -> Result<Report, EngineError> {
        Ok(self.doctor(&question).await)
    }

    async fn storage(&self) -> Result<StorageReport, EngineError> {
        self.storage().await
    }

    async fn survey(&self, query: SurveyQuery) -> Result<Survey, EngineError> {
        self.survey(query).await
    }

    async fn declared_volumes(&self, image: &str, auth: Option<RegistryAuth>) -> Result<Vec<String>, EngineError> {
        self.runner.images.declared_volumes(image, auth.as_ref()).await.map_err(skep_runner::engine_error::image)
    }

    fn incoming_volumes(&self) -> BTreeMap<String, MoveProgress> {
        self.runner.volumes.progress()
    }

    fn standby_ages(&self) -> BTreeMap<String, Duration> {
        self.runner.volumes.standby_ages()
    }

    async fn snapshots(&self, call: SnapshotCall) -> Result<Vec<Snapshot>, EngineError> {
        self.snapshots(call).await
    }

    async fn storage_files(&self, call: FileCall, archive: Archive) -> Result<FileAnswer, EngineError> {
        self.storage_files(call, archive).await
    }

    async fn ask_volume(&self, question: VolumeQuestion) -> Result<VolumeAnswer, EngineError> {
        self.ask_volume(question).await
    }

    async fn receive_files(&self, repository: &str, base: Option<&str>, files: Archive) -> Result<String, EngineError> {
        self.runner.images.receive_sent(repository, base, files).await.map_err(errors::image)
    }

    async fn sent_listing(&self, image: &Reference) -> Result<Listing, EngineError> {
        self.runner.images.sent_listing(image).await.map_err(errors::image)
    }

    async fn node_load(&self, query: LoadQuery) -> Result<LoadReport, EngineError> {
        Ok(self.runner.containers.load(&query))
    }

    async fn search_logs(&self, query: HistoryQuery) -> Result<LogBatches, EngineError> {
        self.search_logs(query)
    }

    async fn failures(&self, query: HistoryQuery) -> Result<Failures, EngineError> {
        self.failures(query).await
    }

    async fn load_history(&self, query: HistoryQuery) -> Result<LoadHistory, EngineError> {
        self.load_history(query).await
    }

    async fn containers(&self, all: bool) -> Result<Vec<Container>, EngineError> {
        Ok(self.containers(all).await)
    }

    async fn container(&self, reference: &Reference) -> Result<Container, EngineError> {
        self.container(self.find(reference)?).await
    }

    async fn create(&self, config: ContainerConfig) -> Result<Created, EngineError> {
        self.complete(|this| async move { this.create(config).await }).await
    }

    async fn start(&self, reference: &Reference) -> Result<bool, EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move { this.start(id).await }).await
    }

    async fn stop(&self, reference: &Reference, signal: Option<i32>, grace: Option<u64>) -> Result<bool, EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move { this.stop(id, signal, grace).await }).await
    }

    async fn restart(&self, reference: &Reference, signal: Option<i32>, grace: Option<u64>) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move {
            this.restart(id, signal, grace).await?;
            this.publish_container(id, "restart");
            Ok(())
        })
        .await
    }

    async fn kill(&self, reference: &Reference, signal: i32) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move { this.kill(id, signal).await }).await
    }

    async fn pause(&self, reference: &Reference, paused: bool) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        let pause =
            |this: Self| async move { this.runner.containers.pause(id, paused).await.map_err(errors::container) };
        self.complete(pause).await
    }

    async fn rename(&self, reference: &Reference, name: &str) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        let name = name.to_owned();
        self.change(id, |this| async move {
            this.rename(id, &name)?;
            this.update_names(id).await
        })
        .await
    }

    async fn remove(&self, reference: &Reference, force: bool, volumes: bool) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        self.complete(|this| async move { this.remove(id, force, volumes).await }).await
    }

    async fn wait(&self, reference: &Reference, condition: WaitCondition) -> Result<WaitHandle, EngineError> {
        self.find(reference).and_then(|id| self.wait(id, condition)).or_else(|error| {
            let code = reference.parse().ok().and_then(|id| self.runner.containers.exit_code_of_departed(id));
            let code = code.ok_or(error)?;
            Ok(Box::pin(async move { Ok((code, String::new())) }))
        })
    }

    async fn attach(&self, reference: &Reference, request: AttachStreams) -> Result<Attached, EngineError> {
        let id = self.find(reference)?;
        let attached = self.attach(id, request).await?;
        self.publish_container(id, "attach");
        Ok(attached)
    }

    async fn resize(&self, reference: &Reference, size: TerminalSize) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        self.runner.containers.resize(id, size.height, size.width).await.map_err(errors::container)?;
        self.publish_container(id, "resize");
        Ok(())
    }

    async fn logs(
        &self,
        reference: &Reference,
        query: LogQuery,
    ) -> Result<BoxStream<'static, std::io::Result<LogLine>>, EngineError> {
        self.runner.containers.logs(self.find(reference)?, query).map_err(errors::container)
    }

    async fn update(&self, reference: &Reference, change: ContainerUpdate) -> Result<Vec<String>, EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move { this.update(id, change).await }).await
    }

    async fn stats(&self, reference: &Reference) -> Result<BoxStream<'static, Option<Measured>>, EngineError> {
        self.stats(self.find(reference)?)
    }

    async fn top(&self, reference: &Reference, options: &str) -> Result<(Vec<String>, Vec<Vec<String>>), EngineError> {
        let id = self.find(reference)?;
        let listed = self.top(id, options).await?;
        self.publish_container(id, "top");
        Ok(listed)
    }

    async fn path_stat(&self, reference: &Reference, path: &str) -> Result<PathStat, EngineError> {
        self.path_stat(reference, path).await
    }

    async fn read_files(
        &self,
        reference: &Reference,
        path: &str,
    ) -> Result<(PathStat, BoxStream<'static, std::io::Result<Bytes>>), EngineError> {
        self.read_files(reference, path).await
    }

    async fn write_files(
        &self,
        reference: &Reference,
        path: &str,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
        options: Extraction,
    ) -> Result<(), EngineError> {
        self.write_files(reference, path, archive, options).await
    }

    async fn changes(&self, reference: &Reference) -> Result<Vec<FileChange>, EngineError> {
        self.runner.containers.changes(self.find(reference)?).await.map_err(errors::container)
    }

    async fn export(&self, reference: &Reference) -> Result<BoxStream<'static, std::io::Result<Bytes>>, EngineError> {
        let id = self.find(reference)?;
        let archive = self.runner.containers.export(id).await.map_err(errors::container)?;
        self.publish_container(id, "export");
        Ok(archive)
    }

    async fn commit(&self, reference: &Reference, commit: Commit) -> Result<String, EngineError> {
        let id = self.find(reference)?;
        self.complete(|this| async move { this.commit(id, commit).await }).await
    }

    async fn exec_create(&self, reference: &Reference, config: ExecConfig) -> Result<String, EngineError> {
        let id = self.find(reference)?;
        if !config.user.is_empty() {
            self.runner.containers.check_user(id, &config.user).await.map_err(errors::container)?;
        }
        self.runner.containers.exec_create(id, config).map_err(errors::container)
    }

    async fn exec_start(
        &self,
        id: &str,
        detach: bool,
        tty: bool,
        size: Option<TerminalSize>,
    ) -> Result<Option<Attached>, EngineError> {
        self.exec_start(id, detach, tty, size).await
    }

    async fn exec_resize(&self, id: &str, size: TerminalSize) -> Result<(), EngineError> {
        self.runner.containers.exec_resize(id, size.height, size.width).await.map_err(errors::container)
    }

    async fn exec(&self, id: &str) -> Result<ExecState, EngineError> {
        self.runner.containers.exec_inspect(id).map_err(errors::container)
    }

    async fn dial(&self, reference: &Reference, port: u16) -> Result<BoxDuplex, EngineError> {
        self.dial(self.find(reference)?, port).await
    }

    async fn images(&self) -> Result<Vec<Image>, EngineError> {
        Ok(self.runner.images.list())
    }

    async fn image(&self, reference: &Reference) -> Result<Image, EngineError> {
        self.runner.images.get(reference).map_err(errors::image)
    }

    async fn image_document(&self, reference: &Reference) -> Result<ImageDocument, EngineError> {
        let (json, layer_sizes) = self.runner.images.inspect_build(reference).map_err(errors::image)?;
        Ok(ImageDocument { json, layer_sizes })
    }

    async fn image_manifest(&self, reference: &Reference, ticket: Option<&str>) -> Result<SharedManifest, EngineError> {
        let found = self.runner.images.share(reference, ticket).await.map_err(errors::image)?;
        let SharedImage { documents: PeerImage { manifest, index, .. }, origin } = found;
        let Origin { tagged_at, is_local, platform } = origin;
        let platform = platform.map(|platform| platform.to_string()).unwrap_or_default();
        let manifest = manifest.into();
        let index = index.map(|digest| digest.to_string());
        Ok(SharedManifest { manifest, index, tagged_at, is_local, platform })
    }

    fn is_pulling(&self, reference: &Reference) -> bool {
        self.runner.images.is_pulling(reference)
    }

    fn images_address(&self) -> Option<SocketAddr> {
        self.runner.images.shared_at()
    }

    async fn fetch_image(&self, request: FetchImage) -> Result<(), EngineError> {
        let FetchImage { reference, image, stack } = request;
        let fetched = self.runner.images.fetch_offered(&*self.inner.peers, &reference, image).await;
        fetched.map_err(errors::image)?;
        if stack.is_some() {
            self.runner.images.mark_used(vec![reference.clone()], stack).await.map_err(errors::image)?;
        }
        self.publish_image("pull", &reference);
        Ok(())
    }

    async fn import_blobs(&self, reference: &str, manifest: &str, folder: &std::path::Path) -> Result<(), EngineError> {
        self.runner.images.import_blobs(reference, manifest, folder).await.map_err(errors::image)
    }

    async fn image_blob(&self, digest: &str, offset: u64) -> Result<Archive, EngineError> {
        self.runner.images.read_blob(digest, offset).await.map_err(errors::image)
    }

    async fn image_folders(&self, reference: &Reference) -> Result<Vec<PathBuf>, EngineError> {
        self.runner.images.folders(reference).map_err(errors::image)
    }

    async fn pull(
        &self,
        reference: &Reference,
        platform: Option<String>,
        auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PullProgress, EngineError>>, EngineError> {
        self.pull(reference, platform, auth).await
    }

    async fn tags(&self, repository: &Reference, auth: Option<RegistryAuth>) -> Result<Vec<String>, EngineError> {
        let tags = self.runner.images.tags(repository, auth.as_ref()).await.map_err(errors::image)?;
        Ok(tags.into_iter().collect())
    }

    async fn load(&self, archive: Archive, platform: Option<String>) -> Result<Vec<String>, EngineError> {
        self.load(archive, platform).await
    }

    async fn save(&self, images: &[String], platform: Option<String>) -> Result<Archive, EngineError> {
        self.save(images, platform).await
    }

    async fn push(
        &self,
        reference: &Reference,
        platform: Option<String>,
        auth: Option<RegistryAuth>,
    ) -> Result<BoxStream<'static, Result<PushProgress, EngineError>>, EngineError> {
        self.push(reference, platform, auth).await
    }

    async fn search(
        &self,
        term: &str,
        limit: usize,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<FoundRepository>, EngineError> {
        self.runner.images.search(term, limit, auth.as_ref()).await.map_err(errors::image)
    }

    async fn download(&self, url: &str) -> Result<RemoteArchive, EngineError> {
        self.download(url).await
    }

    async fn import(
        &self,
        archive: BoxStream<'static, std::io::Result<Bytes>>,
        reference: Option<String>,
        changes: Vec<String>,
        message: String,
        platform: Option<String>,
    ) -> Result<String, EngineError> {
        let import = Import { reference, changes, message, platform };
        let id = self.runner.images.import(archive, import).await.map_err(errors::image)?;
        self.publish_image("import", &id);
        Ok(id)
    }

    async fn tag(&self, reference: &Reference, name: &str) -> Result<(), EngineError> {
        self.runner.images.tag(reference, name).await.map_err(errors::image)?;
        self.publish_image("tag", name);
        Ok(())
    }

    async fn needed_images(&self) -> std::collections::BTreeSet<String> {
        self.runner.images.hold_needed(&*self.inner.peers).await.into_iter().map(|image| image.id).collect()
    }

    async fn mark_stack_images(&self, stack: &str, references: Vec<String>) {
        if let Err(error) = self.runner.images.mark_used(references, Some(stack.to_owned())).await {
            tracing::warn!(error = %skep_proto::chain(&error), "cannot record the use of a stack's images");
        }
    }

    async fn remove_image(&self, reference: &Reference, force: bool) -> Result<RemovedImages, EngineError> {
        let reference = reference.to_owned();
        self.complete(|this| async move { this.remove_image(&reference, force).await }).await
    }

    async fn login(
        &self,
        server: &str,
        username: &str,
        password: &str,
        user_agent: &str,
    ) -> Result<String, EngineError> {
        self.runner.images.login(server, username, password, user_agent).await.map_err(errors::image)
    }

    async fn tag_digest(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
        known: &[String],
    ) -> Result<String, EngineError> {
        self.runner.images.tag_digest(reference, auth.as_ref(), known).await.map_err(errors::image)
    }

    async fn distribution(
        &self,
        reference: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Distribution, EngineError> {
        self.distribution(reference, auth).await
    }

    async fn volumes(&self) -> Result<Vec<Volume>, EngineError> {
        self.runner.volumes.list_all().await.map_err(errors::volume)
    }

    async fn volume(&self, name: &str) -> Result<Volume, EngineError> {
        self.runner.volumes.look_up(name).await.map_err(errors::volume)
    }

    async fn volume_size(&self, name: &str) -> Result<u64, EngineError> {
        self.runner.volumes.size(name).await.map_err(errors::volume)
    }

    async fn container_size(&self, reference: &Reference) -> Result<u64, EngineError> {
        self.runner.containers.size(self.find(reference)?).await.map_err(errors::container)
    }

    async fn create_volume(&self, volume: NewVolume) -> Result<Volume, EngineError> {
        self.create_volume(volume).await
    }

    async fn remove_volume(&self, name: &str, force: bool) -> Result<(), EngineError> {
        let name = name.to_owned();
        self.complete(|this| async move { this.remove_volume(&name, force).await }).await
    }

    async fn networks(&self) -> Result<Vec<LocalNetwork>, EngineError> {
        Ok(self.networks())
    }

    async fn cluster_networks(&self) -> Result<Vec<Network>, EngineError> {
        self.cluster_networks().await
    }

    fn is_mesh_removed(&self) -> bool {
        self.inner.cluster.is_mesh_removed()
    }

    fn mesh_subnets(&self) -> Vec<IpNet> {
        self.runner.network.mesh_subnets()
    }

    async fn create_network(&self, network: LocalNetwork) -> Result<LocalNetwork, EngineError> {
        self.complete(|this| async move { this.create_network(network).await }).await
    }

    async fn connect_network(&self, reference: &Reference, endpoint: NetworkEndpoint) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        self.change(id, |this| async move {
            this.connect_network(id, endpoint).await?;
            this.follow_links(id).await;
            Ok(())
        })
        .await
    }

    async fn remove_link(&self, reference: &Reference, alias: &str) -> Result<(), EngineError> {
        let id = self.find(reference)?;
        let alias = alias.to_owned();
        self.change(id, |this| async move { this.remove_link(id, &alias).await }).await
    }

    async fn disconnect_network(
        &self,
        reference: &Reference,
        network: &Reference,
        force: bool,
    ) -> Result<(), EngineError> {
        // With `force`, a container that no longer exists is no error: the network may still list it.
        let id = match self.find(reference) {
            Err(EngineError::NoSuchContainer(_)) if force => return Ok(()),
            found => found?,
        };
        let network = network.to_owned();
        self.change(id, |this| async move { this.disconnect_network(id, &network).await }).await
    }

    async fn remove_network(&self, reference: &Reference) -> Result<(), EngineError> {
        let reference = reference.to_owned();
        self.complete(|this| async move { this.remove_network(&reference).await }).await
    }
}
